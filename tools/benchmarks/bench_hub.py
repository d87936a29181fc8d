"""What a message costs the hub of a tree of `locamu`, with 30 to 500 sites below it, on loopback.

The root, the hub and the sites are three processes, and nobody has a journal. An upward message has two readers: in an
unrouted tree it has the topic `@..`, and in a routed one a topic to which root and hub subscribe. The CPU time is the
hub's, and includes its reports and acknowledgements.

Run with `python -m benchmarks.bench_hub`.
"""

import asyncio
import logging
import multiprocessing
import resource
import time
from collections.abc import Iterator
from contextlib import AsyncExitStack, ExitStack
from multiprocessing.connection import Connection
from typing import Final, NamedTuple

import causalcast
from benchmarks.report import Case, write
from causalcast.support.waiting import block_until


class Load(NamedTuple):
    """Each sender publishes `batch` messages, `rounds` times. The senders of a round are spread over `round_s`."""

    name: str
    rounds: int
    round_s: float
    batch: int = 1
    is_upward: bool = True


QUIET: Final = Load("each sends up every 5 s", 2, 5)
LOADS: Final = {
    30: (QUIET,),
    300: (QUIET,),
    500: (QUIET, Load("each sends 100 up at once", 1, 5, 100), Load("the root sends 100 to all", 1, 0, 100, False)),
}
TOPICS: Final = {"locamu": "@..", "locamu(routed=true)": "readings"}
PAYLOAD: Final = bytes(100)
SETTLE_S: Final = 4
"""The reports about a message have ended after so long."""
PATIENCE_S: Final = 120
PROCESSES: Final = multiprocessing.get_context("fork")


async def _nodes(stack: str, names: list[str], join: list[str], control: Connection) -> None:
    """Run nodes. Each request is a `Load` to send or `None`, and is answered with the deliveries and the CPU time."""
    deliveries = 0

    async def read(group: causalcast.Group) -> None:
        nonlocal deliveries
        async for event in group:
            deliveries += type(event) is causalcast.Delivered

    async with AsyncExitStack() as exits:
        groups = [causalcast.open(name, listen="127.0.0.1:0", join=join, stack=stack) for name in names]
        for group in groups:
            await exits.enter_async_context(group)
            exits.callback(asyncio.create_task(read(group)).cancel)
        if len(groups) == 1:
            await groups[0].topic(TOPICS[stack]).subscribe()
        control.send(groups[0].address)
        while True:
            if (load := await asyncio.to_thread(control.recv)) is not None:
                await _send(groups, load, TOPICS[stack] if load.is_upward else "")
            control.send((deliveries, time.process_time()))


async def _send(groups: list[causalcast.Group], load: Load, topic: str) -> None:
    start = time.monotonic()
    for turn, group in enumerate(groups * load.rounds):
        await asyncio.sleep(start + turn * load.round_s / len(groups) - time.monotonic())
        for _ in range(load.batch):
            await group.broadcast(PAYLOAD, topic)


def _start(exits: ExitStack, stack: str, names: list[str], join: list[str]) -> Connection:
    mine, theirs = PROCESSES.Pipe()
    process = PROCESSES.Process(target=lambda: asyncio.run(_nodes(stack, names, join, theirs)))
    process.start()
    exits.callback(process.join)
    exits.callback(process.kill)
    theirs.close()
    return mine


def _ask(control: Connection, load: Load | None = None) -> tuple[int, float]:
    control.send(load)
    deliveries, cpu_s = control.recv()
    return deliveries, cpu_s


def _cpu_s_of_a_message(load: Load, size: int, senders: Connection, hub: Connection, readers: Connection) -> float:
    expected = _ask(readers)[0] + size * load.rounds * load.batch
    messages_before, cpu_before = _ask(hub)
    _ask(senders, load)
    if not block_until(lambda: _ask(readers)[0] == expected, every_s=0.2, deadline=time.monotonic() + PATIENCE_S):
        raise TimeoutError(f"not all was delivered within {PATIENCE_S} s when {load.name}")
    time.sleep(SETTLE_S)
    messages, cpu_s = _ask(hub)
    return (cpu_s - cpu_before) / (messages - messages_before)


def _measure(stack: str, size: int) -> Iterator[tuple[Load, float]]:
    with ExitStack() as exits:
        root = _start(exits, stack, ["hq"], [])
        hub = _start(exits, stack, ["hq.hub"], [root.recv()])
        sites = _start(exits, stack, [f"hq.hub.s{number}" for number in range(size)], [hub.recv()])
        sites.recv()
        time.sleep(SETTLE_S)
        for load in LOADS[size]:
            senders, readers = (sites, root) if load.is_upward else (root, sites)
            yield load, _cpu_s_of_a_message(load, size, senders, hub, readers)


def main() -> None:
    """Measure and report."""
    logging.disable()  # processes that are killed one by one would report each other
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (max(soft, 8 * max(LOADS)), hard))
    cases = []
    for stack in TOPICS:
        costs = {(size, load): cpu_s for size in LOADS for load, cpu_s in _measure(stack, size)}
        for (size, load), cpu_s in costs.items():
            figures = {"hub_us_a_message": 1e6 * cpu_s, "messages_a_cpu_second": 1 / cpu_s}
            if load == QUIET:
                figures["times_30_sites"] = cpu_s / costs[30, QUIET]
            cases.append(Case(f"{stack}, {size} sites, {load.name}", figures))
    write("hub", cases)


if __name__ == "__main__":
    main()
