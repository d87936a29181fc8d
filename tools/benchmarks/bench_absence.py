"""One of three members is stopped (SIGSTOP) while the other two broadcast; then it goes on and catches up.

Each member is a process on loopback. Printed: the longest that a broadcast waited for the stopped member, the peak
resident memory of any member, and the time until the stopped one has taken every message, in order. The run ends when
all three have seen every message become stable. `--messages 5000000` is the size that the manual quotes.
"""

import argparse
import asyncio
import multiprocessing
import os
import resource
import signal
import sys
import tempfile
import time
from collections import Counter
from multiprocessing.connection import Connection

import causalcast
from benchmarks.report import Case, write
from causalcast import Delivered, Stable

PAYLOAD = bytes(100)
NAMES = ("first", "second", "stopped")


async def send(group: causalcast.Group, messages: int) -> float:
    """Broadcast; returns the longest wait for the stopped member, in seconds."""
    longest = 0.0
    for _ in range(messages):
        began = time.monotonic() if not group.has_room and NAMES[-1] in group.status().obstacle else None
        await group.broadcast(PAYLOAD)
        if began is not None:
            longest = max(longest, time.monotonic() - began)
    return longest


async def take(group: causalcast.Group, deliveries: int, messages: int, delivered: asyncio.Event) -> None:
    """Take events until all `messages` are stable; each origin's must come in order."""
    last: Counter[str] = Counter()
    async for event in group:
        if type(event) is Delivered:
            tag = event.message.tag
            last[tag.origin] += 1
            assert tag.counter == last[tag.origin]
            deliveries -= 1
            if not deliveries:
                delivered.set()
        elif type(event) is Stable:
            messages -= 1
            if not messages:
                return


async def run(name: str, contacts: list[str], each: int, journal: str | None, control: Connection) -> None:
    async with causalcast.open(name, listen="127.0.0.1:0", join=contacts, journal=journal, grace_period=None) as group:
        own = 0 if name == NAMES[-1] else each
        delivered = asyncio.Event()
        taking = asyncio.create_task(take(group, 2 * each - own, 2 * each, delivered))
        control.send(group.address)
        await asyncio.to_thread(control.recv)
        waited = await send(group, own)
        await delivered.wait()
        control.send((waited, time.process_time()))
        await taking
        control.send(
            resource.getrusage(resource.RUSAGE_SELF).ru_maxrss / (2**20 if sys.platform == "darwin" else 2**10)
        )
        await asyncio.to_thread(control.recv)


def member(name: str, contacts: list[str], each: int, journal: str | None, control: Connection) -> None:
    asyncio.run(run(name, contacts, each, journal, control))


def measure(messages: int, folder: str | None) -> Case:
    """One run; with journals if there is a `folder`."""
    spawn = multiprocessing.get_context("spawn")
    controls, processes = [], []
    contacts: list[str] = []
    try:
        for name in NAMES:
            mine, theirs = spawn.Pipe()
            journal = folder and f"{folder}/{name}"
            processes.append(spawn.Process(target=member, args=(name, contacts[:1], messages // 2, journal, theirs)))
            processes[-1].start()
            theirs.close()
            controls.append(mine)
            contacts.append(mine.recv())
        stopped = processes[-1].pid
        assert stopped is not None
        os.kill(stopped, signal.SIGSTOP)
        began = time.monotonic()
        for control in controls:
            control.send("go")
        waited = max(control.recv()[0] for control in controls[:-1])
        returned = time.monotonic()
        os.kill(stopped, signal.SIGCONT)
        _, cpu = controls[-1].recv()
        figures = {
            "sending_s": returned - began,
            "longest_wait_ms": 1e3 * waited,
            "catching_up_s": time.monotonic() - returned,
            "catching_up_cpu_s": cpu,
            "peak_memory_mib": max(control.recv() for control in controls),
        }
    except EOFError, ConnectionError:
        for process in processes:
            process.join(1)
        codes = {name: process.exitcode for name, process in zip(NAMES, processes, strict=False)}
        raise SystemExit(f"a member has ended; exit codes: {codes}") from None
    finally:
        for process in processes:
            process.kill()
            process.join()
    return Case(f"{messages:,} messages of {len(PAYLOAD)} bytes{', journals' if folder else ''}", figures)


def main() -> None:
    """Measure and report."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--messages", type=int, default=500_000, help="of both senders together")
    messages: int = parser.parse_args().messages
    with tempfile.TemporaryDirectory() as folder:
        write("absence", [measure(messages, None), measure(messages, folder)])


if __name__ == "__main__":
    main()
