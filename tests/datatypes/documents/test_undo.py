"""A batch that fails leaves no trace, and costs what it wrote."""

import contextlib
import random
import sys

import pytest

from causalcast.datatypes.core.errors import DeletedItemError
from causalcast.model import PayloadTooLargeError
from tests.datatypes.network import PAYLOAD_LIMIT, Network
from tests.datatypes.schedules import SCHEDULES, WRITES, attempt, schedule


@pytest.mark.parametrize("kind", WRITES)
def test_failed_batches_between_the_steps_of_a_schedule_change_nothing(kind, limits):
    for seed in range(SCHEDULES // 20):
        # Without packing every operation is undone by itself, and with it whole values are put back.
        limits(PACKED_ENTRIES=seed % 3 * 2, PAGE=8, FANOUT=4)
        network, draw = Network(3), random.Random(seed)
        for member in schedule(network, kind, draw):
            if draw.random() < 0.3:
                with contextlib.suppress(InterruptedError), member.batch():
                    for write in draw.choices(WRITES[kind], k=draw.randint(1, 6)):
                        attempt(write, member, draw.randrange(100))
                    raise InterruptedError
                member.check()
        network.rest()
        for member in network.members:
            member.check()


LARGE = {
    "map": (lambda m: m.map("x").update({str(n): n for n in range(1500)}), lambda m: m.map("x").pop("7")),
    "inner map": (
        lambda m: m.map("x").map("y").update({str(n): n for n in range(1500)}),
        lambda m: m.map("x").map("y").counter("new").increment(),
    ),
    "set": (lambda m: m.set("x").update(range(1500)), lambda m: m.set("x").remove(7)),
    "sorted set": (
        lambda m: [m.sorted_set("x").add(str(n), n) for n in range(1500)],
        lambda m: m.sorted_set("x").increment("7"),
    ),
    "cell": (lambda m: [m.cell("x").increment(0.5) for _ in range(1500)], lambda m: m.cell("x").increment(0.5)),
    "text": (lambda m: [m.text("x").insert(0, "x") for _ in range(1500)], lambda m: m.text("x").__setitem__(7, "y")),
    "sequence": (
        lambda m: [m.sequence("x").append_map({"n": n}) for n in range(500)],
        lambda m: (m.sequence("x").move(7, 0), m.sequence("x").map(9).clear(), m.sequence("x").pop(3)),
    ),
}


@pytest.mark.sampled(7)
@pytest.mark.parametrize("kind", LARGE)
@pytest.mark.parametrize("cause", ["an error", "its size"])
def test_undoing_takes_about_as_many_calls_as_writing(kind, cause):
    (member,) = Network(1).members
    fill, write = LARGE[kind]
    with member.batch():
        fill(member)
    before, calls = member.value, []

    def fail():
        with member.batch():
            write(member)
            if cause == "an error":
                raise InterruptedError
            member["large"] = bytes(PAYLOAD_LIMIT)

    earlier = sys.getprofile()
    sys.setprofile(lambda *event: calls.append(event[1]))
    try:
        with pytest.raises((InterruptedError, PayloadTooLargeError)):
            fail()
    finally:
        sys.setprofile(earlier)
    assert member.value == before
    assert calls.count("call") < 1000


def test_a_write_after_the_deletion_of_its_item_in_the_same_batch_is_refused():
    (member,) = Network(1).members
    card = member.sequence("cards").append_map({"title": "kept"})

    def edit_twice():
        with member.batch():
            card["title"] = "first"
            del member.sequence("cards")[0]
            card["title"] = "second"

    with pytest.raises(DeletedItemError):
        edit_twice()
    assert member.value == {"cards": [{"title": "kept"}]}


def test_backspaces_make_one_tombstone_and_those_of_a_failed_batch_come_back(limits):
    limits(PACKED_ENTRIES=0)
    network = Network(2)
    a, b = network.members
    text = a.text("t")
    text.append("abcdefgh")
    b.catch_up()
    b.text("t").insert(7, "!")
    del text[-1], text[-1]
    with contextlib.suppress(InterruptedError), a.batch():
        del text[-1], text[-1]
        raise InterruptedError
    assert text == "abcdef"
    del text[-1]
    assert sum(not chunk.size for chunk in a.document.root.peek("tt").chunks) <= 2
    network.rest()
    assert a.value == b.value == {"t": "abcde!"}
