"""The steps that drills share."""

import asyncio
import contextlib
import itertools
import random
from collections.abc import AsyncIterator, Iterator
from typing import Any, Final, Literal, TypeAlias

from chaos.sites.connection import Command, Connection, Error, ask
from chaos.sites.ledger import Ledger
from chaos.sites.liveness import PROGRESS_S
from chaos.sites.operator import Operator, eventually
from chaos.sites.plan import CHANGING, STRICT
from chaos.sites.world import World

Ending: TypeAlias = Literal["SIGKILL", "SIGTERM", "loss of power"]

SIGNALS: Final[tuple[Ending, ...]] = "SIGKILL", "SIGTERM"
PAUSE_S: Final = 0.3
"""Longer than a round trip in a store that is whole."""
FAR_S: Final = 0.2
"""The delay of a link on which a drill can act between a question and its answer."""
AFTER_MS: Final = 5000
"""For so long a site may take to have the writes of a token."""
COUNTING_PAUSE_S: Final = 0.05
REJOIN_SYNCS: Final = 24
"""About so many syncs lie between a site's return and the end of its new join."""


class Stage:
    """The store of one run, as the drills see it. A `kind` is that of the failure which a wrong reply causes."""

    def __init__(self, world: World, ledger: Ledger, operator: Operator) -> None:
        self.world = world
        self.ledger = ledger
        self.operator = operator
        self.plan = ledger.plan
        self.sites = ledger.plan.sites
        self.chance = random.Random(f"drills {ledger.plan.seed}")
        self.prefixes = [each for each in ledger.plan.prefixes if each not in (STRICT, CHANGING)]
        """The kinds of key that every site serves, by a rule that is known."""

    def connect(self, site: str) -> contextlib.closing[Connection]:
        """Return a connection for a `with` block."""
        return contextlib.closing(Connection(self.world, site))

    async def send(self, site: str, *commands: Command) -> list[Any]:
        """Return the replies to a pipeline on a new connection. Raises `NoReplyError`."""
        with self.connect(site) as connection:
            return await connection.pipeline(*commands, seconds=PROGRESS_S)

    def expect(self, kind: str, subject: str, found: object, wanted: object) -> None:
        """Note a failure unless `subject` has given what is wanted."""
        self.ledger.counts["results of drills judged"] += 1
        if found != wanted:
            self.ledger.fail(kind, f"{subject} gives {found!r:.300}, not {wanted!r:.300}")

    async def require(self, kind: str, site: str, *words: object, wanted: object = "OK") -> None:
        """Give a command, and judge the reply."""
        self.expect(kind, f"{words!r:.200} at {site}", await self.operator.command(site, *words), wanted)

    async def require_refusal(self, code: str, site: str, *words: object) -> None:
        """Give a command that must get an error with this first word."""
        reply = await self.operator.command(site, *words)
        found = reply.split()[0] if isinstance(reply, Error) else reply
        self.expect("mistake is not refused", f"{words} at {site}", found, code)

    async def spread(self, *authors: str) -> None:
        """Wait until every site has what the authors have."""
        for author in authors:
            token = await ask(self.world, author, "causal", "token")
            for site in self.sites:
                reply = await ask(self.world, site, "causal", "after", token, AFTER_MS)
                self.expect("does not converge", f"the token of {author} at {site}", reply, "OK")

    async def lists(self, site: str) -> dict[tuple[str, str], str]:
        """Return the listed sites of all homes and places, by `home` or `place` and by pattern."""
        tables = {rule: await self.operator.table(site, f"{rule}s") for rule in ("home", "place")}
        return {(rule, row["pattern"]): row["sites"] for rule, table in tables.items() for row in table.values()}

    @contextlib.asynccontextmanager
    async def down(self, site: str, ending: Ending) -> AsyncIterator[None]:
        """A block before which a site ends, and after which the supervisor starts the site again."""
        world = self.world

        async def runs() -> bool:
            return world.is_running(site)

        self.ledger.say(f"{site}: {ending}")
        with self.operator.kept_down(site):
            {"SIGKILL": world.kill, "SIGTERM": world.terminate, "loss of power": world.lose_power}[ending](site)
            if await eventually(world, runs, PROGRESS_S):
                self.ledger.fail("does not end", f"{site} still runs {PROGRESS_S:g} s after SIGTERM")
            if ending == "SIGTERM" and self.chance.random() < 0.5:
                self.ledger.say(f"{site} is switched off")  # what a graceful stop has left must be on the disk
                world.lose_power(site)
            yield

    async def restart(self, site: str, ending: Ending | None = None) -> None:
        """End a site, by default with either signal. The site is not running yet on return."""
        async with self.down(site, ending or self.chance.choice(SIGNALS)):
            pass

    @contextlib.contextmanager
    def crashing(self, site: str, syncs: int) -> Iterator[None]:
        """A block during which a site is killed in one of its next so many syncs."""
        numbers = itertools.count(1)
        fatal_sync = self.chance.randint(1, syncs)
        self.world.before_sync(site, lambda: self.world.kill(site) if next(numbers) == fatal_sync else None)
        try:
            yield
        finally:
            self.world.before_sync(site, None)

    @contextlib.asynccontextmanager
    async def counting(self, key: str, *, by_script: bool = False) -> AsyncIterator[list[Any]]:
        """A block during which all sites increment a new counter, which must then be right. Gives their replies.

        With `by_script`, the requests do not name the key.
        """
        increment = ("eval", f"return redis.call('incr', '{key}')", 0) if by_script else ("incr", key)
        replies: list[Any] = []
        is_over = asyncio.Event()

        async def count_at(site: str) -> None:
            while not is_over.is_set():
                replies.append(await ask(self.world, site, *increment))
                await asyncio.sleep(self.chance.uniform(0, 2 * COUNTING_PAUSE_S))

        counters = asyncio.gather(*map(count_at, self.sites))
        try:
            yield replies
        finally:
            is_over.set()
            await counters
        await self.operator.recover()
        await self.spread(*self.sites)
        least = sum(isinstance(each, int) for each in replies)
        most = sum("nothing was written" not in str(each) for each in replies)
        for site in self.sites:
            total = await ask(self.world, site, "get", key)
            if isinstance(total, Error) or not least <= int(total or 0) <= most:
                self.ledger.fail("wrong count", f"{site} has {total} in {key} after {least} to {most} increments")
