"""The cluster that applications test with."""

import asyncio
import runpy
import socket
import threading
import time
from pathlib import Path

import pytest

import causalcast
from causalcast import Delivered, EvictedError, GroupClosedError, NotAMemberError
from causalcast.datatypes import BatchError
from causalcast.runtime.links import clocks
from causalcast.testing import Cluster

pytest_plugins = ["pytester"]


def test_both_sides_of_a_partition_count_without_sockets_or_threads(monkeypatch) -> None:
    monkeypatch.setattr(socket, "socket", None)
    monkeypatch.setattr(threading.Thread, "start", None)
    with Cluster() as cluster:
        paris, london, tokyo = map(cluster.replica, ("paris", "london", "tokyo"))
        cluster.partition("paris")
        for replica in (paris, london, tokyo):
            replica.counter("n").increment()
        cluster.settle()
        assert (paris["n"], london["n"], tokyo["n"]) == (1, 2, 2)
        with pytest.raises(TimeoutError, match="still waits after 5 virtual seconds"):
            cluster.run(paris.replicated(2), 5)
        cluster.heal()
        cluster.settle()
        assert paris["n"] == london["n"] == tokyo["n"] == 3
    assert clocks.time is time


@pytest.mark.parametrize(("journal", "kept"), [(True, 11), (False, 1)])
def test_a_kill_loses_what_is_neither_stored_nor_sent(journal: bool, kept: int) -> None:
    with Cluster() as cluster:
        a, b = cluster.replica("a"), cluster.replica("b", journal=journal)
        b.counter("n").increment()
        cluster.settle()
        cluster.partition("b")
        b.counter("n").increment(10)
        cluster.run(b.replicated())
        b.counter("n").increment(100)
        cluster.kill("b")
        with pytest.raises(GroupClosedError, match="was killed"):
            b.get("n")
        with pytest.raises(NotAMemberError, match="restart it first"):
            cluster["b"]
        assert cluster.running == ["a"]
        cluster.heal()
        b = cluster.restart("b")
        cluster.settle()
        assert a["n"] == b["n"] == kept


def shaken(seed: int) -> list[object]:
    seen: list[object] = []
    with Cluster(seed) as cluster:
        for name in "abc":
            cluster.replica(name)
        for step in range(40):
            replica = cluster[cluster.random.choice(cluster.running)]
            replica.sequence("steps").append(step)
            cluster.run(replica.replicated())
            cluster.shake()
            seen.append([cluster[name].get("steps") for name in "abc"])
        cluster.heal()
        cluster.settle()
        assert cluster["a"].value == cluster["b"].value == cluster["c"].value
        assert sorted(cluster["a"]["steps"]) == list(range(40))
        return [*seen, cluster.events]


def test_a_seed_repeats_its_run() -> None:
    assert shaken(1) == shaken(1) != shaken(2)


def test_groups_deliver_and_an_evicted_member_says_so() -> None:
    with Cluster() as cluster:
        a, b = cluster.group("a"), cluster.group("b", journal=False)

        async def payloads() -> list[bytes]:
            return [event.message.payload async for event in b if isinstance(event, Delivered) and a.evict("b")]

        async def first() -> bytes:
            return await anext(event.message.payload async for event in b if isinstance(event, Delivered))

        a.send(b"hello")
        cluster.settle()
        assert cluster.run(first()) == b"hello"
        a.send(b"goodbye")
        with pytest.raises(EvictedError):
            cluster.run(payloads())
        cluster.settle()
        assert cluster.running == ["a"]


def test_the_blocking_form_lets_time_pass_while_it_waits() -> None:
    with Cluster() as cluster:
        a, _ = cluster.replica("a"), cluster.replica("b")
        b = cluster.blocking("b")
        with b.batch():
            b.map("m").counter("n").increment()
        b.replicated(2)
        assert a.value == {"m": {"n": 1}}
        with pytest.raises(BatchError), b.batch():
            b.replicated(2)


def test_mistakes_of_the_test_and_failures_in_the_background_are_raised() -> None:
    async def nested() -> None:
        cluster.settle()

    async def failing() -> None:
        assert await asyncio.to_thread(threading.get_ident) != threading.get_ident()
        asyncio.get_running_loop().call_later(1, lambda: 1 / 0)

    with Cluster() as cluster:
        cluster.replica("a")
        cluster.run(failing())
        for call, error, text in (
            (lambda: cluster.advance(2), ZeroDivisionError, "zero"),
            (lambda: cluster.run(nested()), RuntimeError, "use asyncio.sleep"),
            (lambda: cluster.run(asyncio.open_connection("127.0.0.1", 1)), OSError, "has no sockets"),
            (lambda: cluster.replica("a"), ValueError, "already"),
            (lambda: cluster.replica("b", listen=":1"), TypeError, "leave out listen"),
            (lambda: cluster.partition("typo"), NotAMemberError, "typo"),
            (Cluster().__enter__, RuntimeError, "another Cluster"),
        ):
            with pytest.raises(error, match=text):
                call()


def test_the_example_of_a_lock_in_the_store(causal_cluster: Cluster) -> None:
    example = runpy.run_path(str(Path(__file__).parents[2] / "examples" / "web" / "test_lock.py"))
    example["test_a_lock_outlives_its_home"](causal_cluster)


def test_the_fixture_runs_the_example_and_prints_the_seed_of_a_failure(pytester: pytest.Pytester, monkeypatch) -> None:
    monkeypatch.setenv("CAUSALCAST_SEED", "77")
    monkeypatch.setenv("PYTEST_DISABLE_PLUGIN_AUTOLOAD", "1")
    example = Path(__file__).parents[2] / "examples" / "web" / "test_cart.py"
    pytester.makepyfile(example.read_text() + "def test(causal_cluster): assert causal_cluster.replica('a')")
    result = pytester.runpytest_inprocess("-p", "causalcast.pytest_plugin")
    result.assert_outcomes(passed=2, failed=1)
    result.stdout.fnmatch_lines(["Repeat this run with CAUSALCAST_SEED=77", "*start a"])


@pytest.mark.sampled(3)
@pytest.mark.parametrize("seed", range(3))
@pytest.mark.parametrize("catch_up", [0, 10])
def test_a_restarted_replica_has_caught_up_only_if_it_was_told_to(seed: int, catch_up: int) -> None:
    with Cluster(seed) as cluster:
        operator = cluster.replica("operator")
        cluster.replica("bystander")
        cluster.replica("worker", catch_up=catch_up)
        cluster.kill("worker")
        operator["limit"] = 5
        cluster.advance(1)
        worker = cluster.restart("worker")
        assert worker.setdefault("limit", 100) == (5 if catch_up else 100)
        cluster.settle()
        assert worker["limit"] == operator["limit"] == 5


def count_in(cluster):
    paris, tokyo = cluster.replica("paris"), cluster.replica("tokyo")
    paris.counter("visits").increment(2)
    cluster.blocking("tokyo").counter("visits").increment()
    cluster.run(tokyo.wait_for(paris.token()))
    cluster.settle()
    return paris["visits"], tokyo["visits"]


def test_a_cluster_runs_in_the_cell_of_a_notebook():
    async def cell():
        with Cluster() as cluster:
            counts = count_in(cluster)
            with pytest.raises(RuntimeError, match="close it first"):
                await causalcast.open("real", listen="127.0.0.1:0").__aenter__()
        await asyncio.sleep(0)
        return counts

    assert asyncio.run(cell()) == (3, 3)


def test_the_fixture_serves_an_async_test(causal_cluster):
    async def test():
        return count_in(causal_cluster)

    assert asyncio.run(test()) == (3, 3)


def test_workers_share_their_machine_and_a_killed_one_comes_back_with_its_journal():
    with Cluster() as cluster:
        one, two = (cluster.worker(name, machine="web1") for name in ("one", "two"))
        other = cluster.worker("other")
        assert sorted(other.machines()) == ["other", "web1"]
        cluster.partition("one")
        two.counter("n").increment()
        cluster.advance(1)
        assert (one["n"], "n" in other) == (1, False)
        cluster.kill("one")
        cluster.kill("two")
        assert cluster.restart("two")["n"] == 1
        cluster.heal()
        cluster.settle()
        assert other["n"] == 1


@pytest.mark.parametrize("stack", ["pc", "cptcast"])
@pytest.mark.parametrize("is_killed", [True, False])
def test_an_overlay_comes_back_from_a_total_outage_with_its_state(stack, is_killed) -> None:
    def apply_at(name):
        return lambda message: cluster[name].state.update({message.id: message.payload})

    with Cluster(1) as cluster:
        for name in "abc":
            cluster.group(name, stack=stack, apply=apply_at(name), merge=lambda _, *both: max(both))
        cluster.run(cluster["a"].broadcast(b"before"))
        cluster.advance(10)
        for name in "abc":
            if is_killed:
                cluster.kill(name)
            else:
                cluster.run(cluster[name].close())
        for name in "bca":
            cluster.restart(name)
        cluster.run(cluster["a"].broadcast(b"after"))
        cluster.settle()
        assert [sorted(cluster[name].state.values()) for name in "abc"] == [[b"after", b"before"]] * 3
