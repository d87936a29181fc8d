"""The bench of requests: an echo service on a bus of TCB, and on nats-py with its server.

Each member is a process. The first makes the requests, the second answers them, and the others are idle. NATS gets no
idle clients, since they would cost nothing. The systems take turns in rounds of one second, and each figure is the
median of the rounds. The CPU time is that of all processes of a system, the NATS server included. `SyncBus` has a
thread for each request in flight. It needs Linux.

Run with `python -m benchmarks.bench_requests`.
"""

import argparse
import asyncio
import logging
import os
import subprocess
import sys
import threading
import time
from collections.abc import Awaitable, Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from statistics import median
from typing import Any, Final, NamedTuple

import causalcast
from benchmarks.delivery_peers import nats_server
from benchmarks.report import Case, write
from harness.ports import free_address
from harness.processes import SyncChild, running

PEER: Final = "nats-py"
TOPIC: Final = "echo"
TIMEOUT_S: Final = 60
ROUND_S: Final = 1.0
SETTLING_S: Final = 0.3
"""The pause after a round, so that its acknowledgements count too."""
LOADS: Final = {
    "100 B, sequential": (100, 1),
    "100 B, 64 in flight": (100, 64),
    "10 kB, sequential": (10_000, 1),
    "500 kB, sequential": (500_000, 1),
}
"""The size of a payload, and the number of requests in flight."""


class Round(NamedTuple):
    cpu_us: float
    median_us: float
    p99_us: float
    per_second: float


class System(NamedTuple):
    caller: SyncChild
    pids: list[int]


# ---------------------------------------------------------------------- the members


def _orders() -> Iterator[tuple[bytes, int, float]]:
    """Yield the payload, the number in flight and the end of each round that the parent asks for."""
    print("ready", flush=True)
    for line in sys.stdin:
        size, in_flight = map(int, line.split())
        yield os.urandom(size), in_flight, time.perf_counter() + ROUND_S


def _report(trips: list[float]) -> None:
    trips.sort()
    print(len(trips), trips[len(trips) // 2], trips[len(trips) * 99 // 100], flush=True)


async def _call_in_tasks(request: Callable[[bytes], Awaitable[object]]) -> None:
    async def call(payload: bytes, until: float, trips: list[float]) -> None:
        while (began := time.perf_counter()) < until:
            await request(payload)
            trips.append(time.perf_counter() - began)

    orders = _orders()
    while order := await asyncio.to_thread(next, orders, None):
        payload, in_flight, until = order
        trips: list[float] = []
        await asyncio.gather(*(call(payload, until, trips) for _ in range(in_flight)))
        _report(trips)


async def _run_nats(place: int, url: str) -> None:
    import nats  # noqa: PLC0415 - only this peer needs it

    async def answer(message: Any) -> None:
        await client.publish(message.reply, message.data)

    client = await nats.connect(url)
    if place == 1:
        await client.subscribe(TOPIC, queue="all", cb=answer)
        await client.flush()
    await _call_in_tasks(lambda payload: client.request(TOPIC, payload, timeout=TIMEOUT_S))


async def _run_bus(place: int, bus: causalcast.Bus) -> None:
    async def answer() -> None:
        async with bus.serve(TOPIC) as requests:
            async for request in requests:
                await request.reply(request.payload)

    async with bus, asyncio.TaskGroup() as tasks:
        if place == 1:
            tasks.create_task(answer())
        await _call_in_tasks(lambda payload: bus.request(TOPIC, payload, timeout=TIMEOUT_S))


def _run_sync_bus(place: int, bus: causalcast.SyncBus) -> None:
    def answer() -> None:
        with bus.serve(TOPIC) as requests:
            for request in requests:
                request.reply(request.payload)

    def call(payload: bytes, until: float) -> list[float]:
        trips = []
        while (began := time.perf_counter()) < until:
            bus.request(TOPIC, payload, timeout=TIMEOUT_S)
            trips.append(time.perf_counter() - began)
        return trips

    with bus:
        if place == 1:
            threading.Thread(target=answer, daemon=True).start()
        for payload, in_flight, until in _orders():
            with ThreadPoolExecutor(in_flight) as pool:
                _report([trip for each in pool.map(call, [payload] * in_flight, [until] * in_flight) for trip in each])


def _run_member(system: str, number: str, *addresses: str) -> None:
    logging.disable(logging.CRITICAL)
    place = int(number)
    if system == PEER:
        asyncio.run(_run_nats(place, addresses[0]))
        return
    peers = {f"m{each:02}": address for each, address in enumerate(addresses)}
    bus = causalcast.Bus(f"m{place:02}", listen=addresses[place], peers=peers)
    if system == "Bus":
        asyncio.run(_run_bus(place, bus))
    else:
        _run_sync_bus(place, causalcast.SyncBus(bus))


# ---------------------------------------------------------------------- the parent


def _start(exits: ExitStack, system: str, count: int, addresses: list[str]) -> System:
    line = [sys.executable, "-m", __spec__.name, "--member", system]
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
    members = [exits.enter_context(running([*line, str(place), *addresses], **pipes)) for place in range(count)]
    for member in members:
        exits.callback(member.kill)
        assert member.stdout is not None
        if member.stdout.readline() != "ready\n":
            raise SystemExit(f"a member of {system} has not started")
    return System(members[0], [member.pid for member in members])


def _cpu_s(pids: list[int]) -> float:
    """Return the CPU time of these processes, with that of their ended threads."""
    return sum(time.clock_gettime(~pid << 3 | 2) for pid in pids)  # as `clock_getcpuclockid` names these clocks


def _measure(system: System, size: int, in_flight: int) -> Round:
    assert system.caller.stdout is not None
    before = _cpu_s(system.pids)
    print(size, in_flight, file=system.caller.stdin, flush=True)
    count, middle, slow = map(float, system.caller.stdout.readline().split())
    time.sleep(SETTLING_S)
    return Round((_cpu_s(system.pids) - before) / count * 1e6, middle * 1e6, slow * 1e6, count / ROUND_S)


def _compare(members: int, rounds: int, interfaces: list[str], loads: list[str]) -> Iterator[Case]:
    with ExitStack() as exits:
        server = exits.enter_context(nats_server())
        systems = {PEER: _start(exits, PEER, 2, [server.url])}
        systems[PEER].pids.append(server.pid)
        for name in interfaces:
            systems[name] = _start(exits, name, members, [free_address() for _ in range(members)])
        time.sleep(5)  # the members connect to each other
        for load in loads:
            _, *results = ({n: _measure(each, *LOADS[load]) for n, each in systems.items()} for _ in range(rounds + 1))
            for name in systems:
                figures = {field: median(each[name][n] for each in results) for n, field in enumerate(Round._fields)}
                figures["times_cpu"] = median(each[name].cpu_us / each[PEER].cpu_us for each in results)
                figures["times_round_trip"] = median(each[name].median_us / each[PEER].median_us for each in results)
                yield Case(f"{members} members, {load}: {name}", figures)


def main() -> None:
    """Compare the systems for each number of members."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--members", type=int, nargs="+", default=[2, 32])
    parser.add_argument("--interface", action="append", choices=("Bus", "SyncBus"), help="only these; repeatable")
    parser.add_argument("--load", action="append", choices=LOADS, help="only these; repeatable")
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--member", nargs="+", help=argparse.SUPPRESS)
    options = parser.parse_args()
    if options.member:
        _run_member(*options.member)
        return
    chosen = (options.rounds, options.interface or ["Bus", "SyncBus"], options.load or [*LOADS])
    write("requests", [case for members in options.members for case in _compare(members, *chosen)])


if __name__ == "__main__":
    main()
