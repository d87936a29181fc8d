"""This checkout beside another, in each mode of durability: CPU for a delivery and a SET, and the delay between sites.

    python -m benchmarks.bench_durability --base ../release/.venv/bin/python

The two take turns in each round, and a ratio is the median of the rounds' ratios. CPU is that of all threads.

* A delivery: four members in one process, each of which broadcasts 64 bytes in bursts, until all is stable.
* A SET: `redis-benchmark` with 20 clients at one of two sites; the CPU of both sites counts.
* The delay: from sending a SET to one site until a GET at the other shows it. Busy means beside `redis-benchmark`.

Without `--base` it measures this checkout alone.
"""

from __future__ import annotations

import argparse
import asyncio
import contextlib
import logging
import os
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import causalcast
from benchmarks.report import Case, write
from harness.ports import free_address, free_port
from harness.processes import SyncChild, running

if TYPE_CHECKING:
    from redis import Redis

MODES: Final = ("none", "interval", "every-message")
"""The first means no journal."""
MEMBERS: Final = 4
MESSAGES: Final = 2_500
"""Of each member in a round."""
REQUESTS: Final = {1: 6_000, 16: 32_000}
"""In a round, by the depth of the pipeline."""
PROBES: Final = 20
IDLE_PAUSE_S, BUSY_PAUSE_S = 0.1, 0.01
POLL_S: Final = 0.0002
START_S: Final = 60.0


async def deliver(mode: Any, folder: Path) -> float:
    """Microseconds of CPU for a remote delivery."""
    where = {f"m{number}": free_address() for number in range(MEMBERS)}

    async def send(group: causalcast.Group) -> None:
        for _ in range(MESSAGES):
            await group.broadcast(bytes(64))

    async def take(group: causalcast.Group) -> None:
        stable = 0
        async for event in group:
            stable += type(event) is causalcast.Stable
            if stable == MEMBERS * MESSAGES:
                return

    async with contextlib.AsyncExitStack() as stack:
        groups = []
        for name, address in where.items():
            peers = {peer: there for peer, there in where.items() if peer != name}
            group = causalcast.open(name, listen=address, peers=peers, journal=folder / name, durability=mode)
            groups.append(await stack.enter_async_context(group))
        while any(group.status().connected < MEMBERS - 1 for group in groups):
            await asyncio.sleep(0.01)
        began = time.process_time()
        await asyncio.gather(*map(send, groups), *map(take, groups))
        used = time.process_time() - began
        await asyncio.gather(*(group.close(0) for group in groups))
    return used / (MEMBERS * (MEMBERS - 1) * MESSAGES) * 1e6


def serve_deliveries() -> None:
    """Answer each mode on standard input with the figure of one round."""
    logging.disable()
    for line in sys.stdin:
        with tempfile.TemporaryDirectory() as folder:
            print(asyncio.run(deliver(line.strip(), Path(folder))), flush=True)


def compare(name: str, sides: Sequence[Callable[[], float]], rounds: int) -> Case:
    """The medians of this checkout and of the base, after a round that warms up."""
    figures: list[list[float]] = [[] for _ in sides]
    for number in range(rounds + 1):
        for side, found in list(zip(sides, figures, strict=True))[:: -1 if number % 2 else 1]:
            found.append(side())
    ours, *base = (found[1:] for found in figures)
    result = {"cpu_us": statistics.median(ours)}
    for theirs in base:
        ratios = [one / other for one, other in zip(ours, theirs, strict=True)]
        result |= {"base_cpu_us": statistics.median(theirs), "ratio": statistics.median(ratios)}
        result |= {"least_ratio": min(ratios), "most_ratio": max(ratios)}
    return Case(name, result)


def deliveries(pythons: Sequence[str], rounds: int) -> Iterator[Case]:
    def ask(worker: SyncChild, mode: str) -> Callable[[], float]:
        def one_round() -> float:
            assert worker.stdin is not None
            assert worker.stdout is not None
            print(mode, file=worker.stdin, flush=True)
            return float(worker.stdout.readline())

        return one_round

    with contextlib.ExitStack() as stack:
        lines = [[python, "-m", "benchmarks.bench_durability", "--worker"] for python in pythons]
        pipe = subprocess.PIPE
        workers = [stack.enter_context(SyncChild(line, stdin=pipe, stdout=pipe, text=True)) for line in lines]
        for mode in MODES:
            yield compare(f"delivery, {mode}", [ask(worker, mode) for worker in workers], rounds)


class Sites:
    """Two sites of the store, run by `python`."""

    def __init__(self, stack: contextlib.ExitStack, python: str, mode: str) -> None:
        folder = stack.enter_context(tempfile.TemporaryDirectory())
        self._ports = [free_port(), free_port()]
        listen = [free_address(), free_address()]
        for name, port, address in zip(("paris", "tokyo"), self._ports, listen, strict=True):
            line = [python, "-m", "causalcast", "store", name, f"--port={port}", f"--listen={address}"]
            line += [f"--join={','.join(listen)}"]
            line += [] if mode == "none" else [f"--journal={name}", f"--durability={mode}"]
            # A variable, since an earlier release lacks the flag. `--journal` overrides it.
            variables = os.environ | {"CAUSALCAST_NO_JOURNAL": "1"}
            stack.enter_context(running(line, cwd=folder, env=variables, stderr=subprocess.DEVNULL))
        self._clients = [_connect(port) for port in self._ports]

    def _load(self, depth: int, count: int) -> list[str]:
        return f"redis-benchmark -q -c 20 -r 10000 -d 100 -t set -p {self._ports[0]} -P {depth} -n {count}".split()

    def _cpu(self) -> float:
        used = [client.info("cpu") for client in self._clients]
        return float(sum(each["used_cpu_sys"] + each["used_cpu_user"] for each in used))

    def cost(self, depth: int) -> Callable[[], float]:
        """What gives the microseconds of CPU for a SET in one round."""

        def one_round() -> float:
            before = self._cpu()
            subprocess.run(self._load(depth, REQUESTS[depth]), check=True, stdout=subprocess.DEVNULL)
            self._delay()
            return (self._cpu() - before) / REQUESTS[depth] * 1e6

        return one_round

    def _delay(self) -> float:
        here, there = self._clients
        value, began = os.urandom(8), time.perf_counter()
        here.set("probe", value)
        while there.get("probe") != value:
            time.sleep(POLL_S)
        return (time.perf_counter() - began) * 1000

    def delay(self, *, busy: bool) -> float:
        """The median in milliseconds."""
        with contextlib.ExitStack() as stack:
            if busy:
                stack.enter_context(running(self._load(1, 10**8), stdout=subprocess.DEVNULL))
            time.sleep(0.5)
            delays = []
            for number in range(PROBES):
                # Uneven pauses, so that the probes do not fall in step with the syncs.
                time.sleep(IDLE_PAUSE_S if not busy else BUSY_PAUSE_S * (1 + number * 0.618 % 3))
                delays.append(self._delay())
            return statistics.median(delays)


def _connect(port: int) -> Any:
    import redis  # noqa: PLC0415 - the workers do without it

    client: Redis = redis.Redis(port=port, host="127.0.0.1")
    deadline = time.monotonic() + START_S
    while True:
        try:
            client.dbsize()
        except redis.ConnectionError:
            if time.monotonic() > deadline:
                raise
            time.sleep(0.1)
        else:
            return client


def sets(pythons: Sequence[str], rounds: int) -> Iterator[Case]:
    for mode in MODES:
        with contextlib.ExitStack() as stack:
            sides = [Sites(stack, python, mode) for python in pythons]
            for state in ("idle", "busy") if mode != "none" else ():
                delays = [side.delay(busy=state == "busy") for side in sides]
                yield Case(f"delay, {mode}, {state}", dict(zip(("ms", "base_ms"), delays, strict=False)))
            for depth in REQUESTS:
                yield compare(f"SET, {mode}, pipeline {depth}", [side.cost(depth) for side in sides], rounds)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--base", type=Path, help="the Python of another checkout, with the extra `store`")
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--worker", action="store_true", help=argparse.SUPPRESS)
    options = parser.parse_args()
    if options.worker:
        serve_deliveries()
        return
    # Not resolved: the Python of a virtual environment is a link.
    pythons = [sys.executable, *([str(options.base.absolute())] if options.base else [])]
    cases = [*deliveries(pythons, options.rounds), *sets(pythons, options.rounds)]
    write("durability", sorted(cases, key=lambda case: case.name.startswith("delay")))


if __name__ == "__main__":
    main()
