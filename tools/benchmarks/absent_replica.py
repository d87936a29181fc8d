"""The memory of replicas while one of three is stopped: `python -m benchmarks.absent_replica`. Linux only.

Three processes fill their values and let them settle. Then one gets SIGSTOP, and another changes every value again and
again. The figure is the growth of the resident set, the runtime's buffers included, for each value.
"""

import asyncio
import multiprocessing
import os
import signal
import time
from collections.abc import Callable
from multiprocessing.connection import Connection
from pathlib import Path
from typing import Any

import typer

from benchmarks.report import Case, write
from causalcast import datatypes

BATCH = 100
KINDS: dict[str, Callable[[datatypes.Replica, str, int], None]] = {
    "counters": lambda replica, name, _: replica.counter(name).increment(),
    "registers": lambda replica, name, number: replica.register(name).set(number),
    "elements": lambda replica, name, _: replica.set("set").add(name),
}


async def resident(replica: datatypes.Replica, token: str, settled: bool) -> int:
    await replica.wait_for(token)
    while settled and replica._document.root.tagged:
        await asyncio.sleep(0.1)
    return int(Path("/proc/self/statm").read_text().split()[1]) * os.sysconf("SC_PAGE_SIZE")


async def change(replica: datatypes.Replica, kind: str, values: int, operations: int, members: int) -> str:
    for first in range(0, operations, BATCH):
        await replica.wait_for_room()
        with replica.batch():
            for number in range(first, first + BATCH):
                KINDS[kind](replica, f"value {number % values}", number)
        if not first % (100 * BATCH):
            await replica.replicated(members)  # a member that lags would count as a second absent one
    return replica.token()


async def serve(name: str, join: list[str], pipe: Connection) -> None:
    async with datatypes.open(name, listen="127.0.0.1:0", join=join, grace_period=None) as replica:
        pipe.send(replica.group.address)
        while True:
            function, arguments = await asyncio.to_thread(pipe.recv)
            pipe.send(await function(replica, *arguments))


def member(name: str, join: list[str], pipe: Connection) -> None:
    asyncio.run(serve(name, join, pipe))


def ask(pipe: Connection, function: Callable[..., Any], *arguments: object) -> Any:
    pipe.send((function, arguments))
    return pipe.recv()


def measure(kind: str, values: int, operations: int) -> Case:
    processes, pipes, addresses = [], [], list[str]()
    try:
        for name in ("paris", "london", "tokyo"):
            ours, theirs = multiprocessing.Pipe()
            processes.append(multiprocessing.Process(target=member, args=(name, addresses[:1], theirs)))
            processes[-1].start()
            theirs.close()
            pipes.append(ours)
            addresses.append(ours.recv())
        token = ask(pipes[0], change, kind, values, values, 3)
        before = [ask(pipe, resident, token, True) for pipe in pipes]
        absent = processes[2].pid
        assert absent is not None
        os.kill(absent, signal.SIGSTOP)
        token = ask(pipes[0], change, kind, values, operations, 2)
        grown = [(ask(pipes[at], resident, token, False) - before[at]) / values for at in (0, 1)]
        print(f"{kind}: {grown[0]:.0f} and {grown[1]:.0f} bytes a value; the stopped member catches up", flush=True)
        os.kill(absent, signal.SIGCONT)
        start = time.monotonic()
        ask(pipes[2], resident, token, False)
        figures = {"writer_bytes_a_value": grown[0], "other_bytes_a_value": grown[1]}
        return Case(f"{values:,} {kind}", {**figures, "catching_up_s": time.monotonic() - start})
    finally:
        for process in processes:
            process.kill()


def main(kinds: str = ",".join(KINDS), values: int = 1_000_000, operations: int = 5_000_000) -> None:
    write("absent_replica", [measure(kind, values, operations) for kind in kinds.split(",")])


if __name__ == "__main__":
    typer.run(main)
