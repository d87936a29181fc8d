"""One member of `bench_breadth`, on any of its systems: `python -m benchmarks.breadth_member SYSTEM NUMBER ADDRESSES`.

It prints `ready`, and then reads lines with a count and the name of a load. For each it publishes its share of the
load, and prints `done` when it has got so many messages of the others in all.
"""

import asyncio
import functools
import json
import logging
import random
import sys
import threading
import time
from collections.abc import Awaitable, Callable, Iterable, Iterator
from itertools import cycle, islice
from typing import Any, Final, NamedTuple

import causalcast
from harness.processes import commands


class Load(NamedTuple):
    """What each of the first `publishers` members publishes in one round."""

    messages: int
    sizes: tuple[int, ...] = (100,)
    topics: int = 1
    publishers: int = 1
    pause_s: float | None = None
    """The pause after each message. With 0, the publisher only yields to its event loop."""

    def share_of(self, number: int, members: int, system: str) -> list[tuple[str, bytes]]:
        """Return the topics and payloads of one member. A payload begins with its sender's number."""
        chance = random.Random(number)
        count = min(self.messages, SLOW_SYSTEMS.get(system, self.messages))
        sizes = chance.choices(self.sizes, k=count if number < self.publishers else 0)
        others = [f"to{each}" for each in range(members) if each != number]
        chance.shuffle(others)
        topics = islice(cycle([f"t{each}" for each in range(self.topics)] or others), len(sizes))
        return [(topic, (b"%02d" % number).ljust(size, b"x")) for topic, size in zip(topics, sizes, strict=True)]


SLOW_SYSTEMS: Final = {"redis": 1000}
"""These wait for a round trip for each message, so their rounds have at most so many."""
AWAITED: Final = ("nats", "nats_core", "bus", "group")
"""The systems whose function that publishes is a coroutine function."""
TOPICS: Final = 1000
LOADS: Final = {
    "100 B": Load(10_000),
    "100 B, all publish": Load(3000, publishers=4),
    "100 B, 1,000 topics": Load(10_000, topics=TOPICS),
    "100 B, a yield after each": Load(5000, pause_s=0),
    "100 B, 200 a second": Load(200, pause_s=0.005),
    "10 B to 20 kB, 30 topics, all publish": Load(1000, (10, 10, 100, 100, 300, 2000, 20_000), 30, 4),
    "10 kB": Load(1000, (10_000,)),
    "500 kB": Load(16, (500_000,)),
}
ONE_READER: Final = "one reader"
"""The name of a further load without topics of its own, in which each message goes to one other member."""
ALL_LOADS: Final = LOADS | {ONE_READER: Load(4, topics=0, publishers=40, pause_s=0.8)}


class Tally:
    """The messages of other members that one member has got. Any one thread may call `take`."""

    def __init__(self, number: int) -> None:
        self._own = b"%02d" % number
        self._got = 0
        self._due = -1
        self._is_complete = threading.Event()

    def take(self, payload: bytes) -> None:
        """Count a message."""
        if not payload.startswith(self._own):
            self._got += 1
            if self._got == self._due:
                self._is_complete.set()

    def wait_for(self, count: int) -> None:
        """Block until so many messages have come in all."""
        self._is_complete.clear()
        self._due = count
        if self._got < count:
            self._is_complete.wait()


def zenoh_settings(number: int, addresses: list[str]) -> dict[str, object]:
    """Return the settings of one peer of Zenoh, which contacts only the given addresses."""
    return {
        "mode": "peer",
        "scouting/multicast/enabled": False,
        "scouting/gossip/enabled": False,
        "listen/endpoints": [f"tcp/{addresses[number]}"],
        "connect/endpoints": [f"tcp/{each}" for each in addresses[:number]],
    }


class Member:
    """Each method that is named after a system opens it, and returns its function that publishes."""

    def __init__(
        self, number: int, addresses: list[str], stack: str, topics: list[str], take: Callable[[bytes], object]
    ) -> None:
        """The member subscribes to `topics`, and calls `take` with each payload."""
        self._take = take
        self._number = number
        self._addresses = addresses
        self._topics = topics
        self._name = f"m{number:02}"
        peers = {f"m{each:02}": address for each, address in enumerate(addresses)}
        self._options: dict[str, Any] = {"listen": addresses[number], "peers": peers, "stack": stack}
        self._tasks: list[asyncio.Task[None]] = []

    def _read_in_thread(self, payloads: Iterable[bytes]) -> None:
        def read() -> None:
            for payload in payloads:
                self._take(payload)

        threading.Thread(target=read, daemon=True).start()

    async def nats(self) -> Callable[[str, bytes], Awaitable[object]]:
        """The server listens at the first address. Callbacks take half the CPU time of nats-py's iterator."""
        import nats  # noqa: PLC0415 - each process loads only its own system

        async def take(message: Any) -> None:
            self._take(message.data)

        client = await nats.connect(f"nats://{self._addresses[0]}")
        for topic in self._topics:
            await client.subscribe(topic, cb=take)
        await client.flush()
        return client.publish

    async def nats_core(self) -> Callable[[str, bytes], Awaitable[object]]:
        """The server listens at the first address. A callback would save nothing, since its message is also queued."""
        from nats.client import connect  # noqa: PLC0415

        async def read(messages: Any) -> None:
            async for message in messages:
                self._take(message.data)

        client: Any = await connect(f"nats://{self._addresses[0]}")
        # Version 0.2 sends its pending messages twice if a write has to wait, so no write may wait.
        client._connection._writer.transport.set_write_buffer_limits(high=2**30)
        for topic in self._topics:
            messages = await client.subscribe(topic, max_pending_messages=None, max_pending_bytes=None)
            self._tasks.append(asyncio.create_task(read(messages)))
        await client.flush()
        publish: Callable[[str, bytes], Awaitable[object]] = client.publish
        return publish

    async def zenoh(self) -> Callable[[str, bytes], object]:
        """A thread reads, since callbacks take more CPU time. Under congestion a publisher blocks, and drops none."""
        import zenoh  # noqa: PLC0415

        def payloads_of(subscriber: Any) -> Iterator[bytes]:
            while True:
                yield subscriber.recv().payload.to_bytes()

        config = zenoh.Config()
        for key, value in zenoh_settings(self._number, self._addresses).items():
            config.insert_json5(key, json.dumps(value))
        session = zenoh.open(config)
        for topic in self._topics:
            self._read_in_thread(payloads_of(session.declare_subscriber(topic)))

        @functools.cache
        def put_to(topic: str) -> Callable[[bytes], object]:
            publisher = session.declare_publisher(topic, congestion_control=zenoh.CongestionControl.BLOCK)
            put: Callable[[bytes], object] = publisher.put
            return put

        return lambda topic, payload: put_to(topic)(payload)

    async def redis(self) -> Callable[[str, bytes], object]:
        """The server listens at the first address."""
        import redis  # noqa: PLC0415

        client = redis.Redis.from_url(f"redis://{self._addresses[0]}", socket_timeout=None)
        reader: Any = client.pubsub()
        reader.subscribe(*self._topics)
        self._read_in_thread(each["data"] for each in reader.listen() if each["type"] == "message")
        return client.publish

    async def pyzmq(self) -> Callable[[str, bytes], object]:
        """Each member has a publishing socket, to which all others connect."""
        import zmq  # noqa: PLC0415

        context = zmq.Context()
        context.setsockopt(zmq.SNDHWM, 0)
        context.setsockopt(zmq.RCVHWM, 0)
        publisher = context.socket(zmq.PUB)
        publisher.bind(f"tcp://{self._addresses[self._number]}")
        reader = context.socket(zmq.SUB)
        for topic in self._topics:
            reader.subscribe(f"{topic} ")
        for address in set(self._addresses) - {self._addresses[self._number]}:
            reader.connect(f"tcp://{address}")
        self._read_in_thread(each.partition(b" ")[2] for each in iter(reader.recv, None))
        return lambda topic, payload: publisher.send(b"%s %s" % (topic.encode(), payload))

    async def bus(self) -> Callable[[str, bytes], Awaitable[object]]:
        """One subscription has all topics."""

        async def read() -> None:
            async for message in messages:
                self._take(message.payload)

        bus = await causalcast.Bus(self._name, **self._options).__aenter__()
        messages = await bus.subscribe(*self._topics).__aenter__()
        self._tasks.append(asyncio.create_task(read()))
        return bus.publish

    async def sync_bus(self) -> Callable[[str, bytes], object]:
        """One subscription has all topics."""
        bus = causalcast.SyncBus(causalcast.Bus(self._name, **self._options)).start()
        self._read_in_thread(each.payload for each in bus.subscribe(*self._topics).__enter__())
        return bus.publish

    async def group(self) -> Callable[[str, bytes], Awaitable[object]]:
        """It has no `Stable` events, which the peers lack too."""

        async def read() -> None:
            async for event in group:
                if isinstance(event, causalcast.Delivered):
                    self._take(event.message.payload)

        group = await causalcast.open(self._name, stable=False, **self._options).__aenter__()
        self._tasks.append(asyncio.create_task(read()))
        return lambda topic, payload: group.broadcast(payload, topic)

    async def sync_group(self) -> Callable[[str, bytes], object]:
        """It has no `Stable` events either."""
        group = causalcast.SyncGroup(causalcast.open(self._name, stable=False, **self._options)).start()
        self._read_in_thread(each.message.payload for each in group if isinstance(each, causalcast.Delivered))
        return lambda topic, payload: group.broadcast(payload, topic)


def _publish_in_thread(publish: Any, share: list[tuple[str, bytes]], pause_s: float | None) -> None:
    for topic, payload in share:
        publish(topic, payload)
        if pause_s:
            time.sleep(pause_s)


async def _serve(system: str, number: int, addresses: list[str]) -> None:
    interface, _, stack = system.partition(":")
    tally = Tally(number)
    topics = [f"to{number}"] if len(addresses) > 4 else [f"t{each}" for each in range(TOPICS)]
    member = Member(number, addresses, stack or "tcb-dynamic", topics, tally.take)
    publish = await getattr(member, interface)()
    shares = {name: load.share_of(number, len(addresses), system) for name, load in ALL_LOADS.items()}
    print("ready", flush=True)
    async for due, *words in commands():
        name = " ".join(words)
        pause_s = ALL_LOADS[name].pause_s
        await asyncio.sleep((pause_s or 0) * number / len(addresses))  # the publishers take turns
        if interface in AWAITED:
            for topic, payload in shares[name]:
                await publish(topic, payload)
                if pause_s is not None:
                    await asyncio.sleep(pause_s)
        else:
            await asyncio.to_thread(_publish_in_thread, publish, shares[name], pause_s)
        await asyncio.to_thread(tally.wait_for, int(due))
        print("done", flush=True)


if __name__ == "__main__":
    logging.getLogger("causalcast").setLevel(logging.ERROR)
    asyncio.run(_serve(sys.argv[1], int(sys.argv[2]), sys.argv[3:]))
