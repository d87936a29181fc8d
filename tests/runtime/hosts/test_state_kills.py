"""A process is killed at random moments under load, and ends with the data of members that were not.

It has two members: one keeps a state by `apply`, the other writes each message into SQLite by `redeliver`.
"""

import asyncio
import logging
import multiprocessing
import os
import random
import sqlite3
import zlib
from contextlib import closing
from multiprocessing.connection import Connection
from pathlib import Path
from typing import Any

import pytest

import causalcast
from causalcast import Delivered, Event, Group, Message, Stable
from causalcast.audit import assert_causal
from causalcast.runtime.journal import journal
from harness.ports import free_address
from tests.clock import until
from tests.effort import examples
from tests.runtime.cluster import run

KILLS = examples(gate=8, full=50)


def member(name: str, folder: Path, at: dict[str, str], **options: Any) -> Group:
    peers = {peer: address for peer, address in at.items() if peer != name}
    return causalcast.open(name, listen=at[name], peers=peers, journal=folder / name, trace=folder / "trace", **options)


def keeper(name: str, folder: Path, at: dict[str, str]) -> Group:
    """Its state tells of any event that is lost, repeated or out of order."""

    def chain(key: str, data: bytes) -> None:
        group.state[key] = b"%d" % zlib.crc32(data, int(group.state.get(key, b"0")))

    def apply(message: Message) -> None:
        origin, counter = message.tag.dot
        chain(f"payloads of {origin}", message.payload)
        group.state[f"{origin}:{counter}"] = message.payload
        if counter % 3 == 0:
            del group.state[f"{origin}:{counter - 1}"]

    def observe(event: Event) -> None:
        if isinstance(event, Stable):
            chain(f"stable of {event.tag.origin}", b"%d" % event.tag.counter)

    group = member(name, folder, at, apply=apply, observe=observe)
    return group


async def speak(group: Group) -> None:
    while True:
        # On a slow machine the load must not outgrow the short lives of the victim.
        for _ in range(random.randrange(1, 5) if group.status().unstable < 40 else 0):
            await group.broadcast(os.urandom(20))
        await asyncio.sleep(0.01)


async def sink(group: Group, folder: Path) -> None:
    with closing(sqlite3.connect(folder / "log.db")) as db:
        db.executescript(
            "pragma journal_mode = wal; pragma synchronous = off;"
            "create table if not exists log (origin, counter, payload, primary key (origin, counter))"
        )
        async for event in group:
            if isinstance(event, Delivered):
                # Only what is marked may be there already.
                insert = "insert or ignore" if event.again else "insert"
                with db:
                    db.execute(f"{insert} into log values (?, ?, ?)", (*event.message.tag.dot, event.message.payload))
            group.done()


def victim(folder: Path, at: dict[str, str], ready: Connection) -> None:
    async def main() -> None:
        async with keeper("c", folder, at) as c, member("d", folder, at, redeliver=True) as d:
            await asyncio.gather(speak(c), sink(d, folder), report(d))

    async def report(group: Group) -> None:
        deliveries = random.randrange(150)
        while group.status().deliveries < deliveries:
            await asyncio.sleep(0.001)
        ready.send(None)

    logging.disable(logging.WARNING)
    vars(journal)["JOURNAL_INPUTS"] = 150  # so that kills meet snapshots
    asyncio.run(main())


@pytest.mark.soak
@pytest.mark.timeout(300 + 10 * KILLS)
def test_kills_lose_and_repeat_nothing(tmp_path: Path) -> None:
    processes = multiprocessing.get_context("forkserver")
    processes.set_forkserver_preload([__name__])

    async def kill_once(at: dict[str, str], *, early: bool) -> None:
        ready, told = processes.Pipe()
        process = processes.Process(target=victim, args=(tmp_path, at, told))
        with ready, told:
            await asyncio.to_thread(process.start)
            try:
                await until(lambda: early or ready.poll() or not process.is_alive(), 60)
                await asyncio.sleep(random.uniform(0, 0.2 if early else 0.1))
                assert process.is_alive()
            finally:
                process.kill()
                await asyncio.to_thread(process.join)

    async def main() -> None:
        at = {name: free_address() for name in "abcd"}
        async with keeper("a", tmp_path, at) as a, keeper("b", tmp_path, at) as b:
            speaking = [asyncio.create_task(speak(each)) for each in (a, b)]
            for number in range(KILLS):
                await kill_once(at, early=number % 4 == 3)
            for task in speaking:
                task.cancel()
            async with keeper("c", tmp_path, at) as c, member("d", tmp_path, at, redeliver=True) as d:
                sinking = asyncio.create_task(sink(d, tmp_path))
                await until(lambda: not any(g.untaken + sum(g.status().tables.values()) for g in (a, b, c, d)), 120)
                assert a.members.names == ("a", "b", "c", "d")
                assert a.state == b.state == c.state
            await sinking
            with closing(sqlite3.connect(tmp_path / "log.db")) as db:
                for origin in "abc":
                    rows = db.execute("select payload from log where origin = ? order by rowid", (origin,))
                    assert zlib.crc32(b"".join(row for (row,) in rows)) == int(a.state[f"payloads of {origin}"])
                print(f"{KILLS} kills, {db.execute('select count(*) from log').fetchone()[0]:,} messages")

    run(main(), 200 + 10 * KILLS, real_time=True)
    assert_causal(tmp_path / "trace")
