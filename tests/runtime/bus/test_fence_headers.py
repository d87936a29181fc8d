"""What a fence writes into headers and hellos, and its verdicts, on examples at the boundary of each rule.

The model in `fence_model.py` shows that the rules together keep the order. It allows a fence to fold more than it must.
These examples also exclude that, since each needless fold can cost a subscriber a message.
"""

import math
import struct
import tracemalloc
from types import SimpleNamespace

import pytest

from causalcast.runtime.bus import fence as module
from causalcast.runtime.bus.fence import (
    CLOCK_CEILING,
    FOLD_NS,
    LATE_NS,
    LIFT_NS,
    MOST_IN_HELLO,
    MOST_STEP,
    TOLD_SENDERS,
    Fence,
    Verdict,
)
from causalcast.runtime.envelope import ENTRY, HEADER, HEADER_BYTES, LIFT, MOST_PUBLICATIONS, SINGLE
from causalcast.runtime.transport.frames import BusClocks
from tests.runtime.internals import fence_tables

DELIVER = Verdict.DELIVER
OUTDATED = Verdict.OUTDATED
TOO_LATE = Verdict.TOO_LATE
MALFORMED = Verdict.MALFORMED
OWN = 99
START = 10_000
"""The time of day, and so the timestamp, at which the fence starts."""
SIGHTING = struct.Struct("!Qqq")


def envelope(sender, timestamp, number=1, *, previous=0, bound=0, parents=(), fence=(), count=1):
    entries = b"".join(ENTRY.pack(*each) for each in (*dict(parents).items(), *dict(fence).items()))
    sizes = len(parents), len(fence), HEADER_BYTES + len(entries)
    return HEADER.pack(SINGLE, count, sender, timestamp, number, previous, bound, *sizes) + entries


def fields_of(header):
    form, count, sender, timestamp, number, previous, bound, parents, entries, size = HEADER.unpack_from(header)
    named = [*ENTRY.iter_unpack(header[HEADER_BYTES:])]
    assert (sender, size, len(named)) == (OWN, len(header), parents + entries)
    return SimpleNamespace(
        form=form,
        count=count,
        timestamp=timestamp,
        number=number,
        previous=previous,
        bound=bound,
        parents=dict(named[:parents]),
        fence=dict(named[parents:]),
    )


class Subject:
    """A fence with its two clocks, which stand still until the test moves them."""

    def __init__(self):
        self.age = 0
        self.slept = 0
        self.fence = Fence(OWN, lambda: 500 + self.age, lambda: START + self.age + self.slept)

    def read(self, *arguments, is_direct=False, **fields):
        return self.fence.judge(envelope(*arguments, **fields), is_direct=is_direct)

    def send(self, room=math.inf):
        return fields_of(self.fence.header(SINGLE, 1, room))

    def hello(self, sender, number, *others, logical=0, has_subscription=True):
        sightings = b"".join(SIGHTING.pack(*each) for each in others)
        self.fence.learn(BusClocks(sender, number, logical, 0, sightings), has_subscription=has_subscription)

    def summary(self):
        """Return the bound and the entries of the fence, as the next envelope tells them."""
        header = self.send()
        return header.bound, header.fence

    def past(self):
        self.fence.member_was_evicted()
        return self.summary()

    def sightings(self):
        return {sender: (number, ago) for sender, number, ago in SIGHTING.iter_unpack(self.fence.readings().others)}


@pytest.fixture
def bus():
    return Subject()


# ---------------------------------------------------------------------- timestamps and numbers


def test_timestamps_and_numbers_follow_the_clock_and_rise_while_it_stands_still(bus):
    bus.age = 7
    first, second = bus.send(), bus.send()
    assert (first.form, first.count, first.timestamp, first.number, first.previous) == (SINGLE, 1, START + 7, 7, 0)
    assert (second.timestamp, second.number, second.previous) == (START + 8, 8, START + 7)


@pytest.mark.parametrize("way", ["envelope", "frame", "hello"])
@pytest.mark.parametrize(("seen", "then"), [(50, START + 100), (START + 50, START + 150)])
def test_timestamps_go_on_from_the_highest_that_was_seen_and_never_fall_behind_the_clock(bus, way, seen, then):
    if way == "hello":
        bus.hello(1, 1, logical=seen)
    else:
        bus.read(1, seen, is_direct=way == "frame")
    bus.age = 100
    assert bus.send().timestamp == then


def test_above_the_ceiling_timestamps_only_count(bus):
    bus.read(1, CLOCK_CEILING + 5)
    bus.age = 100
    assert bus.send().timestamp == CLOCK_CEILING + 6


@pytest.mark.parametrize(("excess", "verdict"), [(0, DELIVER), (1, MALFORMED)])
@pytest.mark.parametrize("field", ["count", "previous", "bound", "parents", "fence", "timestamp"])
def test_each_field_of_a_header_may_reach_its_limit(bus, field, excess, verdict):
    if field == "timestamp":
        assert bus.read(1, CLOCK_CEILING + 5) is DELIVER
        assert bus.read(1, CLOCK_CEILING + 5 + MOST_STEP + excess) is verdict
    else:
        values = {"count": MOST_PUBLICATIONS + excess, "parents": {2: 50 + excess}, "fence": {2: 50 + excess}}
        assert bus.read(1, 50, **{field: values.get(field, 50 + excess)}) is verdict


def test_a_header_that_is_cut_anywhere_is_malformed(bus):
    whole = envelope(1, 50, parents={2: 5}, fence={3: 5})
    assert {bus.fence.judge(whole[:size]) for size in range(len(whole))} == {MALFORMED}


def test_a_direct_header_has_no_publication_and_stays_the_same_until_the_past_changes(bus):
    header = bus.fence.direct_header()
    assert (fields_of(header).form, fields_of(header).count) == (LIFT, 0)
    bus.read(1, 50, is_direct=True)
    assert bus.fence.direct_header() == header


@pytest.mark.parametrize("change", ["sending", "reading", "a frame's cause", "a frame's fence"])
def test_a_direct_header_is_renewed_by_each_change_of_the_past_or_the_fence(bus, change):
    bus.fence.direct_header()
    if change == "sending":
        bus.send()
    elif change == "reading":
        bus.read(1, 40)
    else:
        bus.read(1, 50, is_direct=True, **{"previous" if change == "a frame's cause" else "bound": 40})
    header = fields_of(bus.fence.direct_header())
    assert header.previous or header.parents == {1: 40} or header.bound == 40


# ---------------------------------------------------------------------- parents and the past


def test_an_envelope_names_only_the_latest_messages_that_were_read_since_the_last_one(bus):
    bus.read(1, 10)
    bus.read(2, 20)
    bus.read(3, 25)
    bus.read(4, 30, parents={1: 10, 2: 15})
    assert bus.send().parents == {2: 20, 3: 25, 4: 30}
    assert bus.send().parents == {}


@pytest.mark.parametrize("is_direct", [False, True])
@pytest.mark.parametrize("senders", [2, 3, 4])
def test_more_parents_than_the_limit_are_replaced_by_the_own_timestamp(bus, senders, is_direct, limits):
    limits(module, PARENTS=2)
    for sender in range(senders):
        bus.read(sender, 20, previous=10 * is_direct, is_direct=is_direct)
    header = bus.send()
    assert (header.previous, len(header.parents)) == ((0, 2) if senders == 2 else (header.timestamp, 0))


@pytest.mark.parametrize(("senders", "parents"), [(2, {0: 30}), (3, {})])
def test_a_grandparent_is_left_out_only_while_all_parents_are_known(bus, senders, parents, limits):
    limits(module, PARENTS=2)
    for sender in range(senders):
        bus.read(sender, 10)
    bus.read(0, 30, previous=10, parents={1: 10})
    assert bus.send().parents == parents


@pytest.mark.parametrize(
    ("room", "parents", "bound", "fence"),
    [
        (3 * ENTRY.size, {1: 50}, 0, {2: 10, 3: 20}),
        (3 * ENTRY.size - 1, {}, 0, {2: 10, 3: 20}),
        (2 * ENTRY.size, {}, 0, {2: 10, 3: 20}),
        (2 * ENTRY.size - 1, {}, 20, {}),
    ],
)
def test_a_header_without_room_folds_its_parents_first_and_then_its_fence(bus, room, parents, bound, fence):
    bus.read(1, 50, fence={2: 10, 3: 20})
    header = bus.send(room)
    assert (header.parents, header.bound, header.fence) == (parents, bound, fence)
    assert header.previous == (0 if parents else header.timestamp)


@pytest.mark.parametrize("is_direct", [False, True])
@pytest.mark.parametrize(
    ("causes", "bound"),
    [
        ({"previous": 10, "parents": {2: 20}}, 5),
        ({"previous": 11, "parents": {2: 20}}, 11),
        ({"previous": 10, "parents": {2: 21}}, 21),
        ({"previous": 10, "parents": {3: 3}}, 5),
        ({"previous": 30, "parents": {2: 21}}, 30),
    ],
    ids=str,
)
def test_only_a_cause_that_was_not_read_raises_the_bound_of_the_past(bus, causes, bound, is_direct):
    bus.read(1, 10, previous=5)
    bus.read(2, 20)
    bus.read(1, 50, **causes, is_direct=is_direct)
    assert bus.past()[0] == bound


def test_a_lower_unread_cause_does_not_lower_the_bound_of_the_past(bus):
    bus.read(1, 50, previous=40)
    bus.read(2, 60, previous=30)
    assert bus.past() == (40, {1: 50, 2: 60})


def test_an_envelope_that_a_later_one_has_covered_changes_nothing(bus):
    bus.read(1, 50)
    bus.send()
    assert bus.read(1, 50, previous=45) is bus.read(1, 40, parents={2: 30}) is DELIVER
    assert bus.send().parents == {}
    assert bus.past() == (0, {1: 50, OWN: START + 1})


def test_the_unread_causes_of_direct_frames_become_parents_with_their_highest_timestamps(bus):
    bus.read(3, 5)
    bus.send()
    bus.read(1, 50, previous=40, parents={2: 30, 3: 5}, is_direct=True)
    bus.read(4, 50, parents={2: 20}, is_direct=True)
    assert bus.send().parents == {1: 40, 2: 30}


def test_a_full_past_folds_its_older_half(bus, limits):
    limits(module, SENDERS=4)
    for sender, timestamp in enumerate((30, 10, 50, 20)):
        bus.read(sender, timestamp)
    assert fence_tables(bus.fence) == (4, 0)
    bus.read(4, 40)
    assert bus.past() == (30, {2: 50, 4: 40})


@pytest.mark.parametrize("is_direct", [False, True])
def test_a_bus_that_only_reads_does_not_grow_with_the_number_of_its_senders(bus, is_direct, limits):
    limits(module, SENDERS=4)
    tracemalloc.start()
    try:
        for sender in range(1000, 2000):
            bus.read(sender, sender, previous=sender - 1, is_direct=is_direct)
        kept = tracemalloc.take_snapshot().filter_traces([tracemalloc.Filter(True, module.__file__)])
    finally:
        tracemalloc.stop()
    assert sum(each.size for each in kept.traces) < 30_000


def test_folding_the_past_never_lowers_its_bound(bus, limits):
    limits(module, SENDERS=2)
    bus.read(1, 10)
    bus.read(2, 20)
    bus.read(3, 50, previous=40)
    assert bus.past() == (40, {3: 50})


# ---------------------------------------------------------------------- the fence


@pytest.mark.parametrize(("age", "past"), [(FOLD_NS, (0, {1: 10, 2: 20})), (FOLD_NS + 1, (10, {2: 20}))])
def test_an_eviction_folds_only_the_senders_that_have_long_been_silent(bus, age, past):
    bus.read(1, 10)
    bus.age = age
    bus.read(2, 20)
    assert bus.past() == past


@pytest.mark.parametrize("is_direct", [False, True])
@pytest.mark.parametrize(
    ("told", "summary"),
    [
        ({"bound": 5}, (10, {2: 20, 3: 30})),
        ({"bound": 20}, (20, {3: 30})),
        ({"fence": {2: 15, 3: 35, 4: 10, 5: 11}}, (10, {2: 20, 3: 35, 5: 11})),
        ({"parents": {6: 40}, "fence": {2: 25}}, (10, {2: 25, 3: 30})),
    ],
    ids=str,
)
def test_a_fence_adds_each_fence_that_it_is_told_of(bus, told, summary, is_direct):
    bus.read(1, 50, bound=10, fence={2: 20, 3: 30})
    bus.read(1, 60, **told, is_direct=is_direct)
    assert bus.summary() == summary


@pytest.mark.parametrize(
    ("sender", "timestamp", "verdict", "lifts"),
    [(2, 20, TOO_LATE, False), (2, 21, DELIVER, False), (3, 10, TOO_LATE, True), (3, 11, DELIVER, False)],
)
def test_the_fence_drops_what_it_covers_and_only_its_bound_asks_for_a_lift(bus, sender, timestamp, verdict, lifts):
    bus.read(1, 50, bound=10, fence={2: 20})
    assert bus.read(sender, timestamp) is verdict
    assert bus.fence.take_lift() == lifts


def test_a_full_fence_folds_its_lowest_entries(bus, limits):
    limits(module, FENCE_ENTRIES=2)
    bus.read(1, 50, fence={5: 10, 2: 40, 3: 30, 4: 20})
    assert bus.summary() == (20, {2: 40, 3: 30})


def test_entries_are_folded_a_fixed_time_after_their_last_change(bus):
    bus.read(1, 50, fence={2: 20, 3: 30})
    bus.age = FOLD_NS
    bus.read(1, 60, fence={2: 20})
    assert bus.summary() == (0, {2: 20, 3: 30})
    bus.age += 1
    assert bus.summary() == (30, {})
    bus.age += 2 * FOLD_NS
    assert bus.summary() == (30, {})


def test_lifts_keep_their_distance_and_none_is_forgotten(bus):
    assert not bus.fence.take_lift()
    bus.fence.member_was_evicted()
    assert bus.fence.take_lift()
    bus.fence.member_was_evicted()
    bus.age = LIFT_NS - 1
    assert not bus.fence.take_lift()
    bus.age = LIFT_NS
    assert bus.fence.take_lift()
    bus.age = 3 * LIFT_NS
    assert not bus.fence.take_lift()


# ---------------------------------------------------------------------- hellos and floors


def floor_of(bus, sender):
    """Return the highest number of `sender` that is dropped, if the message has an old timestamp."""
    bus.age += LATE_NS
    return next((number for number in range(200, -1, -1) if bus.read(sender, 1, number) is not DELIVER), None)


def test_a_hello_tells_the_own_clocks_and_the_latest_sightings(bus):
    for sender in range(TOLD_SENDERS + 1):
        bus.age += 1
        bus.read(sender, 1000 - sender, 500 - sender)
    bus.age = 100
    readings = bus.fence.readings()
    assert (readings.bus, readings.number, readings.logical, readings.age) == (OWN, 100, START + 100, 100)
    assert bus.sightings() == {sender: (500 - sender, 99 - sender) for sender in range(1, TOLD_SENDERS + 1)}


def test_a_sighting_is_passed_on_if_it_is_the_senders_own_or_has_a_higher_number(bus):
    bus.hello(1, 50, (2, 50, 7), (3, 50, 7), (4, 50, 7), (5, 50, -7), (6, 50, 2**63 - 1))
    bus.hello(1, 40, (2, 49, 1), (3, 50, 1), (4, 51, 1))
    assert bus.sightings() == {1: (40, 0), 2: (50, 7), 3: (50, 7), 4: (51, 1), 5: (50, 0), 6: (50, MOST_IN_HELLO)}


def test_a_sighting_that_is_cut_short_is_ignored(bus):
    bus.fence.learn(BusClocks(1, 50, 0, 0, SIGHTING.pack(2, 60, 7) + b"cut"), has_subscription=True)
    assert bus.sightings() == {1: (50, 0), 2: (60, 7)}


@pytest.mark.parametrize("value", [0, MOST_IN_HELLO])
def test_a_hello_may_reach_the_limits_of_its_fields(bus, value):
    bus.hello(0, value, logical=value)
    assert bus.sightings() == {0: (value, 0)}


def test_a_hello_leaves_the_past_as_it_is(bus):
    bus.read(1, 10)
    bus.read(2, 20)
    bus.hello(1, 50, (2, 50, 0), (3, 50, 0))
    assert bus.past() == (0, {1: 10, 2: 20})


@pytest.mark.parametrize(("slept", "floor"), [(0, 70), (20, 50), (-20, 70)])
def test_a_floor_is_the_senders_number_at_the_start_of_this_process(bus, slept, floor):
    bus.age = 30
    bus.slept = slept
    bus.hello(1, 100, (2, 100, 5))
    assert (floor_of(bus, 1), floor_of(bus, 2)) == (floor, floor + 5)


@pytest.mark.parametrize(
    ("first", "second", "floor"),
    [
        ("estimate", "estimate", 100),
        ("estimate", "hello", 150),
        ("hello", "estimate", 100),
        ("hello", "hello", 100),
        ("envelope", "hello", 0),
        ("envelope", "estimate", 0),
    ],
)
def test_only_the_senders_first_hello_replaces_a_floor(bus, first, second, floor):
    for way, number in (first, 100), (second, 150):
        if way == "envelope":
            bus.read(1, 1, number)
        elif way == "hello":
            bus.hello(1, number)
        else:
            bus.hello(2, 1, (1, number, 0))
    assert (floor_of(bus, 1) or 0) == floor


@pytest.mark.parametrize(
    ("number", "timestamp", "age", "verdict"),
    [
        (80, START + 5, 0, OUTDATED),
        (81, START - 1, LATE_NS, TOO_LATE),
        (100, START - 1, LATE_NS, TOO_LATE),
        (101, START - 1, LATE_NS, DELIVER),
        (100, START, 2 * LATE_NS, DELIVER),
        (100, START - 1, LATE_NS - 1, DELIVER),
    ],
)
def test_a_message_below_the_floor_is_dropped_if_a_hello_or_its_timestamp_shows_it_old(
    bus, number, timestamp, age, verdict
):
    bus.hello(2, 1, (1, 80, 0), has_subscription=False)
    bus.hello(2, 1, (1, 70, 0), has_subscription=False)
    bus.hello(1, 100)
    bus.age = age
    assert bus.read(1, timestamp, number) is verdict
    assert bus.fence.take_lift() == (verdict is TOO_LATE)


def test_a_process_without_a_predecessor_has_no_floor_from_earlier_or_later_hellos(bus):
    bus.hello(1, 100, has_subscription=False)
    bus.fence.forgo_floor()
    bus.hello(2, 100, has_subscription=False)
    assert floor_of(bus, 1) is floor_of(bus, 2) is None


def test_only_the_latest_floors_are_kept(bus, limits):
    limits(module, SENDERS=2)
    bus.hello(4, 100, (1, 100, 0), (2, 100, 0), (3, 100, 0))
    assert [floor_of(bus, sender) for sender in (1, 2, 3, 4)] == [None, None, 100, 100]
