"""The CPU time of a bus's delivery, beside the least that Python needs to move the same message.

Three buses run in one process on loopback. One publishes 100 bytes, and the others each have one reader. The *floor*
is bare asyncio with the same header and encoding. It makes one object for each message, and hands that to `async for`,
but has no order, acknowledgement or memory.

A burst has 1,000 messages. A single message has arrived before the next one is sent. The systems take turns, and a
ratio is the median of the rounds' ratios.
"""

import argparse
import asyncio
import time
from collections import deque
from collections.abc import AsyncIterable, Awaitable, Callable, Sequence
from contextlib import AsyncExitStack
from statistics import median
from typing import Any, Final, Self, override

import msgspec

import causalcast
from benchmarks.report import Case, write
from causalcast.protocols.overlay.path import LabelledMessage
from causalcast.runtime.transport.frames import DATA, HEADER
from harness.ports import free_address

FLOOR: Final = "floor"
STACKS: Final = ("tcb-dynamic", "pc", "cptcast", "vcube-ps", "locamu")
READERS: Final = 2
TOPIC: Final = "t"
PAYLOAD: Final = bytes(100)
LOADS: Final = {"bursts": (10, 1_000), "single": (200, 1)}
"""By name, how many bursts a round has, and how many messages each of them."""

_encode: Final = msgspec.msgpack.Encoder().encode
_decode: Final = msgspec.msgpack.Decoder(LabelledMessage).decode


class BareReader(asyncio.Protocol):
    """The floor's subscription."""

    def __init__(self) -> None:
        self._rest = b""
        self._queue: deque[LabelledMessage] = deque()
        self._waiter: asyncio.Future[None] | None = None

    @override
    def data_received(self, data: bytes) -> None:
        data = self._rest + data
        position = 0
        while (start := position + HEADER.size) <= len(data):
            end = start + HEADER.unpack_from(data, position)[0]
            if end > len(data):
                break
            self._queue.append(_decode(data[start:end]))
            position = end
        self._rest = data[position:]
        if self._waiter is not None and not self._waiter.done():
            self._waiter.set_result(None)

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> LabelledMessage:
        while not self._queue:
            self._waiter = asyncio.get_running_loop().create_future()
            await self._waiter
        return self._queue.popleft()


class BareSender:
    """The floor's publisher. It writes once for each turn of the event loop."""

    def __init__(self, links: Sequence[asyncio.Transport]) -> None:
        self._links = links
        self._frames: list[bytes] = []
        self._sent = 0

    async def publish(self, topic: str, payload: bytes) -> None:
        """Send `payload` to all readers."""
        self._sent += 1
        body = _encode(LabelledMessage("m0", self._sent, payload, topic))
        if not self._frames:
            asyncio.get_running_loop().call_soon(self._write)
        self._frames.append(HEADER.pack(len(body), DATA, 0) + body)

    def _write(self) -> None:
        data = b"".join(self._frames)
        self._frames = []
        for link in self._links:
            link.write(data)


class MeasuredBus:
    """A publisher, and the tasks of its readers."""

    def __init__(
        self, publish: Callable[[str, bytes], Awaitable[None]], readers: Sequence[AsyncIterable[object]]
    ) -> None:
        self._publish = publish
        self._due = 0
        self._all_arrived = asyncio.Event()
        self._tasks = [asyncio.create_task(self._read(reader)) for reader in readers]

    async def _read(self, reader: AsyncIterable[object]) -> None:
        async for _ in reader:
            self._due -= 1
            if not self._due:
                self._all_arrived.set()

    async def cpu_us(self, bursts: int, length: int) -> float:
        """Send so many `bursts` of that `length`, and return the CPU time of a delivery in microseconds."""
        began = time.process_time()
        for _ in range(bursts):
            self._due = length * READERS
            self._all_arrived.clear()
            for _ in range(length):
                await self._publish(TOPIC, PAYLOAD)
            await self._all_arrived.wait()
        return (time.process_time() - began) / (bursts * length * READERS) * 1e6


async def start_floor(exits: AsyncExitStack) -> MeasuredBus:
    """Connect a bare sender to its readers."""
    loop = asyncio.get_running_loop()
    readers = [BareReader() for _ in range(READERS)]
    server = await loop.create_server(iter(readers).__next__, "127.0.0.1", 0)
    exits.callback(server.close)
    links = []
    for _ in readers:
        link, _ = await loop.create_connection(asyncio.Protocol, *server.sockets[0].getsockname())
        exits.callback(link.close)
        links.append(link)
    return MeasuredBus(BareSender(links).publish, readers)


async def start_buses(stack: str, exits: AsyncExitStack) -> MeasuredBus:
    """Enter the buses of `stack`, and the subscriptions of all but the first."""
    addresses = {f"m{number}": free_address() for number in range(1 + READERS)}
    way: dict[str, Any] = {"peers": addresses} if stack == "vcube-ps" else {"join": [*addresses.values()]}
    buses = [causalcast.Bus(name, listen=address, stack=stack, **way) for name, address in addresses.items()]
    await asyncio.gather(*map(exits.enter_async_context, buses))
    readers = [await exits.enter_async_context(bus.subscribe(TOPIC)) for bus in buses[1:]]
    return MeasuredBus(buses[0].publish, readers)


async def measure(rounds: int) -> list[Case]:
    """Give each load to all systems in turn, `rounds` times after one round that warms them up."""
    async with AsyncExitStack() as exits:
        systems = {FLOOR: await start_floor(exits)} | {stack: await start_buses(stack, exits) for stack in STACKS}
        cases = []
        for label, load in LOADS.items():
            runs = [{name: await each.cpu_us(*load) for name, each in systems.items()} for _ in range(1 + rounds)][1:]
            for name in systems:
                figures = {
                    "cpu_us": median(run[name] for run in runs),
                    "times_the_floor": median(run[name] / run[FLOOR] for run in runs),
                }
                cases.append(Case(f"{label}: {name}", figures))
        return cases


def main() -> None:
    """Measure and report."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rounds", type=int, default=21)
    write("floor", asyncio.run(measure(parser.parse_args().rounds)))


if __name__ == "__main__":
    main()
