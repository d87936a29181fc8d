"""The bus bench: what a bus adds to a group, how subscribing scales, and the channel layer beside channels_redis.

All figures are CPU time, and each ratio is the median of rounds in which the two sides take turns. The tables:

* `bus_delivery`: two members in one process, on loopback. One publishes a burst of 64 bytes each, and the other has one
  reader. The time is that of both. The `Group` has the same topic, and both its members iterate.
* `bus_subscriptions`: entering and then leaving 10,000 subscriptions, beside 1,000, at one of two members. They are
  either all to one topic, or each to its own.
* `bus_channels`: three worker processes have 1 or 100 consumers each in one group. One worker calls `group_send` again
  and again. The time is that of all workers, and with channels_redis's pub/sub layer also that of Redis.
* `bus_workers`: the same for twelve workers with one consumer each, by where a message goes. See `layer_workers`.

Run with `python -m benchmarks.bench_bus`, or name some of `delivery`, `subscriptions`, `channels` and `workers`.
"""

import argparse
import asyncio
import gc
import logging
import multiprocessing
import secrets
import tempfile
import time
from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack
from functools import partial
from multiprocessing.connection import Connection
from statistics import median
from typing import Any, Final

import causalcast
from benchmarks import layer_workers
from benchmarks.report import Case, write
from harness.ports import HOST, free_address, free_range
from harness.store_sites import connect, redis_server

type Measurement = Callable[[], Awaitable[float]]
"""One round of one side, which returns its CPU seconds."""

STACKS: Final = ("tcb-dynamic", "pc", "cptcast", "vcube-ps", "locamu")
PAYLOAD: Final = bytes(64)
BURST: Final = 10_000
SETTLING_S: Final = 0.3
WORKERS: Final = 3
SENDS: Final = {1: 3000, 100: 300}
"""By the number of consumers in a worker, how many messages are sent."""


def _started() -> float:
    gc.collect()
    return time.process_time()


async def _pair(exits: AsyncExitStack, make: Callable[..., Any], stack: str) -> list[Any]:
    peers = {name: free_address() for name in "ab"}
    members = [make(name, listen=peers[name], peers=peers, stack=stack) for name in peers]
    for member in members:
        exits.push_async_callback(member.close, 0.2)
        await member.__aenter__()
    return members


async def _burst(send: Callable[[], Awaitable[None]], read: Callable[[], Awaitable[None]]) -> float:
    """Return the CPU time until all is read and acknowledged."""
    began = _started()
    await asyncio.gather(send(), read())
    await asyncio.sleep(SETTLING_S)
    return time.process_time() - began


async def _groups(exits: AsyncExitStack, stack: str) -> Measurement:
    writer, reader = await _pair(exits, causalcast.open, stack)
    is_read = asyncio.Event()

    async def iterate(group: causalcast.Group) -> None:
        left = BURST
        async for event in group:
            if isinstance(event, causalcast.Delivered) and not (left := left - 1):
                left = BURST
                is_read.set()

    async def send() -> None:
        for _ in range(BURST):
            await writer.broadcast(PAYLOAD, "t")

    async def read() -> None:
        await is_read.wait()
        is_read.clear()

    for group in (writer, reader):
        await group.topic("t").subscribe()
        exits.callback(asyncio.create_task(iterate(group)).cancel)
    return partial(_burst, send, read)


async def _buses(exits: AsyncExitStack, stack: str) -> Measurement:
    writer, reader = await _pair(exits, causalcast.Bus, stack)
    messages = await exits.enter_async_context(reader.subscribe("t"))

    async def send() -> None:
        for _ in range(BURST):
            await writer.publish("t", PAYLOAD)

    async def read() -> None:
        left = BURST
        async for _ in messages:
            if not (left := left - 1):
                return

    return partial(_burst, send, read)


async def _subscribing(bus: causalcast.Bus, count: int, *, topics: bool) -> float:
    prefix = secrets.token_hex(4)
    began = _started()
    async with AsyncExitStack() as readers:
        for number in range(count):
            await readers.enter_async_context(bus.subscribe(f"{prefix} {number}" if topics else prefix))
    await asyncio.sleep(0)
    return time.process_time() - began


def _worker(backend: str, config: dict[str, Any], consumers: int, pipe: Connection) -> None:
    from django.utils.module_loading import import_string  # noqa: PLC0415 - only this table needs Django

    async def consume(layer: Any, channel: str) -> None:
        for _ in range(SENDS[consumers]):
            await layer.receive(channel)

    async def main() -> None:
        layer = import_string(backend)(**config)
        channels = [await layer.new_channel() for _ in range(consumers)]
        for channel in channels:
            await layer.group_add("room", channel)
        consuming = asyncio.gather(*(consume(layer, channel) for channel in channels))
        gc.collect()
        pipe.send("ready")
        is_sender = await asyncio.to_thread(pipe.recv)
        began = time.process_time()
        for _ in range(SENDS[consumers] if is_sender else 0):
            await layer.group_send("room", {"type": "chat.message", "text": "x" * 64})
        await consuming
        pipe.send(time.process_time() - began)
        await asyncio.to_thread(pipe.recv)
        await layer.flush()

    asyncio.run(main())


def _chat(backend: str, config: dict[str, Any], consumers: int, server_cpu: Callable[[], float] = float) -> float:
    context = multiprocessing.get_context("spawn")
    pipes = [context.Pipe() for _ in range(WORKERS)]
    workers = [context.Process(target=_worker, args=(backend, config, consumers, far), daemon=True) for _, far in pipes]
    for worker, (_, far) in zip(workers, pipes, strict=True):
        worker.start()
        far.close()
    for pipe, _ in pipes:
        pipe.recv()
    before = server_cpu()
    for number, (pipe, _) in reversed([*enumerate(pipes)]):
        pipe.send(number == 0)
    seconds: float = sum(pipe.recv() for pipe, _ in pipes)
    seconds += server_cpu() - before
    for worker, (pipe, _) in zip(workers, pipes, strict=True):
        pipe.send("end")
        worker.join()
    return seconds


def _chat_on_a_bus(consumers: int) -> float:
    with tempfile.TemporaryDirectory() as folder:
        config = {"folder": folder, "listen": f"{HOST}:{free_range(WORKERS)[0]}"}
        return _chat("causalcast.web.channels.BusChannelLayer", config, consumers)


def _chat_on_redis(consumers: int) -> float:
    def server_cpu() -> float:
        info: Any = connect(port).info("cpu")
        return float(info["used_cpu_sys"] + info["used_cpu_user"])

    with redis_server() as port:
        config = {"hosts": [f"redis://{HOST}:{port}"]}
        return _chat("channels_redis.pubsub.RedisPubSubChannelLayer", config, consumers, server_cpu)


async def _compare(ours: Measurement, other: Measurement, rounds: int) -> tuple[float, float, float]:
    """Return the medians of our seconds, of the other's seconds, and of the ratio between them."""
    pairs = [(await ours(), await other()) for _ in range(rounds)]
    return median(one for one, _ in pairs), median(two for _, two in pairs), median(one / two for one, two in pairs)


async def _delivery(stacks: list[str], rounds: int) -> None:
    cases = []
    for stack in stacks:
        async with AsyncExitStack() as exits:
            seconds, _, ratio = await _compare(await _buses(exits, stack), await _groups(exits, stack), rounds)
        cases.append(Case(stack, {"us_per_delivery": seconds / BURST * 1e6, "times_a_group": ratio}))
    write("bus_delivery", cases)


async def _subscriptions(stacks: list[str], rounds: int) -> None:
    cases = []
    for stack in stacks:
        async with AsyncExitStack() as exits:
            _, bus = await _pair(exits, causalcast.Bus, stack)
            for name, topics in (("one topic", False), ("a topic each", True)):
                many, few = (partial(_subscribing, bus, count, topics=topics) for count in (10_000, 1000))
                seconds, _, ratio = await _compare(many, few, rounds)
                cases.append(Case(f"{stack}, {name}", {"us_a_subscription": seconds * 100, "times_a_thousand": ratio}))
    write("bus_subscriptions", cases)


async def _channels(_: list[str], rounds: int) -> None:
    cases = []
    for consumers, sends in SENDS.items():
        ours, other = (partial(asyncio.to_thread, each, consumers) for each in (_chat_on_a_bus, _chat_on_redis))
        seconds, peer_seconds, _ratio = await _compare(ours, other, rounds)
        figures = {"layer_us": seconds / sends * 1e6, "channels_redis_us": peer_seconds / sends * 1e6}
        cases.append(Case(f"{WORKERS * consumers} consumers", figures))
    write("bus_channels", cases)


async def _workers(_: list[str], rounds: int) -> None:
    pairs = [
        (await asyncio.to_thread(layer_workers.on_a_bus), await asyncio.to_thread(layer_workers.on_redis))
        for _ in range(rounds)
    ]
    cases = []
    for name in layer_workers.CASES:
        seconds = median(ours[name] for ours, _ in pairs)
        peer_seconds = median(other[name] for _, other in pairs)
        cases.append(Case(name, {"layer_us": seconds * 1e6, "channels_redis_us": peer_seconds * 1e6}))
    write("bus_workers", cases)


def main() -> None:
    """Run the tables that the command line names, or all."""
    tables = {"delivery": _delivery, "subscriptions": _subscriptions, "channels": _channels, "workers": _workers}
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("tables", nargs="*", metavar="TABLE")
    parser.add_argument("--stack", action="append", choices=STACKS, help="only these; repeatable")
    parser.add_argument("--rounds", type=int, default=5)
    options = parser.parse_args()
    logging.getLogger("causalcast").setLevel(logging.ERROR)
    for name in options.tables or tables:
        asyncio.run(tables[name](options.stack or [*STACKS], options.rounds))


if __name__ == "__main__":
    main()
