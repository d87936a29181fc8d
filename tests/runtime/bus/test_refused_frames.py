"""A member may be evicted before its bus knows. A frame that it refuses waits for the next member, and is sent once."""

import asyncio
from types import SimpleNamespace

import pytest

from causalcast import EvictedError, GroupClosedError, protocols
from causalcast.runtime.bus.life_cycle import Change, LifeCycle
from causalcast.runtime.bus.services import frames
from causalcast.runtime.bus.services.carrier import Carrier
from causalcast.runtime.bus.topics import TopicTable
from tests.runtime.bus.scripted import in_virtual_time

FRAME = frames.Frame(frames.REPLY, payload=b"12")


class Member:
    """The traffic of a member without direct links."""

    host = None
    group = SimpleNamespace(identity="a")
    payload_limit = 1000

    def __init__(self):
        self.member = self
        self.refusal = None
        self.is_full = False
        self.has_changed = asyncio.Event()
        self.attempts = 0
        self.unwritten = []
        self.writes = []

    def must_wait_to_send(self):
        return self.is_full

    async def wait_to_send(self, _):
        if self.is_full:
            await self.has_changed.wait()
            self._check()

    def send(self, payload, _):
        self._check()
        self.unwritten.append(frames.decode(payload))

    def write_now(self):
        self.writes.append(self.unwritten)
        self.unwritten = []

    def _check(self):
        self.attempts += 1
        assert self.attempts < 10, "the sender spins"
        if self.refusal is not None:
            raise self.refusal("this member is out of its group")


class Sender:
    """The carrier of a bus that has joined its group."""

    def __init__(self):
        self.life = LifeCycle()
        self.lifts = []
        table = TopicTable(protocols.stack("pc"), print)
        closing = SimpleNamespace(disregard_next_envelope=lambda: None)
        self.carrier = Carrier(table, self.life, closing, lambda: self.lifts.append(self.life.stage))
        self.first = self.join()

    def join(self):
        self.carrier.attach(member := Member(), None)
        self.life.advance(Change.JOIN)
        return member

    async def begin_to_send(self):
        sending = asyncio.create_task(self.carrier.send("b", "topic", FRAME))
        await asyncio.sleep(1)
        return sending


@pytest.mark.parametrize("refusal", [EvictedError, GroupClosedError])
@pytest.mark.parametrize("moment", ["at once", "in the wait for room", "after the next member has joined"])
@in_virtual_time
async def test_a_refused_frame_is_sent_by_the_next_member(refusal, moment):
    bus = Sender()
    bus.first.refusal = refusal
    bus.first.is_full = moment != "at once"
    sending = await bus.begin_to_send()
    if moment == "in the wait for room":
        bus.first.has_changed.set()
        await asyncio.sleep(1)
    assert not sending.done()
    second = bus.join()
    bus.first.has_changed.set()
    await asyncio.sleep(1)
    assert (sending.done(), second.writes, bus.life.is_joined) == (True, [[FRAME]], True)


@in_virtual_time
async def test_a_bus_announces_nothing_until_its_next_member_has_announced_the_losses():
    bus = Sender()
    bus.life.advance(Change.EVICTION)
    bus.carrier.attach(second := Member(), None)
    bus.carrier.announce("topic", FRAME)
    bus.carrier.broadcast_context()
    assert (second.attempts, bus.lifts) == (0, [])


@in_virtual_time
async def test_the_frames_of_one_iteration_are_taken_without_a_wait_and_written_together():
    bus = Sender()
    for count in (2, 1):
        for _ in range(count):
            assert bus.carrier.try_send("b", "topic", FRAME)
        await asyncio.sleep(0)
    assert bus.first.writes == [[FRAME] * 2, [FRAME]]
