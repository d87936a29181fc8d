"""With `redeliver`, exactly the events that are not done come again, in order, whatever the application does."""

import asyncio
import random
import sys
from dataclasses import dataclass

import pytest
from msgspec.structs import replace

from causalcast import Delivered, NoRoomError, Stable
from causalcast.runtime.api.internals import GroupInternals
from causalcast.runtime.envelope import BATCH, batch_body
from causalcast.testing import Cluster
from tests.effort import examples
from tests.runtime.contract.scene import next_message
from tests.runtime.internals import send_envelope


@dataclass
class Undone:
    """What the model knows of an event that is not done."""

    key: object
    is_due: bool = True
    again: bool = False
    is_own: bool = False
    """Whether the present run has sent the message."""
    batch: bytes | None = None
    event: object = None
    """The object that the application got last, and may pass to `done`."""


def key_of(event):
    return event.message.payload if isinstance(event, Delivered) else replace(event, again=False)


class Walk:
    """Takes random steps at the member `a`, beside a bus that publishes, and compares each event with a list."""

    def __init__(self, cluster, *, echo):
        self.cluster = cluster
        self.echo = echo
        self.bus = cluster.bus("b")
        self.group = cluster.group("a", redeliver=True, echo=echo)
        self.undone = []
        self.done = []
        self.unseen = []
        """The payloads of the bus that have not been handed over, batch by batch."""
        self.sent = 0

    def payload(self):
        self.sent += 1
        return b"%d" % self.sent

    def publish(self):
        payloads = [self.payload() for _ in range(self.cluster.random.choice((1, 2, 4)))]
        self.unseen.append(payloads)

        async def publish():
            send_envelope(self.bus, "t", BATCH, len(payloads), batch_body(payloads))
            await asyncio.sleep(0.1)

        self.cluster.run(publish())

    def send(self):
        payload = self.payload()
        self.cluster.run(self.group.broadcast(payload))
        self.undone.append(Undone(payload, is_due=self.echo, is_own=True))

    def take(self):
        expected = next((each for each in self.undone if each.is_due), None)
        if expected is None and not self.unseen:
            self.publish()
        event = self.cluster.run(anext(self.group))
        if expected is None:
            batch = self.unseen.pop(0) if isinstance(event, Delivered) else ()
            news = [Undone(each, batch=batch[0]) for each in batch] or [Undone(key_of(event))]
            self.undone += news
            expected = news[0]
        assert (key_of(event), event.again) == (expected.key, expected.again)
        expected.is_due = False
        expected.event = event
        for each in self.undone:
            if each.is_due and each.batch == expected.batch is not None:
                each.event = None

    def finish(self, count):
        self.done += self.undone[:count]
        del self.undone[:count]

    def finish_all(self):
        self.group.done()
        self.finish(next((index for index, each in enumerate(self.undone) if each.is_due), len(self.undone)))

    def finish_some(self):
        if indices := [index for index, each in enumerate(self.undone[:5]) if each.event is not None]:
            index = self.cluster.random.choice(indices)
            self.group.done(self.undone[index].event)
            self.finish(index + 1)

    def finish_twice(self):
        for each in self.done[-3:]:
            if each.event is not None:
                self.group.done(each.event)

    def rewind(self):
        aiter(self.group)
        for each in self.undone:
            each.again |= not each.is_due or each.batch is not None
            each.is_due = self.echo or not each.is_own

    def restart(self):
        self.cluster.advance(0.1)
        if self.cluster.random.random() < 0.5:
            self.cluster.kill("a")
        self.group = self.cluster.restart("a")
        self.undone = [Undone(each.key, again=True, batch=each.batch) for each in self.undone]
        self.done = []


@pytest.mark.parametrize("seed", range(examples(gate=2, full=30)))
@pytest.mark.parametrize("echo", [False, True])
def test_any_order_of_takes_sends_acknowledgements_and_restarts_follows_the_model(echo, seed):
    with Cluster(seed) as cluster:
        walk = Walk(cluster, echo=echo)
        walk.take()
        walk.rewind()
        walk.take()
        weights = {
            walk.take: 50,
            walk.send: 8,
            walk.finish_all: 6,
            walk.finish_some: 14,
            walk.finish_twice: 8,
            walk.rewind: 8,
            walk.restart: 1.5,
        }
        for step in random.Random(seed).choices([*weights], [*weights.values()], k=400):
            step()


def test_an_acknowledgement_from_an_earlier_iteration_ends_a_batch_that_is_coming_again():
    with Cluster(1) as cluster:
        bus = cluster.bus("b")
        group = cluster.group("a", redeliver=True, stable=False)

        async def main():
            await anext(group)
            group.done()
            for payloads in ([b"1", b"2", b"3"], [b"4"], [b"5"]):
                send_envelope(bus, "t", BATCH, len(payloads), batch_body(payloads))
            events = [await anext(group) for _ in range(4)]
            assert (await next_message(aiter(group))).payload == b"1"
            group.done(events[-1])
            group.done()
            assert (await next_message(group)).payload == b"5"

        cluster.run(main())


def test_an_outdated_position_in_one_batch_acknowledges_nothing_of_the_next():
    with Cluster(1) as cluster:
        bus = cluster.bus("b")
        group = cluster.group("a", redeliver=True, stable=False)
        redelivery = GroupInternals(group).redelivery

        async def main():
            for payloads in ([b"1", b"2"], [b"3", b"4"]):
                send_envelope(bus, "t", BATCH, 2, batch_body(payloads))
            await next_message(group)
            outdated = redelivery.progress
            await next_message(group)
            group.done()
            await next_message(group)
            redelivery.done_through(outdated)
            assert await drain(group) == [b"3", b"4"]

        cluster.run(main())


def test_a_declined_stable_event_leaves_the_done_part_of_a_batch_done():
    with Cluster(1) as cluster:
        bus = cluster.bus("b")
        group = cluster.group("a", redeliver=True, stable=False)

        async def main():
            await drain(group)
            group.done()
            send_envelope(bus, "t", BATCH, 2, batch_body([b"1", b"2"]))
            group.done(await anext(group))
            await anext(group)
            await group.broadcast(b"own")
            with pytest.raises(TimeoutError):
                await asyncio.wait_for(anext(group), 10)
            assert await drain(group) == [b"2"]

        cluster.run(main())


def test_a_member_keeps_no_publication_that_is_done():
    with Cluster(1) as cluster:
        bus = cluster.bus("b")
        group = cluster.group("a", redeliver=True)

        async def main():
            messages = []
            for _ in range(3):
                send_envelope(bus, "t", BATCH, 2, batch_body([b"1", b"2"]))
                messages += [await next_message(group), await next_message(group)]
                group.done()
            # Messages allow no weak references. The copy shows the count of an object that only the list refers to.
            messages.append(replace(messages[0]))
            assert len({*map(sys.getrefcount, messages)}) == 1

        cluster.run(main())


async def drain(group):
    """Return the payloads of the messages that come within a second, and the types of all other events."""
    found = []
    try:
        async with asyncio.timeout(1):
            async for event in group:
                found += [event.message.payload if isinstance(event, Delivered) else type(event)]
    except TimeoutError:
        return found


def test_own_messages_are_done_by_themselves_only_up_to_the_first_event_that_the_application_has_seen():
    with Cluster(1) as cluster:
        other = cluster.group("b", send_only=True)
        group = cluster.group("a", redeliver=True, stable=False)
        cluster.run(drain(group))
        group.done()
        for sender, payload in ((group, b"before"), (other, b"seen"), (group, b"after")):
            cluster.run(sender.broadcast(payload))
            found = cluster.run(drain(group))
            assert found == ([] if payload == b"before" else [b"seen"])
        aiter(group)
        assert group.untaken == 1
        assert cluster.run(drain(cluster.restart("a"))) == [b"seen", b"after"]


@pytest.mark.parametrize("echo", [False, True])
def test_a_member_that_declines_stable_events_never_runs_out_of_room_for_them(limits, echo):
    limits(UNDONE_EVENTS=4)
    with Cluster(1) as cluster:
        group = cluster.group("a", redeliver=True, stable=False, echo=echo)
        for number in range(6):
            cluster.run(group.broadcast(b"%d" % number))
            if echo:
                cluster.run(next_message(group))
                group.done()
            assert cluster.run(drain(group)) == []


def test_a_member_with_too_many_events_that_are_not_done_sends_nothing(limits):
    limits(UNDONE_EVENTS=2)
    with Cluster(1) as cluster:
        group = cluster.group("a", redeliver=True)
        tags = [cluster.run(group.broadcast(b"x")) for _ in range(2)]
        with pytest.raises(NoRoomError):
            cluster.run(group.broadcast(b"x"))
        group.done()
        assert cluster.run(anext(group)) == Stable(tags[0])
        assert cluster.run(group.broadcast(b"x")).counter == 3
