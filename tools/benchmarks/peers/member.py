"""Members of causalcast, and of its peers in Python. The name of the system precedes the other arguments."""

import asyncio
import contextlib
import gc
import logging
import struct
import sys
import time
from collections.abc import Awaitable, Callable
from typing import Any, Final

import causalcast
from benchmarks.peers import ONE_READER, reader_of

type Send = Callable[[bytes], Awaitable[object]]

PAYLOAD: Final = struct.Struct("!QQ84x")
TOPIC: Final = "t"


class Members:
    """The members of one process. On a system with topics, the last member of the group is a hub without interests."""

    def __init__(self, system: str, senders: int, addresses: list[str]) -> None:
        self._system = system.removesuffix(ONE_READER)
        self._has_one_reader = system.endswith(ONE_READER)
        self._senders = senders
        self._addresses = addresses
        self._topic = TOPIC if system.startswith(("vcube-ps", "locamu")) else ""
        self._loop = asyncio.get_running_loop()
        self._send: dict[int, Send] = {}
        self._groups: dict[int, causalcast.Group] = {}
        self._buses: dict[int, causalcast.Bus] = {}
        self._readers: list[asyncio.Task[None]] = []
        self._connecting: list[Awaitable[object]] = []
        """What `get_ready` must wait for."""
        self._deliveries: list[tuple[int, bytes, int]] = []
        self._expected = 0
        self._complete = asyncio.Event()

    async def start(self, place: int) -> None:
        """Start one member. All that follow it in the group have started."""
        peers = {"nats": self._open_nats, "mosquitto": self._open_mosquitto, "pyzmq": self._open_pyzmq}
        own = self._open_bus if self._has_one_reader or self._system.endswith(", bus") else self._open_group
        self._send[place] = await peers.get(self._system, own)(place)

    def _topic_read_by(self, place: int) -> str:
        return f"{TOPIC}{place}" if self._has_one_reader else TOPIC

    def _topic_of(self, payload: bytes) -> str:
        _, number = PAYLOAD.unpack(payload)
        return self._topic_read_by(reader_of(number, self._senders))

    def _arrived(self, place: int, payload: bytes) -> None:
        self._deliveries.append((place, payload, time.time_ns()))
        if len(self._deliveries) == self._expected:
            self._loop.call_soon_threadsafe(self._complete.set)  # paho has a thread of its own

    async def _open_nats(self, place: int) -> Send:
        import nats  # noqa: PLC0415 - only this peer needs it

        async def take(message: Any) -> None:
            self._arrived(place, message.data)

        client = await nats.connect(f"nats://{self._addresses[-1]}", connect_timeout=60, no_echo=True)
        if place >= self._senders or self._senders > 1:
            await client.subscribe(self._topic_read_by(place), cb=take)
        await client.flush()
        if self._has_one_reader:
            return lambda payload: client.publish(self._topic_of(payload), payload)
        return lambda payload: client.publish(TOPIC, payload)

    async def _open_mosquitto(self, place: int) -> Send:
        from paho.mqtt.client import Client  # noqa: PLC0415 - only this peer needs it
        from paho.mqtt.enums import CallbackAPIVersion  # noqa: PLC0415 - only this peer needs it

        async def send(payload: bytes) -> None:
            client.publish(TOPIC, payload)

        def on_subscribe(*_: object) -> None:
            self._loop.call_soon_threadsafe(subscribed.set)

        subscribed = asyncio.Event()
        client = Client(CallbackAPIVersion.VERSION2)
        client.on_message = lambda _, __, message: self._arrived(place, bytes(message.payload))
        client.on_subscribe = on_subscribe
        host, _, port = self._addresses[-1].partition(":")
        client.connect(host, int(port))
        client.loop_start()
        if place >= self._senders:
            client.subscribe(TOPIC)
            await subscribed.wait()
        return send

    async def _open_pyzmq(self, place: int) -> Send:
        """Each member publishes on a socket of its own, and subscribes to all others."""
        import zmq.asyncio  # noqa: PLC0415 - only this peer needs it

        async def send(payload: bytes) -> None:
            publisher.send(payload)

        async def read() -> None:
            while True:
                self._arrived(place, await subscriber.recv())
                # The plain socket spares a future for each message that is there already.
                with contextlib.suppress(zmq.Again):
                    while True:
                        self._arrived(place, plain_subscriber.recv(zmq.DONTWAIT))

        async def count_subscribers() -> None:
            for _ in others:
                await asyncio.to_thread(publisher.recv)

        others = [address for each, address in enumerate(self._addresses) if each != place]
        context: Any = zmq.Context.instance()
        context.setsockopt(zmq.SNDHWM, 0)  # by default it drops what exceeds 1,000 queued messages
        context.setsockopt(zmq.RCVHWM, 0)
        publisher = context.socket(zmq.XPUB)
        publisher.setsockopt(zmq.XPUB_VERBOSE, 1)
        publisher.bind(f"tcp://{self._addresses[place]}")
        plain_subscriber = context.socket(zmq.SUB)
        plain_subscriber.subscribe(b"")
        for address in others:
            plain_subscriber.connect(f"tcp://{address}")
        subscriber = zmq.asyncio.Socket.from_socket(plain_subscriber)
        self._readers.append(asyncio.create_task(read()))
        self._connecting.append(count_subscribers())
        return send

    async def _open_bus(self, place: int) -> Send:
        peers = {f"m{each:02}": address for each, address in enumerate(self._addresses)}
        stack = self._system.removesuffix(", bus")
        bus = causalcast.Bus(f"m{place:02}", listen=self._addresses[place], peers=peers, stack=stack)
        self._buses[place] = bus
        self._connecting.append(asyncio.create_task(bus.__aenter__()))
        if self._has_one_reader:
            return lambda payload: bus.publish(self._topic_of(payload), payload)
        return lambda payload: bus.publish(TOPIC, payload)

    async def _read_bus(self, place: int, messages: causalcast.Subscription) -> None:
        name = self._buses[place].name
        async for message in messages:
            if message.tag.origin != name:  # no other system gives a sender its own messages
                self._arrived(place, message.payload)

    async def _open_group(self, place: int) -> Send:
        addresses = self._addresses
        names = [f"m{each:02}" for each in range(len(addresses))]
        if self._system.startswith("locamu"):
            names = [*(f"hub.{name}" for name in names[:-1]), "hub"]
        way: dict[str, Any] = {"join": addresses[-1:] if place < len(addresses) - 1 else []}
        if self._system == "vcube-ps":
            way = {"peers": {name: at for name, at in zip(names, addresses, strict=True) if name != names[place]}}
        stack, _, option = self._system.partition(", ")
        if option == "journal":
            way["journal"] = f"{names[place]}.journal"
        elif option == "stable=False":
            way["stable"] = False
        group = causalcast.open(names[place], listen=addresses[place], stack=stack, compression="never", **way)
        self._groups[place] = await group.__aenter__()
        self._readers.append(asyncio.create_task(self._read(place, group)))
        return lambda payload: group.broadcast(payload, self._topic)

    async def _read(self, place: int, group: causalcast.Group) -> None:
        async for event in group:
            if type(event) is causalcast.Delivered:
                self._arrived(place, event.message.payload)
            elif type(event) is causalcast.Subscribed:
                self._complete.set()

    async def get_ready(self) -> None:
        """Wait until the members can get every message."""
        await asyncio.gather(*self._connecting)
        for place, bus in self._buses.items():
            messages = await bus.subscribe(self._topic_read_by(place)).__aenter__()
            self._readers.append(asyncio.create_task(self._read_bus(place, messages)))
        for place, group in self._groups.items():
            is_mesh = self._system.startswith(("vcube-ps", "tcb-dynamic"))
            while is_mesh and len(group.connected()) < len(self._addresses) - 1:
                await asyncio.sleep(0.1)
            # A publisher of VCube-PS needs a subscription, which is not to be part of the measurement.
            is_interested = place >= self._senders or self._system == "vcube-ps"
            if self._topic and is_interested and place < len(self._addresses) - 1:
                self._complete.clear()
                group.subscribe(self._topic)
                await self._complete.wait()

    async def run(self, line: str) -> None:
        """Send this process's share of a load, and wait for its deliveries."""
        first, burst, rounds, pause, start, self._expected = map(int, line.split())
        self._complete.clear()
        for turn in range(rounds):
            numbers = range(first + turn * burst, first + (turn + 1) * burst)
            if own := [number for number in numbers if number % self._senders in self._send]:
                await asyncio.sleep((start + turn * pause - time.time_ns()) / 1e9)
            for number in own:
                await self._send[number % self._senders](PAYLOAD.pack(time.time_ns(), number))
        if len(self._deliveries) < self._expected:
            await self._complete.wait()

    def report(self) -> str:
        """Return the deliveries as a line, and forget them."""
        words = []
        for place, payload, arrived in self._deliveries:
            sent, number = PAYLOAD.unpack(payload)
            words.append(f"{place} {number} {arrived - sent}")
        self._deliveries.clear()
        return " ".join(words)


async def main(system: str, first: str, last: str, senders: str, *addresses: str) -> None:
    """Answer the lines of the input until it ends."""
    members = Members(system, int(senders), list(addresses))
    for place in range(int(last), int(first) - 1, -1):
        await members.start(place)
    print("started", flush=True)
    await asyncio.to_thread(sys.stdin.readline)
    await members.get_ready()
    # Otherwise one of the loads would pay for a collection of all that was imported.
    gc.collect()
    gc.freeze()
    print("ready", flush=True)
    while line := await asyncio.to_thread(sys.stdin.readline):
        await members.run(line)
        print("done", flush=True)
        await asyncio.to_thread(sys.stdin.readline)
        print(members.report(), flush=True)


if __name__ == "__main__":
    logging.getLogger("causalcast").setLevel(logging.ERROR)
    asyncio.run(main(*sys.argv[1:]))
