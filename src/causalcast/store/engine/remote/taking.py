"""This module gives each element that another site has popped an owner: its client, or else its key again.

A pop that has been sent is awaited for as long as its client stays. If the client goes first, this site waits on in its
place, and puts the element back by an ordinary write.
"""

import asyncio
import logging
from collections.abc import Callable, Coroutine
from typing import Any, Final

from causalcast import CausalcastError
from causalcast.store.data.operations import Forward
from causalcast.store.engine.access.acl import User
from causalcast.store.engine.client import Client, Wait
from causalcast.store.engine.core import SiteCore
from causalcast.store.engine.remote.draining import Draining
from causalcast.store.engine.remote.pops import Popped, undoing
from causalcast.store.engine.runner import CommandRunner
from causalcast.store.errors import NotRunError, ReplyError, UnansweredError, shown
from causalcast.store.resp import Arguments, encode
from causalcast.support.waiting import Backoff, result_of

logger = logging.getLogger("causalcast")

MAX_ABANDONED: Final = 10_000
"""The most pops that are awaited for clients that have gone."""
FIRST_RETRY_S: Final = 0.1
MAX_RETRY_S: Final = 5.0
"""The pause before another attempt to put an element back doubles up to this."""
_PASSING: Final = (
    b"-LOADING",
    b"-HOMEDOWN",
    b"-PLACEDOWN",
    b"-TRYAGAIN",
    b"-OOM",
    b"-BACKLOG",
    b"-MISCONF",
    b"-NOREPL",
)
"""The errors that may end by themselves."""
_EVERY_RIGHT: Final = (b"on", b"~*", b"&*", b"+@all")


class Taking:
    """The pops that this site's clients have at other sites."""

    def __init__(self, core: SiteCore, runner: CommandRunner, draining: Draining) -> None:
        self._writer = core.writer
        self._statistics = core.statistics
        self._runner = runner
        self._draining = draining
        self.tasks: set[asyncio.Task[Any]] = set()
        """The requests and the returns that are under way. They must be cancelled when the site ends."""
        self._abandoned = 0

    async def own[T](
        self,
        client: Client,
        request: Forward,
        asking: Coroutine[Any, Any, T],
        popped_of: Callable[[T], Popped],
        withdraw: Callable[[], Coroutine[Any, Any, None]] | None = None,
    ) -> T:
        """Return the result of `asking`. If the caller is cancelled, `asking` goes on, and its elements go back.

        `withdraw` is then called to end a request that would block for ever.
        """
        task = self._start(asking)
        try:
            return await result_of(task)
        except asyncio.CancelledError:
            client.has_gone = True
            if self._abandoned >= MAX_ABANDONED:
                logger.warning("%d pops await an answer for clients that have gone; one more is dropped", MAX_ABANDONED)
                task.cancel()
            elif not task.cancelled():
                self._abandoned += 1
                self._start(self._return_elements(request, task, popped_of))
                if withdraw is not None:
                    self._start(withdraw())
            raise

    def _start[T](self, work: Coroutine[Any, Any, T]) -> asyncio.Task[T]:
        task = asyncio.create_task(work)
        self.tasks.add(task)
        task.add_done_callback(self.tasks.discard)
        return task

    async def _return_elements[T](
        self, request: Forward, asking: asyncio.Task[T], popped_of: Callable[[T], Popped]
    ) -> None:
        try:
            with self._draining.request():
                for key, args in undoing(request, popped_of(await asking)):
                    await self._put_back(request.database, key, args)
        except NotRunError, UnansweredError, ReplyError, CausalcastError:
            pass  # no element has come, or the group has ended
        finally:
            self._abandoned -= 1

    async def _put_back(self, database: int, key: bytes, args: Arguments) -> None:
        """Run a write as a client would, again and again while it certainly has not run."""
        client = Client(self._runner, User(b"returning", _EVERY_RIGHT), database)
        client.id = next(self._runner.client_ids)
        client.awaits_every_answer = True
        backoff = Backoff(FIRST_RETRY_S, MAX_RETRY_S)
        while (reply := await self._execute(client, args)).startswith(_PASSING) and b"may have run" not in reply:
            await backoff.pause()
        if reply.startswith(b":"):
            self._statistics.events["returned_pops"] += 1
        else:
            logger.warning(
                "what was popped for a client that has gone may be missing from '%s': %s", shown(key), shown(reply)
            )

    async def _execute(self, client: Client, args: Arguments) -> bytes:
        """Return the reply to a command in RESP."""
        try:
            reply = self._runner.execute_again(client, args)
            while isinstance(reply, Wait):
                self._writer.end()
                reply = await reply.start()
        except ReplyError as error:
            reply = error
        self._writer.end()
        return encode(reply)
