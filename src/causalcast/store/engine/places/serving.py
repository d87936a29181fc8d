"""This module is a holder's side of the calls: it runs the requests of other sites' clients."""

import asyncio
import time
from typing import Final, override

from causalcast.store.data.operations import LACKS_SCRIPT, Forward
from causalcast.store.engine.client import Block, Wait
from causalcast.store.engine.core import SiteCore
from causalcast.store.engine.group import timeouts
from causalcast.store.engine.places.session import PlaceSession
from causalcast.store.engine.places.watches import GuestWatches
from causalcast.store.engine.remote import calls
from causalcast.store.engine.remote.calls import CLIENT_GONE, MOVED, Execute, Result
from causalcast.store.engine.remote.draining import Draining
from causalcast.store.engine.remote.execution import RemoteClient, load_scripts
from causalcast.store.engine.remote.parts import Remote
from causalcast.store.engine.remote.requests import MAX_REQUEST_BYTES
from causalcast.store.engine.runner import CommandRunner
from causalcast.store.errors import ReplyError
from causalcast.store.resp import NULL_ARRAY, Arguments, Reply, encode

TURN_S: Final = 0.01
"""After so long, the rest of a request waits for the site's other clients."""
_STOPPING: Final = "it is stopping"


class _TurnedAwayError(Exception):
    """A command has not run, and another site is to run it. The text says why."""


def turn_away(reason: str = MOVED) -> Wait:
    """Return the wait that sends a guest to another site."""

    async def refuse() -> Reply:
        raise _TurnedAwayError(reason)

    return Wait(refuse)


class Guest(RemoteClient):
    """A client of another site, for the time of one call. Unlike a client at a home, it may wait and block here."""

    def __init__(
        self, core: SiteCore, runner: CommandRunner, draining: Draining, execute: Execute, origin: str
    ) -> None:
        RemoteClient.__init__(self, runner, execute.forward, origin)
        self._waiting = core.waiting
        self._draining = draining
        self._writer = core.writer
        self.id = next(runner.client_ids)
        self.followed_streams = calls.load_followed(execute.followed)
        self.placed = PlaceSession(guest_of=execute.holders)
        self.takes_tokens = execute.watches_there
        self._args: Arguments = []
        self._woken: asyncio.Future[Reply] | None = None

    async def run(self, args: Arguments) -> bytes:
        """Return the reply to a request, however long that waits."""
        engine = self.engine
        self._args = args
        self.note_deadlines(args)
        reply = engine.execute_again(self, args)
        ends = None
        while isinstance(reply, Wait | Block):
            try:
                if isinstance(reply, Wait):
                    reply = await reply.start()
                    continue
                if ends is None and reply.timeout:
                    ends = time.monotonic() + reply.timeout
                reply = await self._blocked(reply, ends)
            except ReplyError as error:
                reply = error
        self._writer.end()
        return encode(reply, self.resp3)

    async def _blocked(self, block: Block, ends: float | None) -> Reply:
        """Wait until a blocked command is woken and has a result, or until the monotonic time `ends`."""
        if self._draining.begun:
            raise _TurnedAwayError(_STOPPING)
        if self.has_gone:
            raise _TurnedAwayError(CLIENT_GONE)
        woken = asyncio.get_running_loop().create_future()
        self._woken = woken
        self._waiting.block(self, block)
        try:
            await asyncio.wait([woken], timeout=None if ends is None else ends - time.monotonic())
        finally:
            self._waiting.unblock(self)
        return woken.result() if woken.done() else NULL_ARRAY

    @override
    def wake(self, key: bytes) -> None:
        self.note_deadlines(self._args)
        reply = self.engine.execute_woken(self, self._args, key)
        if not isinstance(reply, Block):
            self.resume(reply)

    @override
    def resume(self, reply: Reply) -> None:
        assert self._woken is not None
        self._waiting.unblock(self)
        self._woken.set_result(reply)


class PlaceServing:
    """The requests that this site runs as a holder for the clients of other sites."""

    def __init__(self, core: SiteCore, runner: CommandRunner, remote: Remote) -> None:
        self._core = core
        self._runner = runner
        self._config = core.config
        self._watches = GuestWatches(core, runner)
        self._waiting = core.waiting
        self._writer = core.writer
        self._scripts = remote.scripts
        self._draining = remote.draining
        self._calls = remote.calls
        self.guests: dict[Guest, None] = {}
        self._by_ticket: dict[tuple[str, int], Guest] = {}
        """The guests with a blocking pop, by their site and their `Execute.ticket`."""

    def dismiss(self) -> None:
        """Send the blocked guests to another holder, since this site is ending."""
        for guest in [each for each in self.guests if each.block is not None]:
            guest.resume(turn_away(_STOPPING))

    async def serve(self, origin: str, cut: calls.Cut, execute: Execute) -> Result:
        """Run another site's request once this site has applied `cut`, and return the replies or a refusal."""
        if execute.dismissed:
            self._dismiss_one((origin, execute.dismissed))
            return Result()
        guest = Guest(self._core, self._runner, self._draining, execute, origin)
        if execute.ticket:
            self._by_ticket[origin, execute.ticket] = guest
        try:
            return await self._serve(guest, cut, execute.forward)
        finally:
            self._by_ticket.pop((origin, execute.ticket), None)

    def _dismiss_one(self, ticket: tuple[str, int]) -> None:
        """End a blocking pop whose client has gone. If the pop has an element already, its reply is on the way."""
        if (guest := self._by_ticket.get(ticket)) is not None:
            guest.has_gone = True
            if guest.block is not None:
                guest.resume(turn_away(CLIENT_GONE))

    async def _serve(self, guest: Guest, cut: calls.Cut, request: Forward) -> Result:
        try:
            async with timeouts.timeout(self._core.sites, self._config.failover_timeout / 1000):
                await self._calls.reach(cut)
        except TimeoutError:
            return Result("it lacks writes that this site has seen")
        if self._draining.begun or self._writer.now() > request.not_after_ms:
            return Result(_STOPPING if self._draining.begun else "it got the command too late")
        if not load_scripts(request, self._scripts):
            return Result(replies=[LACKS_SCRIPT])
        self.guests[guest] = None
        replies: list[bytes] = []
        try:
            with self._draining.request():
                await self._run(guest, request, replies)
        except _TurnedAwayError as error:
            return Result("" if replies else str(error), replies, deadlines=guest.deadlines)
        finally:
            del self.guests[guest]
            self._runner.release(guest)
        followed = calls.dump_followed(guest.followed_streams, guest.followed_streams)
        return Result(replies=replies, followed=followed, deadlines=guest.deadlines)

    async def _run(self, guest: Guest, request: Forward, replies: list[bytes]) -> None:
        """Run a prefix of a request's commands, and add their replies. After a WATCH come the tokens of its keys."""
        first = guest.first_command(request, self._watches.check_for(request.watched or ()))
        for name in request.watched or ():
            self._waiting.watch(guest, name)  # the transaction may have to wait
        replies.append(await guest.run(first))
        if first[0].lower() == b"watch":
            for name in map(guest.db.name, first[1:] if guest.watched else ()):
                replies.append(self._watches.watch(name, guest.user) if guest.takes_tokens else guest.db.digest(name))
        size = len(replies[0])
        turn_ends = time.monotonic() + TURN_S
        for unit in request.more:
            if size > MAX_REQUEST_BYTES:
                return
            if time.monotonic() > turn_ends:
                await asyncio.sleep(0)
                turn_ends = time.monotonic() + TURN_S
            replies += (encoded := [await guest.run(args) for args in unit])
            size += sum(map(len, encoded))
