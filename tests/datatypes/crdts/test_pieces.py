"""A map in pieces is the same map, and no step handles more than a bounded part of it."""

import contextlib
import random

import pytest

from causalcast.datatypes.core.errors import FormatError
from causalcast.datatypes.crdts import pieces
from tests.datatypes import internals
from tests.datatypes.network import Member, Network
from tests.datatypes.rounds import one_round
from tests.datatypes.schedules import LEAVES, SCHEDULES, WRITES, attempt, remove, schedule

FIELDS = [
    lambda m, n: m.map("x").register(str(n % 9)).set(n),
    lambda m, n: m.map("x").counter(str(n % 9)).increment(n),
    lambda m, n: m.map("x").discard(str(n % 9)),
    lambda m, n: LEAVES[n % len(LEAVES)](m.map("x"), n),
    lambda m, n: LEAVES[n % len(LEAVES)](m.map("x").map(str(n % 9)), n),
]


def in_pieces(member: Member) -> bool:
    return any(row.startswith("#") for row in member.rows)


@pytest.fixture
def tiny(limits, monkeypatch):
    limits(PIECED_FIELDS=1, PACKED_ENTRIES=1, PIECES=3, MIN_LOG_BYTES=400, MAX_ROW_BYTES=64)
    limits(MERGED_AT_ONCE=1, SETTLED_AT_ONCE=2)
    monkeypatch.setitem(WRITES, "fields", [*FIELDS, *FIELDS, remove])


@pytest.mark.usefixtures("tiny")
@pytest.mark.parametrize("history", [0, 3])
def test_the_value_and_its_clones_are_the_specified_ones_after_every_step(history):
    pieced = 0
    for seed in range(SCHEDULES // 10):
        network, draw = Network(3, history), random.Random(seed)
        for member in schedule(network, "fields", draw):
            storage, expected = member.document.storage, network.expected(member.delivered)
            if draw.random() < 0.2:
                with contextlib.suppress(InterruptedError), member.batch():
                    for write in draw.choices(WRITES["fields"], k=3):
                        attempt(write, member, draw.randrange(100))
                    raise InterruptedError
            if draw.random() < 0.1:
                storage.restore({"mx"})
                internals.settle_again(member.document)
            if draw.random() < 0.5:  # a read decodes all pieces
                assert (member.value, len(member.map("x"))) == (expected, len(expected.get("x", ()))), f"seed {seed}"
            assert storage.clone(storage.timeline.token(""), (), None).read() == expected, f"seed {seed}"
        pieced += any(map(in_pieces, network.members))
        network.rest()
        assert not any(one_round(network)), f"seed {seed}"
        network.members[0].clear()
        network.rest()
        assert history or all(list(member.rows) == ["head"] for member in network.members), f"seed {seed}"
    assert pieced >= SCHEDULES // 20


@pytest.mark.usefixtures("tiny")
def test_history_reaches_back_across_layers_merges_and_removals():
    network, draw = Network(1, history=5), random.Random(1)
    (member,), past = network.members, []
    for number in range(120):
        member.map("x")[str(draw.randrange(12))] = number
        if number % 50 == 49:
            del member["x"]
        past.append((member.document.timeline.token(""), member.value))
        draw.choice([network.rest, member.restart, member.document.maintain])()
        for token, value in past[-5:]:
            assert member.document.storage.clone(token, (), None).read() == value
    assert in_pieces(member)


@pytest.mark.usefixtures("tiny")
def test_a_missing_layer_is_noticed_and_a_planted_difference_is_found():
    network = Network(2)
    first, second = network.members
    first.map("x").update({"a": 1, "b": 2, "c": 3})
    network.rest()
    second.document.root.peek("mx").drop("rb")
    assert one_round(network) == [{("mx", "rb")}] * 2
    assert first.rows["head"][0] == 2
    del first.rows[next(row for row in first.rows if row.startswith("#"))]
    with pytest.raises(FormatError, match="checksum"):
        first.restart()


def test_no_step_encodes_or_decodes_much_of_a_large_map_and_removals_free_its_space(limits, monkeypatch):
    limits(PIECED_FIELDS=100, PIECES=32, MIN_LOG_BYTES=8192, MERGED_AT_ONCE=100, SETTLED_AT_ONCE=50)
    network, size, handled = Network(1), 6000, [0]
    (member,) = network.members

    def count(layer):
        handled[-1] += layer.weight
        return layer

    def step(action, *arguments):
        handled.append(0)
        return action(*arguments)

    def rest():
        for _ in range(4):
            member.stabilize()
            while step(member.document.maintain):
                pass

    take = pieces.PiecedMap.take_changes
    internals.wrap_decoded_layers(monkeypatch, count)
    monkeypatch.setattr(pieces.PiecedMap, "take_changes", lambda self: [(n, count(each)) for n, each in take(self)])
    for first in range(0, size, 20):
        step(member.map("x").update, {f"user {number}": number for number in range(first, first + 20)})
        step(member.document.maintain)
    rest()
    full = sum(map(len, member.rows.values()))
    step(member.map("x").update, {f"user {number}": -1 for number in range(30)})
    step(member.restart)
    rest()
    assert (len(member.map("x")), member.map("x")["user 29"], member.map("x")["user 30"]) == (size, -1, 30)
    assert max(handled) < size / 8
    assert max(map(len, member.rows.values())) < full / 8
    for first in range(0, size - 100, 100):
        with member.batch():
            for number in range(first, first + 100):
                del member.map("x")[f"user {number}"]
    rest()
    assert sum(map(len, member.rows.values())) < full / 8
