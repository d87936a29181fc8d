"""Migrations exclude each other, whatever fails, while other writes go on."""

import asyncio
from contextlib import suppress

import pytest

from causalcast import CausalcastError
from causalcast.testing import Cluster

NAMES = ["a", "b", "c"]


def move_hits(replica) -> None:
    replica.counter("new").increment(replica.pop("old", 0))
    replica["runs"] = replica.get("runs", 0) + 1
    replica.counter("true runs").increment()


@pytest.mark.sampled(2)
@pytest.mark.parametrize("seed", range(6))
def test_concurrent_migrations_count_once_through_cuts_and_kills(seed: int) -> None:
    with Cluster(seed) as cluster:
        for name in NAMES:
            cluster.replica(name)
        tasks, hits = [], 0

        async def migrate(replica) -> None:
            with suppress(CausalcastError):  # it was killed
                await replica.migrate(lambda: move_hits(replica))

        async def begin(names) -> None:
            tasks.extend(asyncio.create_task(migrate(cluster[name])) for name in names)

        for _ in range(8):
            writer = cluster[cluster.random.choice(NAMES)]
            writer.counter("old").increment(1000)
            cluster.run(writer.replicated())
            hits += 1000
            cluster.run(begin(cluster.random.sample(NAMES, 2)))
            cluster.shake()
            cluster.advance(cluster.random.choice((0, 0.01, 0.3)))
        cluster.heal()
        cluster.run(begin(NAMES))
        cluster.run(asyncio.wait(tasks))
        cluster.settle()
        for name in NAMES:
            replica = cluster[name]
            assert (replica["new"], replica.get("old", 0)) == (hits, 0)
            assert replica["runs"] == replica["true runs"] >= len(NAMES), "two migrations were concurrent"


def test_a_migration_waits_for_an_absent_member_and_names_it(cluster) -> None:
    a, b = cluster.replica("a"), cluster.replica("b")
    cluster.partition("b")
    b.counter("old").increment(7)
    with pytest.raises(TimeoutError, match="has not run the migration; b must come back or be evicted"):
        cluster.run(a.migrate(lambda: move_hits(a), timeout=30))
    assert a.value == {}
    cluster.heal()
    cluster.run(a.migrate(lambda: move_hits(a)))
    assert a["new"] == 7


def test_a_migration_that_raises_changes_nothing(cluster) -> None:
    replica = cluster.replica("a")

    def fail() -> None:
        move_hits(replica)
        raise TimeoutError("of the application")

    with pytest.raises(TimeoutError, match="of the application"):
        cluster.run(replica.migrate(fail, timeout=30))
    assert replica.value == {}
