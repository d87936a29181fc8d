"""Three sites on links that loads fill and stalls stop: `python -m chaos.full_links 1-20`. Nothing crashes.

Paris and London are near each other, and Tokyo has one slow line. A steady load takes less than half of that line.
Then a seed strikes with bulk loads and stalls, and may put Tokyo behind NAT or outdate its name. Two checks judge:

* *Conservation:* each element whose push was acknowledged is in its queue, or has reached a client. No client leaves.
* *Recovery:* within twice the time that the backlog needs, plus `GRACE_S`, errors end and the lag is normal again.

The status is 1 if a run fails. Time is virtual, and a run takes a few seconds of CPU.
"""

import argparse
import asyncio
import itertools
import logging
import random
import sys
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any, Final, cast, override

from causalcast.testing import Cluster
from chaos.sites.connection import Connection, Error, NoReplyError
from chaos.sites.world import World

SITES: Final = ("paris", "london", "tokyo")
OPTIONS: Final = ("--home", "home:*=paris,london,tokyo", "--place", "place:*=paris,london")
SHARE: Final = 0.4
"""The part of Tokyo's line that the steady load takes, in each direction."""
PERIOD_S: Final = 0.5
"""The pause between two requests of one client."""
EXACT_WRITERS: Final = 4
GRACE_S: Final = 10.0
NORMAL_LAG_S: Final = 3.0
JUDGED_S: Final = 8.0
"""For how long the store is watched once it should have recovered."""
PATIENCE_S: Final = 600.0
"""No client gives up before a run ends."""
BULK_VALUE_BYTES: Final = 50_000
TAKERS: Final = {
    "home:list": (("BRPOP", "home:list", 1), ("LPOP", "home:list"), ("BLMPOP", 1, 1, "home:list", "LEFT")),
    "home:sorted": (("BZPOPMIN", "home:sorted", 1), ("ZPOPMAX", "home:sorted")),
    "home:set": (("SPOP", "home:set"),),
    "place:list": (("BLPOP", "place:list", 1), ("RPOP", "place:list")),
}
"""By queue, the command of each of its workers at Tokyo."""
_COMMANDS: Final = {
    "list": (("RPUSH",), ("LRANGE", 0, -1)),
    "sorted": (("ZADD", 1), ("ZRANGE", 0, -1)),
    "set": (("SADD",), ("SMEMBERS",)),
}
"""By kind of queue, the commands that push an element and read all, without the key."""


@dataclass(frozen=True)
class Weather:
    """What a seed does to the links."""

    seed: int
    mbit: float
    round_trip_s: float
    bulk_at: str
    """The site that takes a bulk load, if one does."""
    bulk_s: float
    """The size of that load, in seconds of Tokyo's whole line."""
    stalls_s: dict[str, float]
    """For how long Tokyo's link to each site stalls."""
    is_behind_nat: bool
    has_outdated_name: bool

    @classmethod
    def draw(cls, seed: int) -> Weather:
        """Return the weather of `seed`. Seeds take turns in having a bulk load, stalls, or both."""
        chance = random.Random(seed)
        has_bulk = seed % 3 != 1
        stall_s = chance.choice((2, 5, 20))
        stalls_s = {"paris": stall_s + chance.choice((0, 4)), "london": chance.choice((0, stall_s, stall_s))}
        return cls(
            seed,
            mbit=chance.choice((4, 10)),
            round_trip_s=chance.choice((0.08, 0.22)),
            bulk_at=chance.choice(("paris", "tokyo")) if has_bulk else "",
            bulk_s=chance.uniform(8, 16) if has_bulk else 0,
            stalls_s=dict(stalls_s) if seed % 3 != 0 else {},
            is_behind_nat=chance.random() < 1 / 3,
            has_outdated_name=chance.random() < 1 / 3,
        )

    @property
    def bytes_per_s(self) -> float:
        """The rate of Tokyo's line."""
        return self.mbit * 125_000

    @property
    def recovered_after_s(self) -> float:
        """The time from the first blow until all must be well. The backlog has only what the steady load leaves."""
        stall_s = max(self.stalls_s.values(), default=0)
        backlog_s = (self.bulk_s + SHARE * stall_s) / (1 - SHARE)
        return stall_s + 2 * backlog_s + GRACE_S


@dataclass
class Verdict:
    """The failures of a run by check, and how much was judged."""

    failures: dict[str, str] = field(default_factory=dict)
    elements: int = 0
    requests: int = 0
    lags: int = 0

    @override
    def __str__(self) -> str:
        outcome = "; ".join(f"{check} FAILED: {why}" for check, why in self.failures.items()) or "ok"
        return f"{outcome} ({self.elements} elements, {self.requests} requests and {self.lags} lags judged)"


class FullLinksRun:
    """The clients of one run, and all that they were told."""

    def __init__(self, cluster: Cluster, weather: Weather) -> None:
        self._cluster = cluster
        self._weather = weather
        self._now = cluster.network.loop.time
        self._is_over = False
        self._pushed: set[str] = set()
        self._taken: set[str] = set()
        self._requests: list[tuple[float, float, str]] = []
        """The beginning and the end of each request, and its error if it failed."""

    async def dial(self, site: str) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
        """Connect to `site`, for a `Connection`."""
        return await asyncio.open_connection(self._cluster[site].host, self._cluster[site].port)

    async def play(self) -> Verdict:
        """Run the load, strike, and judge."""
        weather = self._weather
        step_bytes = SHARE * weather.bytes_per_s * PERIOD_S
        clients = [
            *(self._write(site, f"cache:{site}", step_bytes / 2) for site in SITES[:2]),
            # An exact write leaves Tokyo once, and its effect comes back.
            *(self._write("tokyo", f"home:{n}", step_bytes / 4 / EXACT_WRITERS) for n in range(EXACT_WRITERS)),
            *map(self._tell_time, SITES),
            *map(self._push, TAKERS),
            *(self._take(command) for commands in TAKERS.values() for command in commands),
        ]
        tasks = list(map(asyncio.create_task, clients))
        await asyncio.sleep(3)
        judged_from = self._now() + weather.recovered_after_s
        await self._strike()
        await asyncio.sleep(judged_from - self._now())
        verdict = Verdict()
        lags = await self._watch_lags()
        self._is_over = True
        await asyncio.gather(*tasks)
        self._judge_recovery(verdict, judged_from, lags)
        await self._judge_conservation(verdict)
        return verdict

    async def _strike(self) -> None:
        weather = self._weather
        if weather.is_behind_nat:
            self._cluster.dial_only("tokyo")
        if weather.has_outdated_name:
            self._cluster.outdate_name("paris", 30)
        for site, seconds in weather.stalls_s.items():
            self._cluster.stall("tokyo", site, seconds)
        # What Tokyo writes crosses its line once for each other site.
        copies = 2 if weather.bulk_at == "tokyo" else 1
        connection = self._connect(weather.bulk_at)
        for number in range(int(weather.bulk_s * weather.bytes_per_s / copies / BULK_VALUE_BYTES)):
            await self._ask(connection, "SET", f"bulk:{number}", "b" * BULK_VALUE_BYTES)
        connection.close()

    # ------------------------------------------------------------------ clients

    def _connect(self, site: str) -> Connection:
        return Connection(cast("World", self), site)

    async def _ask(self, connection: Connection, *words: object) -> Any:
        began = self._now()
        try:
            reply = await connection.call(*words, seconds=PATIENCE_S)
        except NoReplyError as error:
            reply = Error(error)
        self._requests.append((began, self._now(), f"{words[0]}: {reply}" if isinstance(reply, Error) else ""))
        return reply

    async def _paced(self, connection: Connection, *words: object) -> Any:
        """Send a request, and return its reply no sooner than `PERIOD_S` later."""
        return (await asyncio.gather(self._ask(connection, *words), asyncio.sleep(PERIOD_S)))[0]

    async def _write(self, site: str, key: str, size: float) -> None:
        connection = self._connect(site)
        while not self._is_over:
            await self._paced(connection, "SET", key, "v" * int(size))

    async def _tell_time(self, site: str) -> None:
        connection = self._connect(site)
        while not self._is_over:
            await self._paced(connection, "SET", f"time:{site}", self._now())

    async def _push(self, queue: str) -> None:
        connection = self._connect("paris")
        (name, *arguments), _ = _COMMANDS[queue.partition(":")[2]]
        for element in (f"{queue}/{number}" for number in itertools.count()):
            if self._is_over:
                return
            if not isinstance(await self._paced(connection, name, queue, *arguments, element), Error):
                self._pushed.add(element)

    async def _take(self, command: tuple[object, ...]) -> None:
        connection = self._connect("tokyo")
        while not self._is_over:
            parts = [await self._paced(connection, *command)]
            for part in parts:
                if isinstance(part, list):
                    parts += part
                elif isinstance(part, str):
                    self._taken.add(part)

    # ------------------------------------------------------------------ checks

    async def _watch_lags(self) -> list[tuple[float, str]]:
        """Return how old each site's view of each other one is, again and again for `JUDGED_S`."""
        connections = {site: self._connect(site) for site in SITES}
        lags = []
        for _ in range(int(JUDGED_S / PERIOD_S)):
            for reader, writer in itertools.permutations(SITES, 2):
                told = await self._ask(connections[reader], "GET", f"time:{writer}")
                if not isinstance(told, Error):
                    lags.append((self._now() - float(told or 0), f"{reader} behind {writer}"))
            await asyncio.sleep(PERIOD_S)
        return lags

    def _judge_recovery(self, verdict: Verdict, judged_from: float, lags: list[tuple[float, str]]) -> None:
        judged = [
            (ended - max(began, judged_from), error) for began, ended, error in self._requests if ended > judged_from
        ]
        verdict.requests = len(judged)
        verdict.lags = len(lags)
        errors = [error for _, error in judged if error]
        slowest_s = max(seconds for seconds, _ in judged)
        lag_s, who = max(lags, default=(0.0, ""))
        after = f"{self._weather.recovered_after_s:.0f} s after the first blow"
        if errors:
            verdict.failures["recovery"] = f"{len(errors)} requests fail {after}, such as {errors[0][:200]}"
        elif lag_s > NORMAL_LAG_S:
            verdict.failures["recovery"] = f"{who} by {lag_s:.1f} s, {after}"
        elif slowest_s > NORMAL_LAG_S:
            verdict.failures["recovery"] = f"a request takes {slowest_s:.1f} s, {after}"

    async def _judge_conservation(self, verdict: Verdict) -> None:
        """Read the queues until they have all that no worker has got, since an element may still be on its way back."""
        verdict.elements = len(self._pushed)
        connection = self._connect("paris")
        lost = self._pushed
        with suppress(TimeoutError):
            async with asyncio.timeout(self._weather.recovered_after_s):
                while lost:
                    queued: set[str] = set()
                    for queue in TAKERS:
                        _, (name, *arguments) = _COMMANDS[queue.partition(":")[2]]
                        queued.update(await self._paced(connection, name, queue, *arguments))
                    lost = self._pushed - self._taken - queued
        if lost:
            verdict.failures["conservation"] = f"{len(lost)} elements are lost, such as {min(lost)}"


def run(weather: Weather) -> Verdict:
    """Start the three sites, and play `weather` on them."""
    with Cluster(weather.seed) as cluster:
        sites = [cluster.site(name, *OPTIONS, start=False) for name in SITES]
        cluster.link("paris", "london", round_trip=0.01, mbit=100)
        cluster.uplink("tokyo", round_trip=weather.round_trip_s, mbit=weather.mbit)
        for site in sites:
            # No machine loses power here, and recording what each sync makes durable would take most of the CPU time.
            vars(site.disk)["sync"] = lambda *_: None
            cluster.restart(site.name)
        cluster.settle()
        cluster.advance(3)
        return cluster.run(FullLinksRun(cluster, weather).play(), 10 * PATIENCE_S)


def main() -> int:
    """Run the command, and return its exit status."""
    parser = argparse.ArgumentParser(prog="python -m chaos.full_links", description=__doc__)
    parser.add_argument("seeds", nargs="?", default="1-12", help="a seed, or a range such as 1-12")
    first, _, last = parser.parse_args().seeds.partition("-")
    if not (first.isdecimal() and (last or first).isdecimal()):
        parser.error("give a seed, or a range such as 1-12")
    logging.getLogger("causalcast").addHandler(logging.NullHandler())
    has_failed = False
    for seed in range(int(first), int(last or first) + 1):
        weather = Weather.draw(seed)
        verdict = run(weather)
        print(f"seed {seed}: {verdict}", flush=True)
        if verdict.failures:
            print(f"  {weather}")
            has_failed = True
    return int(has_failed)


if __name__ == "__main__":
    sys.exit(main())
