"""This module makes the reads of an exact store linearizable, without a write and without a clock.

A read runs at its client's site, after a *barrier*: the site asks a majority of the home's voters for the highest entry
that each has, and waits until it has applied the highest of these. An entry that any client has seen the effect of is
at a majority, and two majorities share a voter. This is the first phase of a read in Attiya, Bar-Noy and Dolev's
register. The second is not needed, since a site applies only entries that a majority has.

A barrier costs one round trip to the nearest voters, and no sync. It serves all requests that had arrived before it
began, of all clients.

Every reply that depends on the home's keys comes from the leader or from behind a barrier. Most requests show by their
arguments that they need one (`screen`). A script may show it only while it runs (`require_fresh`), and a blocked
command needs one before it says that nothing has come (`last_attempt`).

WATCH, KEYS, SCAN, DBSIZE, RANDOMKEY, FCALL and SORT with a pattern pass a barrier too. Where an exact store differs
from one Redis in small ways:

* A push and the pop that it wakes are two steps.
* A site that restarts has forgotten its scripts. Until SCRIPT FLUSH has reached a site, EVALSHA still works there.
* A script that names no key and writes none publishes from its own site, outside the common order.
* If `**` lists a single site, reads are local and pass no barrier.
"""

from __future__ import annotations

import asyncio
import contextlib
import time
from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Final

import msgspec

from causalcast import CallError, member_name
from causalcast.store.data.operations import LogId, Position, key_of
from causalcast.store.data.types.kinds import KINDS
from causalcast.store.engine.client import Block, Client, Wait
from causalcast.store.engine.core import SiteCore
from causalcast.store.engine.group import timeouts
from causalcast.store.engine.homes.changes import CHANGING
from causalcast.store.engine.homes.directory import HomeDirectory
from causalcast.store.engine.homes.mixed_pipelines import HoldingRequests
from causalcast.store.engine.homes.terms import HomeTerms
from causalcast.store.engine.remote import calls
from causalcast.store.engine.runner import CommandRunner
from causalcast.store.errors import ReplyError, StaleReadError
from causalcast.store.resp import NULL_ARRAY, Arguments, Reply
from causalcast.store.table import Command, find
from causalcast.support.waiting import POLL_S

if TYPE_CHECKING:
    from causalcast.store.lua.runner import Scripts

MAX_BARRIERS: Final = 4
"""So many barriers may be under way at once. Further reads share the next one."""
NEAREST_S: Final = 1.0
"""For so long a site asks only the voters that have last answered first."""
_READ_WITHOUT_KEYS: Final = frozenset(
    (
        "keys", "scan", "dbsize", "randomkey", "flushdb", "flushall", "script|exists", "function|list", "function|dump",
        "eval", "evalsha", "fcall", "eval_ro", "evalsha_ro", "fcall_ro",
    )
)  # fmt: skip
"""The commands that may depend on the home's writes although they name no key."""
_FUNCTION_CALLS: Final = frozenset(("fcall", "fcall_ro"))
"""Functions belong to the exact home, so a call depends on its writes whatever keys it names."""
_decode_highest: Final = msgspec.msgpack.Decoder(Position | None).decode


def _sorts_by_other_keys(entry: Command, args: Arguments) -> bool:
    """Whether a command is a SORT whose BY or GET has a pattern of keys."""
    return entry.name in ("sort", "sort_ro") and any(b"*" in word for word in args[2:])


class ExactReads:
    """The barriers of one site, and its answers to those of other sites."""

    def __init__(
        self,
        core: SiteCore,
        runner: CommandRunner,
        directory: HomeDirectory,
        scripts: Scripts,
        checks_versions: Callable[[str], bool],
        holding: HoldingRequests,
    ) -> None:
        self._holding = holding
        self._runner = runner
        self._sites = core.sites
        self._config = core.config
        self._name = core.name
        self._writer = core.writer
        self._statistics = core.statistics
        self._directory = directory
        self._scripts = scripts
        self._checks_versions = checks_versions
        self.barriers: set[asyncio.Task[str]] = set()
        """The tasks of the barriers. Each gives the reason why it has failed, or an empty text."""
        self._next: asyncio.Task[str] | None = None
        """The barrier that has asked nobody yet, so that further reads can share it."""
        self._slots = asyncio.Semaphore(MAX_BARRIERS)
        self._nearest: list[str] = []
        """The identities that made the majority when all voters were last asked."""
        self._nearest_until = 0.0
        self.is_fresh = True
        """Whether the running request may read the home's keys: it has passed a barrier, or runs at a leader."""

    # The requests of this site's clients

    def screen(self, client: Client, entry: Command, args: Arguments, steps: list[tuple[Command, Arguments]]) -> Reply:
        """Return the wait for a barrier, or `None` if a request needs none now. Raises `ReplyError` if it failed."""
        self.is_fresh = True
        if not client.id or client.woken_by:
            return None
        has_passed = client.behind_barrier.pop(id(args), None) is not None
        if has_passed and not client.barrier_failure:
            return None
        self.is_fresh = False
        if not self._needs_barrier(client, entry, steps):
            return None
        if has_passed:
            if entry.name == "exec":
                self._runner.end_transaction(client)  # or the error would be EXECABORT, which no library retries
            raise ReplyError(f"LOADING {client.barrier_failure}")
        return Wait(partial(self._run_after_barrier, client, args), finite=True)

    def _needs_barrier(self, client: Client, entry: Command, steps: list[tuple[Command, Arguments]]) -> bool:
        """Whether a request's outcome depends on what this site has applied of the exact home's entries."""
        directory = self._directory
        home = directory.exact_home
        if entry.name == "exec" and any(directory.is_exact(key_of(name)) for name in client.watched):
            is_checked_by_leader = home and home in directory.written_homes(steps) and self._checks_versions(home)
            if not is_checked_by_leader:
                return True
        is_read = False
        for each, args in steps:
            if each.name.startswith("evalsha") and not self._scripts.is_cached(args[1].lower()):
                return True
            is_read = is_read or self._depends_on_home(each, args)
        return is_read and home not in directory.written_homes(steps)

    def _depends_on_home(self, entry: Command, args: Arguments) -> bool:
        """Whether a command names a key of the exact home, or may read what that home writes without naming it."""
        if entry.name in _FUNCTION_CALLS or _sorts_by_other_keys(entry, args):
            return True
        if keys := entry.keys(args):
            return any(map(self._directory.is_exact, keys))
        return entry.name in _READ_WITHOUT_KEYS

    def require_fresh(self, entry: Command, args: Arguments) -> None:
        """Raise `StaleReadError` if a command of a script reads the exact home's keys without a barrier.

        A write to these keys takes the script to the leader instead.
        """
        if self.is_fresh or not self._depends_on_home(entry, args):
            return
        if self._directory.exact_home not in self._directory.written_homes([(entry, args)]):
            raise StaleReadError

    def repeat_behind_barrier(self, client: Client, args: Arguments) -> Wait:
        """Return the wait after which a request that has met a `StaleReadError` runs again."""

        async def repeat() -> Reply:
            if failure := await self._pass_barrier():
                if client.queued is not None:
                    self._runner.end_transaction(client)
                raise ReplyError(f"LOADING {failure}")
            client.barrier_failure = ""
            client.behind_barrier = {id(args): args}
            return self._runner.execute_again(client, args)

        return Wait(repeat, finite=True)

    def last_attempt(self, client: Client, args: Arguments, block: Block) -> Reply:
        """Return the reply to a blocked command that has timed out, or the wait for that reply.

        A site that lags or is partitioned would call a full queue empty. So the command passes a barrier, and runs once
        more if one of its keys may serve it then.
        """
        if client.is_last_attempt or not any(map(self._directory.is_exact, block.keys)):
            return NULL_ARRAY
        client.is_last_attempt = True

        async def attempt() -> Reply:
            if failure := await self._pass_barrier():
                raise ReplyError(f"LOADING {failure}")
            self._writer.begin()  # whoever hands out the reply ends the step
            for key in block.keys:
                if block.group is not None or client.db.kind(key) is KINDS[block.kind]:
                    self._statistics.uncount_call(find(args))  # it was counted when it blocked
                    return self._runner.execute_woken(client, args, key)
            return NULL_ARRAY

        return Wait(attempt, finite=True)

    async def _run_after_barrier(self, client: Client, args: Arguments) -> Reply:
        """Pass a barrier for a request and for those behind it in its pipeline, and run the first."""
        arrived = {id(each): each for each in (args, *client.pipeline(0))}
        client.barrier_failure = await self._pass_barrier()
        client.behind_barrier = arrived
        return self._runner.execute_again(client, args)

    # A barrier

    async def _pass_barrier(self) -> str:
        """Wait for a barrier that has asked nobody yet. Returns why it has failed, or an empty text."""
        if self._next is None:
            self._next = asyncio.create_task(self._barrier())
            self.barriers.add(self._next)
            self._next.add_done_callback(self.barriers.discard)
        return await asyncio.shield(self._next)

    async def _barrier(self) -> str:
        """Wait until this site has applied every entry that was decided before. Returns why not, or an empty text."""
        try:
            async with timeouts.timeout(self._sites, timeouts.request_s(self._config)), self._slots:
                self._next = None
                while not await self._attempt():
                    self._nearest = []
                    await asyncio.sleep(POLL_S)
        except TimeoutError:
            if self._next is asyncio.current_task():
                self._next = None
            if self._directory.exact_home == CHANGING:
                return "the table of homes is changing, which needs every site; nothing was written"
            return f"an exact read needs a majority of {self._directory.exact_home}; nothing was written"
        return ""

    async def _attempt(self) -> bool:
        """Ask a majority once, and return whether this site has caught up with it within `failover-timeout`."""
        directory = self._directory
        home = directory.exact_home
        if home is None:
            return True
        if (terms := directory.current.get(home)) is None:
            return False
        with contextlib.suppress(TimeoutError):
            async with timeouts.timeout(self._sites, self._config.failover_timeout / 1000):
                requests = set(self._holding.unanswered)
                highest = await self._highest_of_majority(terms)
                while highest is not None and directory.current.get(home) is terms:
                    if terms.log.applied >= highest and requests.isdisjoint(self._holding.unanswered):
                        return True
                    await self._sites.arrival()
        return False

    async def _highest_of_majority(self, terms: HomeTerms) -> Position | None:
        """Return the position of the highest entry at some majority of the voters, or `None` if too few answer."""
        found = {self._name: terms.highest} if terms.votes else {}
        if time.monotonic() < self._nearest_until and self._nearest:
            voters = self._nearest
        else:
            voters = [each for each in self._sites.connected() if member_name(each) in terms.sites]
            self._nearest_until = time.monotonic() + NEAREST_S
        questions = [asyncio.create_task(self._ask(voter, terms.log.id)) for voter in voters]
        answered = []
        try:
            for question in asyncio.as_completed(questions):
                voter, highest = await question
                if highest is not None:
                    found[member_name(voter)] = highest
                    answered.append(voter)
                if terms.is_majority(set(found)):
                    self._nearest = answered
                    return max(found.values())
        finally:
            for task in questions:
                task.cancel()
        return None

    async def _ask(self, voter: str, log: LogId) -> tuple[str, Position | None]:
        """Return a voter with the position of its highest entry, or with `None` if its answer does not count.

        The answer need not wait for the voter's disk. If the voter then forgets the entry, a later term overtakes it.
        """
        try:
            reply = await self._sites.call(voter, calls.encode(calls.Call({}, calls.AskHighest(log))), early=True)
            return voter, _decode_highest(reply)
        except CallError, msgspec.DecodeError:
            return voter, None

    # The barriers of other sites

    def answer(self, log: LogId) -> bytes:
        """Return the reply to `AskHighest`. A site that does not vote may have forgotten entries, and names none."""
        terms = self._directory.logs.get(log)
        return calls.encode(terms.highest if terms is not None and terms.votes else None)
