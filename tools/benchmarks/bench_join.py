"""A large state reaches a joiner: how long it takes, and how long the other members' event loops pause meanwhile.

    python -m benchmarks.bench_join [--megabytes 1024] [--row-bytes 1024] [--journals FOLDER]

Three processes on loopback: the contact and another member overwrite about 1,000 rows a second each while the third
joins. A pause is the time between two wake-ups of a task that sleeps for a millisecond, by the clock and in CPU time of
the loop's thread; on a machine with other work only the latter says something about causalcast.
"""

import argparse
import asyncio
import multiprocessing
import random
import tempfile
import time
import zlib
from multiprocessing.connection import Connection
from pathlib import Path

import causalcast
from benchmarks.report import Case, write


async def member(name: str, contact: str, rows: int, size: int, folder: str | None, parent: Connection) -> None:
    def apply(message: causalcast.Message) -> None:
        group.state[message.payload[:12].decode()] = message.payload

    async def told() -> None:
        await asyncio.to_thread(parent.recv)

    journal = None if folder is None else Path(folder, name)
    began = time.monotonic()
    async with causalcast.open(name, listen="127.0.0.1:0", join=contact or (), journal=journal, apply=apply) as group:
        for number in range(0 if contact else rows):
            group.state[f"{number:012}"] = random.randbytes(size)
            if number % 1_000 == 0:
                await group.replicated(group.send(b"-" * 12), 1)
        parent.send((group.address, time.monotonic() - began))
        if name != "joiner":
            await told()
            stop, pause, work = asyncio.create_task(told()), 0.0, 0.0
            while not stop.done():
                clock, cpu = time.monotonic(), time.thread_time()
                # Each writes rows of its own, so that all end with the same state.
                await group.broadcast(b"%012d" % random.randrange(bool(contact), rows, 2) + random.randbytes(88))
                await asyncio.sleep(0.001)
                pause, work = max(pause, time.monotonic() - clock), max(work, time.thread_time() - cpu)
            await group.replicated(group.send(b"-" * 12), 3)
            parent.send((pause, work))
        await told()
        parent.send(sum(zlib.crc32(value, zlib.crc32(key.encode())) for key, value in group.state.items()))


def run(name: str, contact: str, rows: int, size: int, folder: str | None, parent: Connection) -> None:
    asyncio.run(member(name, contact, rows, size, folder, parent))


def measure(megabytes: int, row_bytes: int, journals: str | None) -> Case:
    """One run; ends the program if the states differ."""
    rows = megabytes * 2**20 // row_bytes
    pipes: dict[str, Connection] = {}

    def tell(*names: str) -> None:
        for name in names:
            pipes[name].send(None)

    with tempfile.TemporaryDirectory(dir=journals) as folder:

        def start(name: str, contact: str = "") -> tuple[str, float]:
            pipes[name], child = multiprocessing.Pipe()
            arguments = (name, contact, rows, row_bytes, journals and folder, child)
            multiprocessing.Process(target=run, args=arguments, daemon=True).start()
            child.close()
            address, seconds = pipes[name].recv()
            return address, seconds

        address, _ = start("contact")
        start("other", address)
        tell("contact", "other")
        figures = {"joining_s": start("joiner", address)[1]}
        tell("contact", "other")
        for name in ("contact", "other"):
            pause, work = pipes[name].recv()
            figures |= {f"{name}_pause_ms": pause * 1e3, f"{name}_pause_cpu_ms": work * 1e3}
        tell(*pipes)
        same = len({pipe.recv() for pipe in pipes.values()}) == 1
        for process in multiprocessing.active_children():
            process.join()
    if not same:
        raise SystemExit("the three states differ")
    return Case(f"{megabytes:,} MiB in {rows:,} rows{', journals' if journals else ''}", figures)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--megabytes", type=int, default=1_024)
    parser.add_argument("--row-bytes", type=int, default=1_024)
    parser.add_argument("--journals", help="a folder, for a second run in which the members have journals")
    given = parser.parse_args()
    folders = (None, given.journals) if given.journals else (None,)
    write("join", [measure(given.megabytes, given.row_bytes, folder) for folder in folders])


if __name__ == "__main__":
    main()
