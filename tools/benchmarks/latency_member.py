"""One member of `bench_latency`: `python -m benchmarks.latency_member SYSTEM NUMBER ADDRESSES`.

It prints `ready`, and then reads lines with the name of a load. The first member publishes that load, and prints the
times of a sample of its calls. Each other member prints `ready` again, and then the times at which the same messages
have arrived. All processes of a Linux machine share the monotonic clock.
"""

import asyncio
import logging
import os
import sys
import threading
import time
from collections.abc import Awaitable, Callable
from typing import Any, Final, NamedTuple

import uvloop

from benchmarks.breadth_member import AWAITED, Member
from harness.processes import commands

TOPIC: Final = "all"
SAMPLES: Final = 500
"""A round times at most this many messages, so that reading the clock adds little to the cost of a burst."""
MOST_MESSAGES: Final = {"redis": 1000, "sync_group": 1000, "sync_bus": 15_000}
"""The first two wait for each message. A thread that reads a longer burst than the third could get a gap."""


class Stream(NamedTuple):
    """What the first member publishes in one round."""

    size: int
    messages: int
    pause_s: float = 0.0

    def on(self, system: str) -> Stream:
        """Return the part of this load that `system` gets."""
        return self._replace(messages=min(self.messages, MOST_MESSAGES.get(system, self.messages)))

    @property
    def stride(self) -> int:
        """The distance between two timed messages. It divides `messages`, so the last message is timed."""
        return max(self.messages // SAMPLES, 1)


STREAMS: Final = {
    "100 B": Stream(100, 60_000),
    "1 kB": Stream(1000, 15_000),
    "10 kB": Stream(10_000, 4000),
    "100 kB": Stream(100_000, 400),
    "1 MB": Stream(1_000_000, 40),
    "200 a second": Stream(100, 200, 0.005),
}


class Arrivals:
    """The times at which the last message of each stride has come. Any one thread may call `take`."""

    def __init__(self) -> None:
        self._times: list[float] = []
        self._left = 0
        self._stride = 1
        self._is_complete = threading.Event()

    def expect(self, stream: Stream) -> None:
        """Begin a round."""
        self._times = []
        self._left = stream.messages
        self._stride = stream.stride
        self._is_complete.clear()

    def take(self, _payload: bytes) -> None:
        """Count a message."""
        self._left -= 1
        if not self._left % self._stride:
            self._times.append(time.monotonic())
            if not self._left:
                self._is_complete.set()

    def times(self) -> list[float]:
        """Block until the round is complete, and return its times."""
        self._is_complete.wait()
        return self._times


async def _publish_in_task(publish: Callable[[str, bytes], Awaitable[object]], stream: Stream) -> list[float]:
    payload = os.urandom(stream.size)
    times = []
    for _ in range(stream.messages // stream.stride):
        for _ in range(stream.stride - 1):
            await publish(TOPIC, payload)
        times.append(time.monotonic())
        await publish(TOPIC, payload)
        if stream.pause_s:
            await asyncio.sleep(stream.pause_s)
    return times


def _publish_in_thread(publish: Callable[[str, bytes], object], stream: Stream) -> list[float]:
    payload = os.urandom(stream.size)
    times = []
    for _ in range(stream.messages // stream.stride):
        for _ in range(stream.stride - 1):
            publish(TOPIC, payload)
        times.append(time.monotonic())
        publish(TOPIC, payload)
        if stream.pause_s:
            time.sleep(stream.pause_s)
    return times


async def _serve(system: str, number: int, addresses: list[str]) -> None:
    interface, _, stack = system.partition(":")
    arrivals = Arrivals()
    member = Member(number, addresses, stack or "tcb-dynamic", [TOPIC if number else "none"], arrivals.take)
    publish: Any = await getattr(member, interface)()
    print("ready", flush=True)
    async for words in commands():
        stream = STREAMS[" ".join(words)].on(interface)
        if number:
            arrivals.expect(stream)
            print("ready", flush=True)
            times = await asyncio.to_thread(arrivals.times)
        elif interface in AWAITED:
            times = await _publish_in_task(publish, stream)
        else:
            times = await asyncio.to_thread(_publish_in_thread, publish, stream)
        print(*times, flush=True)


if __name__ == "__main__":
    logging.getLogger("causalcast").setLevel(logging.ERROR)
    uvloop.run(_serve(sys.argv[1], int(sys.argv[2]), sys.argv[3:]))
