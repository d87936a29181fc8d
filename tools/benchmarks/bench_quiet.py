"""What a quiet group costs: 50 processes on loopback, beside nats-py with its server and beside the last release.

Each sender broadcasts one message of 64 bytes a second. The loads are in `LOADS`. CPU time is that of all processes
during a fixed window, so it includes what they spend while idle. Writes are the calls of `send` on sockets.

Run with `python -m benchmarks.bench_quiet`.
"""

import argparse
import asyncio
import gc
import json
import logging
import multiprocessing
import socket
import subprocess
import sys
import time
from collections import Counter
from collections.abc import Awaitable, Callable, Sequence
from contextlib import AsyncExitStack, ExitStack
from multiprocessing.connection import Connection
from typing import Any, Final

import nats

import causalcast
from benchmarks.delivery_peers import PAYLOAD, SUBJECT, nats_server
from benchmarks.report import Case, write
from harness.releases import LAST_RELEASE, environment_of

ALL_AT_ONCE: Final = "all send at the same moment"
ALL_SPREAD: Final = "all send, spread over the second"
ONE: Final = "one sends"
IDLE: Final = "idle"
LOADS: Final = (ALL_AT_ONCE, ALL_SPREAD, ONE, IDLE)
OPTIONS: Final[dict[str, dict[str, Any]]] = {"ack_delay=5": {"ack_delay": 5}, "stable=False": {"stable": False}}
"""The further arguments of `causalcast.open` with which the load `ONE` is repeated."""
BUS: Final = "bus"
"""The load `ONE` is also repeated with a `Bus` for each member."""
SECONDS: Final = 12
SETTLE_S: Final = 6
"""The pause before each load, in which what the last one has left behind ends."""
PROCESSES: Final = multiprocessing.get_context("fork")

_counts: Final[Counter[str]] = Counter()


def _count_writes() -> None:
    send = socket.socket.send

    def counted(self: socket.socket, data: Any) -> int:
        _counts["writes"] += 1
        return send(self, data)

    socket.socket.send = counted  # type: ignore[assignment, method-assign]


async def _connect(
    system: str, index: int, address: str, exits: AsyncExitStack
) -> tuple[str, Callable[[], Awaitable[object]]]:
    """Join the group, or connect to NATS. Returns the address for the next member, and the call that sends."""
    name = f"m{index:03}"
    join = [address] if address else []
    if system == "nats":

        async def count(_: object) -> None:
            _counts["deliveries"] += 1

        client = await nats.connect(address, no_echo=True, connect_timeout=60)
        await client.subscribe(SUBJECT, cb=count)
        await client.flush()
        return address, lambda: client.publish(SUBJECT, PAYLOAD)

    if system == BUS:

        async def read() -> None:
            async for message in messages:
                _counts["deliveries"] += message.tag.origin != name

        bus = await exits.enter_async_context(causalcast.Bus(name, listen="127.0.0.1:0", join=join))
        messages = await exits.enter_async_context(bus.subscribe(SUBJECT))
        exits.callback(asyncio.create_task(read()).cancel)
        return address or bus.address, lambda: bus.publish(SUBJECT, PAYLOAD)

    async def take() -> None:
        async for event in group:
            _counts["deliveries"] += type(event) is causalcast.Delivered
            _counts["stable"] += type(event) is causalcast.Stable

    group = causalcast.open(name, listen="127.0.0.1:0", join=join, **OPTIONS.get(system, {}))
    await exits.enter_async_context(group)
    exits.callback(asyncio.create_task(take()).cancel)
    return address or group.address, lambda: group.broadcast(PAYLOAD)


async def _member(system: str, index: int, size: int, address: str, control: Connection) -> None:
    async with AsyncExitStack() as exits:
        address, send = await _connect(system, index, address, exits)
        control.send(address)
        while True:
            load, start = await asyncio.to_thread(control.recv)
            await asyncio.sleep(start - 0.3 - time.monotonic())
            _counts.clear()
            cpu_before = time.process_time()
            offset = index / size if load == ALL_SPREAD else 0
            sends = load in (ALL_AT_ONCE, ALL_SPREAD) or (load == ONE and index == size // 2)
            for second in range(SECONDS if sends else 0):
                await asyncio.sleep(start + second + offset - time.monotonic())
                await send()
            await asyncio.sleep(start + SECONDS + 0.7 - time.monotonic())
            control.send({**_counts, "cpu_s": time.process_time() - cpu_before})


def _measure(system: str, size: int, loads: list[str]) -> dict[str, dict[str, float]]:
    """Return, for each load, the counts and the CPU time of all processes."""
    causalcast.open("unused", listen="127.0.0.1:0")  # imports the runtime once, for all members
    logging.disable()  # members that are killed one by one would report each other
    _count_writes()
    gc.collect()
    gc.freeze()
    results = {}
    with ExitStack() as exits:
        server = exits.enter_context(nats_server()) if system == "nats" else None
        address = server.url if server else ""
        controls = []
        for index in range(size):
            mine, theirs = PROCESSES.Pipe()
            process = PROCESSES.Process(target=_run_member, args=(system, index, size, address, theirs))
            process.start()
            exits.callback(process.join)
            exits.callback(process.kill)
            theirs.close()
            address = mine.recv()
            controls.append(mine)
        for load in loads:
            time.sleep(SETTLE_S)
            total: Counter[str] = Counter()
            server_before = server.cpu_s() if server else 0.0
            start = time.monotonic() + 1
            for control in controls:
                control.send((load, start))
            for control in controls:
                total.update(control.recv())
            results[load] = {**total, "cpu_s": total["cpu_s"] + (server.cpu_s() - server_before if server else 0.0)}
    return results


def _run_member(system: str, index: int, size: int, address: str, control: Connection) -> None:
    asyncio.run(_member(system, index, size, address, control))


def _measured(system: str, size: int, loads: Sequence[str] = LOADS) -> Any:
    """Run `_measure` in a process of its own, which may import another release."""
    line = [sys.executable, "-m", __spec__.name, f"--members={size}", f"--only={system}", "--loads", *loads]
    environment = environment_of(LAST_RELEASE) if system == "last" else None
    return json.loads(subprocess.run(line, env=environment, stdout=subprocess.PIPE, check=True).stdout)


def main() -> None:
    """Measure and report."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--members", type=int, default=50)
    parser.add_argument(
        "--only", choices=("this", *OPTIONS, BUS, "last", "nats"), help="print the raw counts of one system"
    )
    parser.add_argument("--loads", nargs="+", choices=LOADS, default=LOADS, help="with --only")
    options = parser.parse_args()
    if options.only:
        print(json.dumps(_measure(options.only, options.members, options.loads)))
        return
    ours = _measured("this", options.members)
    last = _measured("last", options.members, [ONE, IDLE])
    theirs = _measured("nats", options.members, [ALL_AT_ONCE, ALL_SPREAD, ONE])
    cases = []
    rows = [(load, load, counts) for load, counts in ours.items()]
    rows += [(f"{ONE}, {option}", ONE, _measured(option, options.members, [ONE])[ONE]) for option in (*OPTIONS, BUS)]
    for name, load, counts in rows:
        figures = {"percent_of_a_core": 100 * counts["cpu_s"] / (SECONDS + 1)}
        if load in last:
            figures["ratio_to_last_release"] = counts["cpu_s"] / last[load]["cpu_s"]
        if deliveries := counts.get("deliveries"):
            assert deliveries == theirs[load]["deliveries"], "the machine is too busy: not all was delivered in time"
            figures["us_per_delivery"] = 1e6 * counts["cpu_s"] / deliveries
            figures["ratio_to_nats"] = counts["cpu_s"] / theirs[load]["cpu_s"]
            figures["writes_per_delivery"] = counts["writes"] / deliveries
        cases.append(Case(name, figures))
    write("quiet", cases)


if __name__ == "__main__":
    main()
