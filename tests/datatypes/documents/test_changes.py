"""A change tells what a value was before, and whether it has expired."""

import random

import pytest

from tests.datatypes.network import Network
from tests.datatypes.schedules import WRITES, attempt

ABSENT = object()


def value_at(values, path):
    for name in path:
        values = values.get(name, ABSENT) if isinstance(values, dict) else ABSENT
    return values


@pytest.mark.parametrize("kind", [kind for kind in WRITES if kind not in ("items", "map")])
def test_before_is_the_value_before_the_whole_batch_at_the_writer_and_elsewhere(kind: str) -> None:
    network, draw = Network(2), random.Random(1)
    writer = network.members[0]
    changes = []
    for member in network.members:
        member.document.on_change = changes.append
        member.document.wants_before = lambda _: True
    for _ in range(40):
        earlier = writer.value
        with writer.batch():
            for write in draw.choices(WRITES[kind], k=3):
                attempt(write, writer.map("outer").map(draw.choice("ab")), draw.randrange(100))
                if draw.random() < 0.2:
                    writer.discard("outer")
        network.exchange()
        assert len(changes) != 1
        for change in changes[:2]:
            expected = {path: value_at(earlier, path) for path in change.paths}
            assert change.before == {path: value for path, value in expected.items() if value is not ABSENT}
            if kind == "seeded register":  # the other member hears of its sequel too, which comes after the batch
                break
        changes.clear()


def test_only_the_listener_that_asks_gets_earlier_values(cluster) -> None:
    replica = cluster.replica("a")
    replica.update(limit=5, other=1)
    asking, plain = [], []
    replica.subscribe(asking.append, "limit", before=True)
    replica.subscribe(plain.append)
    replica.update(limit=6, other=2)
    assert [change.before for change in (*asking, *plain)] == [{("limit",): 5}, {}]


def test_every_replica_hears_of_an_expiry_once_and_tells_it_from_a_deletion(cluster) -> None:
    heard = {name: [] for name in "ab"}
    for name, changes in heard.items():
        replica = cluster.replica(name)
        sessions = replica.expiring("sessions")
        replica.subscribe(changes.append, sessions, before=True)
    sessions.set("ada", {"cart": 1}, seconds=5)
    sessions.set("bob", {"cart": 2}, seconds=5)
    del sessions["bob"]
    cluster.settle()
    cluster.partition("a")  # so that both remove the entry
    cluster.advance(10)
    cluster.heal()
    cluster.settle()
    for changes in heard.values():
        expired = [(path, change.before[path]) for change in changes for path in change.expired]
        assert expired == [(("sessions", "values", "ada"), {"cart": 1})]
