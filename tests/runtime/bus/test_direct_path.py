"""When a direct frame is written, repeated in its topic and handed over, on links that the test controls."""

import asyncio
import weakref
from types import SimpleNamespace

import pytest

from causalcast.runtime.bus.fence import Verdict
from causalcast.runtime.bus.services import direct
from causalcast.runtime.bus.services.frames import REQUEST, Frame
from tests.runtime.bus.scripted import Stopwatch, in_virtual_time

PATIENCE_S = 2.1
JOIN_EPOCHS = {"messages": 3}


class Link:
    """A link, and its connection."""

    def __init__(self, peer):
        self.peer = peer
        self.connected = True
        self.full = False
        self.next_number = 10
        self.unacknowledged = 0
        self.health = SimpleNamespace(is_silent=False, patience_s=PATIENCE_S, queued_bytes=0)
        self.probes = 0
        self.buffered = []
        self.written = []

    def flush(self):
        self.written += self.buffered
        self.buffered.clear()


class Member(Stopwatch):
    """All that a `DirectPath` uses of a host, of its fence and of its bus."""

    def __init__(self, name, *peers):
        super().__init__()
        self.name = name
        self.mesh = self.reachability = self.protocol = self.grants = self.loop = self
        self.call_soon = asyncio.get_running_loop().call_soon
        self.links = {peer: Link(peer) for peer in peers}
        self.link = self.links[peers[0]]
        self.known = {*peers}
        self.unheard = set()
        self.evicted = set()
        self.is_member = self.has_all_topics = True
        self.taken = 0
        """How many messages this member has consumed. That is its context."""
        self.open = None
        """The number of messages in the open batch."""
        self.header = b"fence"
        self.busy_s = 0
        """The time that the member's tasks have spent without yielding."""
        self.tasks = []
        self.judged = []
        self.received = []
        self.repeated = []
        self.broadcasts = 0
        self._watchers = []
        self.path = direct.DirectPath(self, self, self)

    # ------------------------------------------------------------------ for the path

    def time(self):
        return asyncio.get_running_loop().time() + self.busy_s

    def spawn(self, work):
        self.tasks.append(asyncio.create_task(work))

    def receive_direct_with(self, receive):
        self.receive = receive

    def push_direct(self, link, body):
        link.next_number += 1
        link.unacknowledged += 1
        link.buffered.append(body)

    def connection(self, peer):
        return self.links[peer] if self.links[peer].connected else None

    def health(self, peer):
        self.links[peer].probes += 1
        return self.links[peer].health

    async def change(self):
        self._watchers.append(watcher := asyncio.get_running_loop().create_future())
        await watcher

    def end(self):
        self.taken += self.open or 0
        self.open = None

    def context(self):
        return {"messages": self.taken}, JOIN_EPOCHS

    def has_taken(self, context, join_epochs):
        if "forgotten" in self.known:  # the origin of the missing messages
            return join_epochs == JOIN_EPOCHS
        return self.taken >= context["messages"]

    def is_evicted(self, name):
        return name in self.evicted

    def direct_header(self):
        return self.header

    def judge(self, header, *, is_direct=False):
        assert is_direct
        self.judged.append(header)
        return Verdict.MALFORMED if header == b"malformed" else Verdict.DELIVER

    def hand_over(self, sender, frame):
        self.received.append((sender, frame.number))

    def announce(self, key, frame):
        assert key == f"topic {frame.number}"
        self.repeated.append(frame.number)

    def broadcast_context(self):
        self.broadcasts += 1

    # ------------------------------------------------------------------ for the test

    def send(self, *numbers, size=0, link=None):
        for number in numbers:
            self.path.send(link or self.link, f"topic {number}", Frame(REQUEST, number=number, payload=bytes(size)))

    def deliver(self, receiver):
        """Give `receiver` the parcels that were written, and return how many frames each has brought."""
        link = self.links[receiver.name]
        counts = []
        while link.written:
            before = len(receiver.received)
            receiver.receive(self.name, memoryview(link.written.pop(0)))
            counts.append(len(receiver.received) - before)
        return counts

    def tell(self, receiver, *numbers, after=0, size=0):
        """Bring `receiver` one parcel, which follows so many messages."""
        self.taken = after
        self.send(*numbers, size=size)
        self.path.flush()
        self.deliver(receiver)
        self.link.unacknowledged = 0

    async def notify(self):
        while self._watchers:
            if not (watcher := self._watchers.pop()).done():
                watcher.set_result(None)
        await asyncio.sleep(1e-4)

    @property
    def numbers(self):
        return [number for _, number in self.received]

    @property
    def is_at_rest(self):
        return all(task.done() and not task.exception() for task in self.tasks)


def pair():
    return Member("a", "b", "c"), Member("b", "a", "c")


# ---------------------------------------------------------------------- sending


@pytest.mark.parametrize(
    "fault",
    [
        lambda a: a.links.clear(),
        lambda a: setattr(a.link, "connected", False),
        lambda a: a.unheard.add("b"),
        lambda a: setattr(a, "is_member", False),
    ],
    ids=["no link", "no connection", "a silent peer", "an evicted sender"],
)
@in_virtual_time
async def test_only_a_link_that_works_is_used(fault):
    a, _ = pair()
    assert a.path.link_to("b") is a.link
    fault(a)
    assert a.path.link_to("b") is None


@in_virtual_time
async def test_a_lone_frame_is_written_at_once_and_those_behind_it_share_a_parcel_in_each_iteration():
    a, b = pair()
    a.send(1, 2, 3)
    assert a.deliver(b) == [1]
    a.link.unacknowledged = 0
    a.send(4)
    assert a.deliver(b) == []
    await asyncio.sleep(0)
    assert a.deliver(b) == [3]
    a.send(5, 6)
    await asyncio.sleep(0)
    a.link.unacknowledged = 0
    a.send(7)
    assert a.deliver(b) == [2, 1]
    assert b.received == [("a", number) for number in range(1, 8)]


@pytest.mark.parametrize(("size", "parcels"), [(0, [1, 4, 4, 1]), (64, [1, 2, 2, 2, 2, 1])])
@in_virtual_time
async def test_a_parcel_is_written_once_it_is_large_enough(size, parcels, limits):
    limits(direct, PARCEL_BYTES=256)
    a, b = pair()
    a.send(*range(10), size=size)
    assert not a.path.must_wait(a.link)
    await asyncio.sleep(0)
    assert a.deliver(b) == parcels


@in_virtual_time
async def test_no_gathered_frame_waits_for_more_than_a_millisecond_of_a_busy_sender():
    a, b = pair()
    a.send(1, 2)
    a.busy_s += 0.0006
    a.send(3, 4, link=a.links["c"])
    assert a.deliver(b) == [1]
    a.busy_s += 0.0006
    a.send(5)
    assert (a.deliver(b), len(a.links["c"].written)) == ([2], 2)


@in_virtual_time
async def test_a_sender_must_wait_once_it_has_been_busy_for_long_and_while_its_link_is_full():
    a, _ = pair()
    for _ in range(2):
        began = a.busy_s
        while not a.path.must_wait(a.link) and a.busy_s < began + 1:
            a.send(0)
            a.busy_s += 0.002
        assert direct.BUSY_S < a.busy_s - began < 2 * direct.BUSY_S
        await a.path.wait(a.link)
        assert not a.path.must_wait(a.link)
    a.link.full = True
    assert a.path.must_wait(a.link)
    waiting = asyncio.create_task(a.path.wait(a.link))
    await a.at(0.1)
    assert not waiting.done()
    await a.notify()
    assert waiting.done()


# ---------------------------------------------------------------------- a link that fails


@in_virtual_time
async def test_frames_that_are_acknowledged_in_time_cost_no_probe_and_leave_nothing():
    a, _ = pair()
    for _ in range(2):
        a.link.health.is_silent = True  # it is not even asked
        for number in range(30):
            a.send(number)
            a.link.unacknowledged = 1
            await a.at(a.now + 0.1)
        assert a.path.has_unacknowledged
        a.link.unacknowledged = 0
        await a.at(a.now + 1)
        assert (a.repeated, a.link.probes, a.path.has_unacknowledged, a.is_at_rest) == ([], 0, False, True)


@pytest.mark.parametrize("is_connected", [True, False])
@in_virtual_time
async def test_the_unacknowledged_frames_of_a_silent_link_are_repeated_once_and_it_is_avoided_until_it_has_them(
    is_connected,
):
    a, _ = pair()
    a.send(1, 2, 3)
    a.link.connected = is_connected
    await asyncio.sleep(0)
    a.send(4, 5)
    await asyncio.sleep(0)
    a.link.unacknowledged = 2
    a.link.connected = a.link.health.is_silent = True
    await a.at(0.6)
    assert (a.repeated, a.path.has_unacknowledged, a.is_at_rest) == ([2, 3, 4, 5], False, True)
    for unacknowledged in (2, 1, 0):
        a.link.unacknowledged = unacknowledged
        assert a.path.link_to("b") is (None if unacknowledged else a.link)


@in_virtual_time
async def test_two_links_that_fail_are_both_avoided():
    a, _ = pair()
    for link in a.links.values():
        link.health.is_silent = True
        a.send(1, link=link)
    await a.at(1)
    assert [a.path.link_to(peer) for peer in "bc"] == [None, None]


@in_virtual_time
async def test_the_failed_links_of_former_members_do_not_accumulate():
    a, _ = pair()
    a.links["c"].health.is_silent = a.link.health.is_silent = True
    a.send(1, link=a.links["c"])
    await a.at(1)
    former = weakref.ref(a.links.pop("c"))
    a.send(2)
    await a.at(2)
    assert former() is None


@pytest.mark.parametrize(("queued_bytes", "repeated"), [(0, [2]), (2**16 - 1, [2]), (2**16, [])])
@in_virtual_time
async def test_a_link_that_is_heard_has_failed_once_it_makes_no_progress_although_it_has_no_long_queue(
    queued_bytes, repeated
):
    a, _ = pair()
    a.link.health.queued_bytes = queued_bytes
    a.send(1, 2)
    await a.at(1.9)
    a.link.unacknowledged = 1
    await a.at(1.9 + PATIENCE_S)
    assert a.repeated == []
    await a.at(1.9 + PATIENCE_S + 1)
    assert a.repeated == repeated


@in_virtual_time
async def test_draining_asks_for_the_acknowledgement_and_ends_with_it():
    a, _ = pair()
    a.send(1)
    a.send(2, link=a.links["c"])
    a.links["c"].unacknowledged = 0
    draining = asyncio.create_task(a.path.drain())
    await a.at(0.1)
    assert (draining.done(), a.link.probes > 0, a.links["c"].probes) == (False, True, 0)
    a.link.unacknowledged = 0
    await a.at(0.12)
    assert draining.done()


# ---------------------------------------------------------------------- receiving


@in_virtual_time
async def test_frames_wait_for_their_causes_in_their_senders_order_and_hold_up_no_other_sender():
    a, b = pair()
    c = Member("c", "b")
    for base in (0, 10):
        a.tell(b, base + 1, after=base + 1)
        a.tell(b, base + 2, after=base + 2)
        c.tell(b, base + 3)
        await b.notify()
        assert b.numbers == [base + 3]
        b.taken = base + 1
        await b.notify()
        assert b.numbers == [base + 3, base + 1]
        b.taken = base + 2
        a.tell(b, base + 4, after=base + 2)
        await b.notify()
        assert b.received == [("c", base + 3), ("a", base + 1), ("a", base + 2), ("a", base + 4)]
        assert b.is_at_rest
        b.received.clear()


@in_virtual_time
async def test_an_open_batch_is_a_cause_at_the_sender_and_is_ended_for_a_waiting_frame_at_the_receiver():
    a, b = pair()
    a.open = 1
    a.tell(b, 1)
    await b.notify()
    assert b.numbers == []
    b.open = 1
    await b.notify()
    assert b.numbers == [1]


@in_virtual_time
async def test_frames_wait_for_the_gaps_of_an_eviction_but_not_for_later_subscriptions():
    a, b = pair()
    b.has_all_topics = False
    a.tell(b, 1)
    await b.notify()
    assert b.numbers == []
    b.has_all_topics = True
    await b.notify()
    b.has_all_topics = False
    a.tell(b, 2)
    assert b.numbers == [1, 2]


@pytest.mark.parametrize(("evicted", "numbers"), [("", [1]), ("a", [])])
@in_virtual_time
async def test_a_forgotten_members_messages_count_as_consumed_unless_the_frame_is_of_an_evicted_member(
    evicted, numbers
):
    a, b = pair()
    b.known.add("forgotten")
    b.evicted = {*evicted}
    a.tell(b, 1, after=1)
    await b.notify()
    assert b.numbers == numbers


@in_virtual_time
async def test_the_fence_judges_each_new_header_before_its_frames_and_a_malformed_one_drops_them():
    a, b = pair()
    for number, a.header in enumerate([b"one", b"one", b"malformed", b"malformed", b"two"]):
        a.tell(b, number)
    b.receive("a", memoryview(b"\xc1"))
    assert (b.numbers, b.judged) == ([0, 1, 4], [b"one", b"malformed", b"malformed", b"two"])


@pytest.mark.parametrize(("senders", "judged"), [("acac", 2), ("acda", 4)])
@in_virtual_time
async def test_the_headers_of_only_so_many_senders_are_kept(senders, judged, limits):
    limits(direct, SESSIONS=2, alone=True)
    _, b = pair()
    for sender in senders:
        Member(sender, "b").tell(b, 1)
    assert len(b.judged) == judged


@in_virtual_time
async def test_a_frame_that_waits_has_its_sender_broadcast_twice_a_second_until_one_is_handed_over():
    a, b = pair()
    a.tell(b, 1, after=1)
    a.tell(b, 2, after=2)
    for time, reports in ((0.4, 0), (0.6, 1), (0.9, 1), (1.1, 2), (1.3, 2), (1.7, 2), (1.9, 3)):
        await b.at(time)
        b.taken = int(time > 1.2)
        await b.notify()
        assert len(b.link.written) == reports
    b.deliver(a)
    assert a.broadcasts == 0, "the host is in the middle of an input"
    await asyncio.sleep(0)
    assert a.broadcasts == 3


@pytest.mark.parametrize("state", [{"full": True}, {"connected": False}], ids=str)
@in_virtual_time
async def test_no_report_is_queued_on_a_link_that_is_full_or_broken(state):
    a, b = pair()
    vars(b.link).update(state)
    a.tell(b, 1, after=1)
    await b.at(2)
    b.taken = 1
    await b.notify()
    assert (b.link.unacknowledged, b.numbers) == (0, [1])


@pytest.mark.parametrize(("is_linked", "is_known"), [(True, False), (False, True), (False, False)])
@in_virtual_time
async def test_a_waiting_frame_is_dropped_only_when_its_sender_is_forgotten_and_has_no_link(is_linked, is_known):
    a, b = pair()
    a.tell(b, 1, after=1)
    if not is_linked:
        del b.links["a"]
    if not is_known:
        b.known.remove("a")
    await b.at(1)
    b.taken = 1
    await b.notify()
    assert (b.numbers, b.is_at_rest) == ([1] if is_linked or is_known else [], True)


@pytest.mark.parametrize(
    ("bounds", "size"), [({"SUBSCRIPTION_MESSAGES": 4}, 0), ({"SUBSCRIPTION_BYTES": 400}, 100)], ids=["number", "bytes"]
)
@in_virtual_time
async def test_the_waiting_frames_are_bounded_and_those_that_are_handed_over_make_room(bounds, size, limits):
    limits(**bounds)
    a, b = pair()
    for after in (1, 2):
        for number in range(6):
            a.tell(b, number, after=after, size=size)
        b.taken = after
        await b.notify()
    assert b.numbers == [0, 1, 2, 3] * 2
