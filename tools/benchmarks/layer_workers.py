"""The CPU time of twelve workers for one message of a channel layer, by where the message goes. `bench_bus` runs it.

Worker 0 sends, 50 messages a second except in the burst. Each worker has one consumer, which is in the group `all` and
in a group of its own. In the last case a further process sends, which has no consumer, as a task has none. On the bus
it waits for a receipt of each message. With channels_redis, the time of Redis counts too.
"""

import asyncio
import multiprocessing
import tempfile
import time
from collections.abc import Callable
from multiprocessing.connection import Connection
from typing import Any, Final, NamedTuple

from harness.ports import HOST, free_range
from harness.store_sites import connect, redis_server

WORKERS: Final = 12
SETTLING_S: Final = 2.0
LOOK_S: Final = 0.3


class Traffic(NamedTuple):
    """What is sent in one case."""

    target: int | str
    """The number of the worker whose channel gets the messages, or the name of a group."""
    messages: int = 150
    pause_s: float = 0.02
    is_from_task: bool = False


CASES: Final = {
    "to a channel of the same worker": Traffic(0),
    "to a group at one worker, in a burst": Traffic("only1", 1500, 0),
    "to a group at all workers": Traffic("all"),
    "to one other worker": Traffic(1),
    "from a task, to a group at one worker": Traffic("only1", is_from_task=True),
}


def _work(make: Callable[[], Any], number: int, pipe: Connection) -> None:
    """Send what the pipe orders, and answer each order with the CPU time and the number of received messages."""
    received = 0

    async def consume(layer: Any, channel: str) -> None:
        nonlocal received
        while True:
            await layer.receive(channel)
            received += 1

    async def main() -> None:
        layer = make()
        async with asyncio.TaskGroup() as tasks:
            if number < WORKERS:
                channel = await layer.new_channel()
                for group in ("all", f"only{number}"):
                    await layer.group_add(group, channel)
                tasks.create_task(consume(layer, channel))
                pipe.send(channel)
            else:
                await layer.group_send("nobody", {"type": "start"})
                pipe.send("")
            while True:
                method, target, messages, pause_s = await asyncio.to_thread(pipe.recv)
                for _ in range(messages):
                    await getattr(layer, method)(target, {"type": "chat.message", "text": "x" * 64})
                    if pause_s:
                        await asyncio.sleep(pause_s)
                pipe.send((time.process_time(), received))

    asyncio.run(main())


def _measure(make: Callable[[], Any], server_cpu: Callable[[], float] = float) -> dict[str, float]:
    def totals() -> tuple[float, int]:
        for pipe in pipes:
            pipe.send(("", "", 0, 0))
        seconds, counts = zip(*(pipe.recv() for pipe in pipes), strict=True)
        return sum(seconds) + server_cpu(), sum(counts)

    context = multiprocessing.get_context("fork")
    pipes: list[Connection] = []
    workers = []
    channels = []
    costs = {}

    def start(count: int) -> None:
        for _ in range(count):
            near, far = context.Pipe()
            workers.append(context.Process(target=_work, args=(make, len(pipes), far), daemon=True))
            workers[-1].start()
            far.close()
            pipes.append(near)
            channels.append(near.recv())
        time.sleep(SETTLING_S)

    try:
        start(WORKERS)
        for name, (target, messages, pause_s, is_from_task) in CASES.items():
            if is_from_task:
                start(1)
            sender = pipes[-1 if is_from_task else 0]
            before, had = totals()
            call = ("send", channels[target]) if isinstance(target, int) else ("group_send", target)
            sender.send((*call, messages, pause_s))
            sender.recv()
            while (now := totals())[1] < had + messages * (WORKERS if target == "all" else 1):
                time.sleep(LOOK_S)
            costs[name] = (now[0] - before) / messages
    finally:
        for worker in workers:
            worker.kill()
            worker.join()
    return costs


def on_a_bus() -> dict[str, float]:
    """Return the CPU seconds for one message of each case on the bus."""
    from causalcast.web.channels import BusChannelLayer  # noqa: PLC0415 - only this table needs Django

    listen = f"{HOST}:{free_range(WORKERS + 1)[0]}"
    with tempfile.TemporaryDirectory() as folder:
        return _measure(lambda: BusChannelLayer(folder, listen=listen))


def on_redis() -> dict[str, float]:
    """Return the same for the pub/sub layer of channels_redis."""
    from channels_redis.pubsub import RedisPubSubChannelLayer  # noqa: PLC0415 - only this table needs it

    def server_cpu() -> float:
        info: Any = connect(port).info("cpu")
        return float(info["used_cpu_sys"] + info["used_cpu_user"])

    with redis_server() as port:
        hosts = [{"host": HOST, "port": port, "socket_timeout": None}]
        return _measure(lambda: RedisPubSubChannelLayer(hosts=hosts), server_cpu)
