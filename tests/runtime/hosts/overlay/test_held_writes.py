"""The announcements and acknowledgements of `cptcast` share writes in a quiet group, and delay no payload."""

import asyncio
from statistics import median
from typing import NamedTuple
from unittest.mock import Mock

from causalcast.runtime.hosts.overlay.held_writes import HeldWrites
from causalcast.runtime.limits import HELD_FRAMES, HOLD_S
from tests import clock
from tests.runtime.hosts.overlay.fleet import play

MEMBERS = 12


class Traffic(NamedTuple):
    writes: int
    latencies: list[float]


def traffic(messages, pause_s):
    """What a settled group writes for so many messages, which its members send in turn."""

    async def story(fleet):
        loop = asyncio.get_running_loop()
        peers = await fleet.begin(*(f"m{number}" for number in range(1, MEMBERS)))
        await asyncio.sleep(150)  # until the views have settled
        for peer in peers[:6]:
            peer.send(b"shapes the tree")
            await asyncio.sleep(1)
        writes = []
        latencies = []
        fleet.network.observer = lambda _, __, data: writes.append(len(data))

        class Timed(list):
            def append(self, message):
                latencies.append(loop.time() - float(message.payload))

        for peer in peers:
            peer.messages = Timed()
        for number in range(messages):
            peers[number % MEMBERS].send(f"{loop.time():100}".encode())
            await asyncio.sleep(pause_s)
        await asyncio.sleep(2)
        assert len(latencies) == messages * (MEMBERS - 1)
        return Traffic(len(writes), latencies)

    return play(story, "cptcast")


def test_a_quiet_group_writes_less_and_delivers_as_soon(limits):
    held = traffic(40, 0.05)
    limits(HELD_FRAMES=0)
    prompt = traffic(40, 0.05)
    assert held.writes < 0.8 * prompt.writes
    assert median(held.latencies) < HOLD_S / 4


def test_a_busy_member_writes_what_it_holds_at_once_and_holds_again_in_the_next_period():
    async def story():
        flushes = []
        writes = HeldWrites(lambda: flushes.append(True))
        first, second = (Mock(connected=True, unsent=0) for _ in range(2))
        first.is_held = writes.hold(first, HELD_FRAMES)
        assert (first.is_held, len(flushes)) == (True, 0)
        assert not writes.hold(second, 1)
        assert (first.is_held, len(flushes)) == (False, 1)
        await asyncio.sleep(1.5 * HOLD_S)
        second.is_held = writes.hold(second, 1)
        assert second.is_held
        await asyncio.sleep(1.5 * HOLD_S)
        assert (second.is_held, len(flushes)) == (False, 2)

    clock.run(story())
