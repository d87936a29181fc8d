"""This module plays the manual's examples of concurrent writes in a store that has been through its faults.

Each row of the tables in store/conflicts.md gets keys of its own, and all rows share one cut. `MORE_ROWS` adds what
the manual says in sentences. Each row is played in both directions, and the store itself shows which side was later.
"""

import asyncio
import contextlib
import functools
import random
import re
from collections.abc import Awaitable, Callable
from typing import Any, Final, NamedTuple

from chaos.sites.connection import Connection, Error, NoReplyError, ask
from chaos.sites.contents import READS
from chaos.sites.ledger import Ledger
from chaos.sites.merges import APART_S, isolated
from chaos.sites.plan import ORDINARY
from chaos.sites.world import World
from harness.processes import ROOT

MANUAL: Final = ROOT / "docs/addons/store/conflicts.md"
MORE_ROWS: Final = """
| `SET k xyz` | `SETRANGE k 1 ab` `APPEND k c` | `SETRANGE k 2 d` `APPEND k e` | `GET k` | `xadce` |
| `SET k x` | `SETRANGE k 3 a` | `SETRANGE k 5 b` | `STRLEN k` `GETRANGE k 3 3` | `6` `a` |
| `SET k x` | `APPEND k a` | `SET k y` | `GET k` | `ya` |
| `SET k 00` | `SETBIT k 7 1` | `BITFIELD k SET u4 12 5` | `GET k` | `15` |
| `SET k 1` | `INCRBYFLOAT k 0.5` `INCRBYFLOAT k 0.5` `INCR k` | `INCRBYFLOAT k 0.25` | `GET k` | `3.25` |
| `INCRBY k 10` | `DEL k` | `INCRBY k 5` | `GET k` | `5` |
| `HINCRBY k f 10` | `DEL k` `SADD k x` | `HINCRBY k f 5` | `HGET k f` | `5` |
| `HINCRBY k f 10` `HINCRBY k g 1` | `HSET k f 1` | `HINCRBY k f 5` `HINCRBY k g 1` | `HMGET k f g` | `6 2` |
| `ZADD k 1 m` | `ZINCRBY k 0.5 m` | `ZINCRBY k 0.25 m` | `ZSCORE k m` | `1.75` |
| | `SADD k x` | `INCR k` | `GET k` | `1` |
| | `INCR k` | `SADD k x` | `SREM k x` `EXISTS k` | `1` `0` |
| | `HSET k f 1` `EXPIREAT k 4000000000` | `SADD k x` | `TYPE k` `TTL k` | `set` `-1` |
| | `SET k a EXAT 5000000000` | `SET k b EXAT 4000000000` | `EXPIRETIME k` | `4000000000` |
| `SET k a EXAT 5000000000` | `EXPIREAT k 4000000000` | `APPEND k b` | `GET k` `EXPIRETIME k` | `ab` `4000000000` |
| | `INCR k` `EXPIREAT k 4000000000` | `INCR k` `EXPIREAT k 5000000000` | `GET k` `EXPIRETIME k` | `2` `5000000000` |
| `SADD k x` `EXPIRE k 900` | `SADD k y` `EXPIRE k 950` | `SADD k z` `EXPIRE k 990` | `SCARD k` | `3` |
| `SET k 5 EX 900` | `DEL k` | `EXPIRE k 5000` `INCR k` | `EXISTS k` | `0` |
| `SET k 5 PXAT SOON` | | `INCR k` | `EXISTS k` | `0` |
| `SET k 5 PXAT SOON` | | `INCR k` `EXPIREAT k 4000000000` | `GET k` `EXPIRETIME k` | `6` `4000000000` |
| `SET k 5 PXAT SOON` | `THEN` `SET k 7` | `PERSIST k` | `GET k` | `7` |
| `SET k 5 PXAT SOON` | `THEN` `INCRBY k 2` | `PERSIST k` | `GET k` | `7` |
| `INCRBY k 5` `PEXPIREAT k SOON` | `THEN` `INCRBY k 2` | `INCR k` `PERSIST k` | `GET k` | `8` |
| `HSET k f 1 g 2` `PEXPIREAT k SOON` | | `HDEL k g` `PERSIST k` | `HGETALL k` `TTL k` | `f 1` `-1` |
| `HSET k f 5 g 1` `PEXPIREAT k SOON` | `THEN` `HINCRBY k f 2` | `HINCRBY k f 1` `PERSIST k` | `HMGET k f g` | `8 1` |
| `ZADD k 5 m` `PEXPIREAT k SOON` | `THEN` `ZINCRBY k 2 m` | `PERSIST k` | `ZSCORE k m` | `7` |
| `SADD k x` | `PEXPIREAT k SOON` | `SADD k y` | `EXISTS k` | `0` |
| `INCRBY k 5` | `PEXPIREAT k SOON` | `INCR k` `EXPIREAT k 4000000000` | `GET k` `EXPIRETIME k` | `6` `4000000000` |
| `SET k a PXAT SOON` | | `SET k b` | `GET k` `TTL k` | `b` `-1` |
| `HSET k f 1` | `HEXPIREAT k 4000000000 FIELDS 1 f` | `HINCRBY k f 1` | `HEXPIRETIME k FIELDS 1 f` | `4000000000` |
| `HSET k f 1 g 2` | `HPEXPIREAT k SOON FIELDS 1 f` | `HSET k g 3` | `HGETALL k` | `g 3` |
| `HSET k f 5 g 2` `HPEXPIREAT k SOON FIELDS 1 f` | `THEN` `HINCRBY k f 2` | `HSET k g 3` | `HMGET k f g` | `2 3` |
| `PFADD k a` | `PFADD k b` `PFADD k c` | `PFADD k d` | `PFCOUNT k` | `4` |
"""
"""`SOON` is a deadline that passes during the cut. A side that begins with `THEN` writes after that deadline."""
SOON_S: Final = 2.5
SWEEP_S: Final = 0.5
_THEN: Final = ["then"]
_WRITES_AFTERWARDS: Final = "srem"
_NEXT_WRITES: Final = {
    "string": ("append", "next"),
    "hash": ("hset", "next", "1"),
    "set": ("sadd", "next"),
    "list": ("rpush", "next"),
    "zset": ("zadd", "1", "next"),
}


class Row(NamedTuple):
    """One example. Each of the first four fields has commands."""

    before: list[list[str]]
    earlier: list[list[str]]
    later: list[list[str]]
    then: list[list[str]]
    gives: list[str]

    def with_keys(self, stem: str, soon_ms: int) -> Row:
        """Return the row with keys of its own."""
        names = {"k": f"{stem}:k", "l": f"{stem}:l", "SOON": str(soon_ms)}
        before, earlier, later, then = (
            [[first.lower(), *(names.get(word, word) for word in rest)] for first, *rest in commands]
            for commands in (self.before, self.earlier, self.later, self.then)
        )
        return Row(before, earlier, later, then, self.gives)


@functools.cache
def rows() -> list[Row]:
    """Return the examples, except one that would flush the store."""
    tables = re.findall(r"^\| Before \|.*\n.*\n((?:\|.*\n)+)", MANUAL.read_text(), re.MULTILINE)
    found = []
    for line in "".join(tables).splitlines() + MORE_ROWS.strip().splitlines():
        *steps, gives = (re.findall("`([^`]*)`", cell) for cell in line.split("|")[1:-1])
        before, earlier, later, then = ([command.split() for command in step] for step in steps)
        if "FLUSHDB" not in line:
            found.append(Row(before, earlier, later, then, gives[: len(then)]))
    return found


def _as_text(reply: Any) -> str:
    return " ".join(map(_as_text, reply)) if isinstance(reply, list) else str(reply)


class Examples:
    """The examples of one run."""

    def __init__(self, world: World, ledger: Ledger, name: str = "example") -> None:
        """`name` is a part of all keys, so that a run can play the examples twice."""
        self._stem = f"{ORDINARY}:{name}"
        self._world = world
        self._ledger = ledger
        self._chance = random.Random(f"{name}s {ledger.plan.seed}")
        self._played: list[Row] = []

    async def play(self, converge: Callable[[], Awaitable[bool]]) -> None:
        """Make the concurrent writes, and judge their results. `converge` waits for all sites."""
        await self._play(converge)
        await self.judge()
        self._played = [row for row in self._played if row.then[0][0] != _WRITES_AFTERWARDS]

    async def play_after(self, rest: Callable[[], Awaitable[None]], converge: Callable[[], Awaitable[bool]]) -> None:
        """Do as `play` does without near deadlines, and call `rest` between the first and the concurrent writes."""
        sites = self._ledger.plan.sites
        pair = self._chance.sample(sites, 2)
        lasting = [row for row in rows() if "SOON" not in str(row)]
        cast = {
            site: [row.with_keys(f"{self._stem}:{site}:{at}", 0) for at, row in enumerate(lasting)] for site in pair
        }
        await self._prepare(pair, cast)
        await rest()
        with isolated(self._world, pair[0], sites):
            await self._write_apart(pair, cast)
        await self._note_played(pair, cast, converge)
        await self.judge()

    async def _play(self, converge: Callable[[], Awaitable[bool]]) -> None:
        sites = self._ledger.plan.sites
        pair = self._chance.sample(sites, 2)
        clocks = {site: await self._clock(site) for site in sites}
        soon_s = max(clocks.values()) + SOON_S
        passed_at = {site: self._world.now() + soon_s - clock for site, clock in clocks.items()}
        # By site, the rows in which that site has the earlier writes.
        cast = {
            site: [row.with_keys(f"{self._stem}:{site}:{at}", int(1000 * soon_s)) for at, row in enumerate(rows())]
            for site in pair
        }
        await self._prepare(pair, cast)
        with isolated(self._world, pair[0], sites):
            await self._write_apart(pair, cast)
            for site in sorted(pair, key=passed_at.__getitem__):
                # A write that comes before the sweep makes the expiry itself, in the same batch.
                await asyncio.sleep(passed_at[site] + self._chance.choice((APART_S, SWEEP_S)) - self._world.now())
                await self._send(site, [row.earlier[1] for row in cast[site] if _THEN in row.earlier])
            await asyncio.sleep(max(passed_at.values()) + SWEEP_S - self._world.now())
        await self._note_played(pair, cast, converge)

    async def _prepare(self, pair: list[str], cast: dict[str, list[Row]]) -> None:
        """Make the writes from which both sites start."""
        for site in pair:
            await self._send(site, [command for row in cast[site] for command in row.before])
        for site, other in (pair, pair[::-1]):
            (token,) = await self._send(site, [["causal", "token"]])
            await self._send(other, [["causal", "after", token, str(1000 + self._ledger.plan.fetching_ms)]])

    async def _write_apart(self, pair: list[str], cast: dict[str, list[Row]]) -> None:
        """Make the concurrent writes that wait for no deadline."""
        for site, other in (pair, pair[::-1]):
            writes = [command for row in cast[site] if _THEN not in row.earlier for command in row.earlier]
            writes += [command for row in cast[other] for command in row.later]
            first, last = (["set", f"{self._stem}:order:{each}", site] for each in (other, site))
            await self._send(site, [first, *writes, last])
            await asyncio.sleep(APART_S)

    async def _note_played(
        self, pair: list[str], cast: dict[str, list[Row]], converge: Callable[[], Awaitable[bool]]
    ) -> None:
        """Note the rows whose later writes were later by the store's clocks too."""
        # The second time is for the repairs, which follow the expiries.
        if await converge() and await converge():
            for site in pair:  # the key has met this site's last write and the other's first
                if await ask(self._world, site, "get", f"{self._stem}:order:{site}") != site:
                    self._played += cast[site]

    async def _clock(self, site: str) -> float:
        ((seconds, microseconds),) = await self._send(site, [["time"]])
        return int(seconds) + int(microseconds) / 1e6

    async def _send(self, site: str, commands: list[list[str]]) -> list[Any]:
        """Return the replies to a pipeline. Raises `NoReplyError`, also for a refusal."""
        with contextlib.closing(Connection(self._world, site)) as connection:
            replies = await connection.pipeline(*commands)
        if error := next((each for each in replies if isinstance(each, Error)), None):
            raise NoReplyError(f"{site} answers an example with {error}")
        return replies

    async def judge(self) -> None:
        """Compare the results with the manual's. They must also stay when the writes have lost their timestamps."""
        site = self._chance.choice(self._ledger.plan.sites)
        with contextlib.closing(Connection(self._world, site)) as connection:
            replies = iter(await connection.pipeline(*(command for row in self._played for command in row.then)))
        for row in self._played:
            found = [_as_text(next(replies)) for _ in row.then]
            self._ledger.counts["examples judged"] += 1
            # The order of two pushes goes by the identities of their sites.
            if found != row.gives and (found, row.gives) != (["x c d a b"], ["x a b c d"]):
                self._ledger.fail("unlike the manual", f"{site} gives {found} after {row}")

    async def write_again(self) -> None:
        """A key that a merge has left takes a write as any key does: it gains the write, and keeps its deadline."""
        site = self._chance.choice(self._ledger.plan.sites)
        names = [row.then[0][1] for row in self._played if row.then[0][1].endswith(":k")]
        types = await self._send(site, [["type", name] for name in names])
        for name, kind in zip(names, types, strict=True):
            if kind in _NEXT_WRITES:
                verb, *words = _NEXT_WRITES[kind]
                read, *bounds = READS[kind]
                look = [["pexpiretime", name], [str(read), name, *map(str, bounds)]]
                deadline, old, _, new_deadline, new = await self._send(site, [*look, [verb, name, *words], *look])
                if deadline != new_deadline or "next" not in new or not set(old) <= set(new):
                    self._ledger.fail("wrong after a merge", f"{name} has gone from {old!r:.200} to {new!r:.200}")
