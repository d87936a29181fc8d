"""This module is a home's side of a request: which requests it takes, and how it runs them."""

from __future__ import annotations

import asyncio
import contextlib
import logging
import time
from collections import defaultdict
from collections.abc import Iterator
from functools import partial
from typing import TYPE_CHECKING, Final

import msgspec

from causalcast.store.data.operations import LACKS_SCRIPT, Forward, ForwardAnswer, LogId, Name, ScriptChange, Term
from causalcast.store.engine.client import Block
from causalcast.store.engine.core import SiteCore
from causalcast.store.engine.homes.directory import HomeDirectory
from causalcast.store.engine.homes.pending import PendingRequests
from causalcast.store.engine.homes.staging import Inbox, Staging, WaitingRequest
from causalcast.store.engine.homes.terms import HomeTerms
from causalcast.store.engine.remote.execution import RemoteClient, load_scripts
from causalcast.store.engine.remote.requests import MAX_REQUEST_BYTES
from causalcast.store.engine.runner import CommandRunner
from causalcast.store.errors import (
    AbortError,
    OverrunError,
    ReplyError,
    TooLargeError,
)
from causalcast.store.lua.trial import Trials
from causalcast.store.resp import Arguments, Reply, encode
from causalcast.support.waiting import QUICK_POLL_S, poll_until

if TYPE_CHECKING:
    from causalcast.store.lua.runner import Scripts

logger = logging.getLogger("causalcast")

MAX_REQUEST_S: Final = 0.25
"""The processor time after which a home answers the part of a request that it has done, and serves other clients."""


def is_replay(request: Forward) -> bool:
    """Whether a request is for the site that replays lost writes, which is no home."""
    return bool(request.commands) and request.commands[0][0].lower() == b"causal"


class HomeServing:
    """The requests that wait or run at this site as their home.

    A home with one site runs a request at once. A home with several sites keeps it in an inbox, and runs it within its
    next entry. Either way, the answer is in the same message as the effects.
    """

    def __init__(
        self,
        core: SiteCore,
        runner: CommandRunner,
        directory: HomeDirectory,
        staging: Staging,
        scripts: Scripts,
        trials: Trials,
        pending: PendingRequests,
    ) -> None:
        self._runner = runner
        self._replica = core.replica
        self._sites = core.sites
        self._config = core.config
        self._name = core.name
        self._databases = core.databases
        self._writer = core.writer
        self._directory = directory
        self._staging = staging
        self._scripts = scripts
        self._trials = trials
        self._pending = pending
        self.home: str | None = None
        """The home whose request is running, if one is."""
        self.on_trial: set[asyncio.Task[None]] = set()
        """The tasks of the requests whose scripts are being tried in a copy of the process. See `lua.trial`."""
        self._inboxes: defaultdict[tuple[LogId, Term], Inbox] = defaultdict(Inbox)
        """The inbox of each term that this site leads."""

    def propose(self) -> None:
        """Send the entries that are due from this site, and drop the inboxes of ended terms."""
        logs = self._directory.logs
        for log, term in list(self._inboxes):
            if log not in logs or term != logs[log].log.promised:
                del self._inboxes[log, term]
        for terms in self._directory.current.values():
            if terms.may_append and not terms.single:
                inbox = self._inbox(terms)
                must_evict = terms.log.id.home == self._directory.exact_home and self._must_evict()
                if inbox.requests or inbox.expired or terms.log.suspicions or must_evict:
                    # Within an entry no ordinary key may be evicted.
                    self._staging.has_memory = not self._config.maxmemory or self._runner.make_room()
                    self._staging.append(terms, inbox, self._run_request, self._evict_exact_keys)

    def _must_evict(self) -> bool:
        """Whether memory is over its limit and a key of the exact home is to go, perhaps after writes to free keys."""
        is_full = 0 < self._config.maxmemory < self._databases.used_memory
        return is_full and self._runner.make_room() and self._staging.is_eviction_due

    def _evict_exact_keys(self) -> None:
        """Within an entry of the exact home, evict the keys that `make_room` has had to leave."""
        if self._staging.is_exact and self._config.maxmemory and self._staging.is_eviction_due:
            with contextlib.suppress(TooLargeError):
                self._runner.make_room()

    def _inbox(self, terms: HomeTerms) -> Inbox:
        return self._inboxes[terms.log.id, terms.log.promised]

    def expires(self, home: str, name: Name) -> bool:
        """Return whether this site is to remove an expired key of a home at once.

        If this site leads a home with several sites, the key is removed in the next entry.
        """
        if (terms := self._directory.current.get(home)) and terms.leads and not terms.single:
            self._inbox(terms).expired[name] = None
        return self._directory.is_direct(home)

    def serve(self, waiting: WaitingRequest) -> None:
        """Run a request, or keep it for the next entry, if it is meant for this site and its present term.

        Any other request is dropped. Its sender notices that the term has ended, and sends it again.
        """
        request = waiting.forward
        directory = self._directory
        if request.term is None:
            is_outdated = directory.table is not None and not is_replay(request)  # with a table, a request names a term
            if request.home != self._name or is_outdated:
                return
        else:
            # A log that a pending version has stopped may go on after all, so its requests must not be dropped.
            terms = directory.logs.get(LogId(request.term[0], request.home))
            if not terms or not terms.leads:
                return
            names_current_term = request.term == (terms.log.id.version, terms.log.promised)
            if not names_current_term:
                return
            if not terms.single:
                self._inbox(terms).requests.append(waiting)
                return
        self._writer.follow_up()
        self._run_request(waiting)

    def _run_request(self, waiting: WaitingRequest) -> None:
        """Run a request, all or nothing, and add its answer to the batch.

        A request that comes after its last moment gets an answer without a reply, since its client may have given up.
        So does one that was routed by other tables than this site has, since its keys may be closed or elsewhere.
        """
        (request, origin, tried) = waiting
        self._scripts.hurried = not tried
        try:
            with self._runner.atomic():
                if self._replica.now > request.not_after_ms or self._is_misrouted(request):
                    self._reply(ForwardAnswer(origin, request.number, None, None, []))
                else:
                    self._reply(self.answer(request, origin))
        except ReplyError as error:
            self._reply(ForwardAnswer(origin, request.number, encode(error), None, []))
        except OverrunError as overrun:
            task = asyncio.create_task(self._serve_after_trial(request, origin, str(overrun)))
            self.on_trial.add(task)
            task.add_done_callback(self.on_trial.discard)
        except Exception as error:  # or the request would end one successor after the other
            logger.error("a request of %s failed: %r (this is a defect)", origin, error)
            refusal = ReplyError(f"ERR internal error; see the log of {self._name}")
            self._reply(ForwardAnswer(origin, request.number, encode(refusal), None, []))
        finally:
            self._scripts.hurried = False

    def _is_misrouted(self, request: Forward) -> bool:
        directory = self._directory
        return request.term is not None and (request.view != directory.view or directory.is_closed(request.home))

    def _reply(self, answer: ForwardAnswer) -> None:
        """Add an answer to the batch.

        One for this site counts at once, unless it is part of an entry that is not decided.
        """
        replica = self._replica
        replica.emit(answer)
        if self._staging.home is not None:
            return
        if answer.to == replica.identity:
            self._pending.answered(answer, replica.now)
        else:
            self._sites.expedite()

    def change_scripts(self, change: ScriptChange) -> None:
        """Load a script, or forget all, as a decided entry says."""
        if change.source is None:
            self._scripts.reset()
            return
        with contextlib.suppress(ReplyError):  # a site without the script says NOSCRIPT, and clients load it again
            self._scripts.load(change.source)

    def answer(self, request: Forward, origin: str) -> ForwardAnswer:
        """Run a request, and return its answer. Call this within `Engine.atomic`."""
        answer = ForwardAnswer(origin, request.number, None)
        mark = self._replica.mark()
        if not load_scripts(request, self._scripts):
            return ForwardAnswer(origin, request.number, LACKS_SCRIPT, None, [])
        with self._as_home(request):
            client = RemoteClient(self._runner, request, origin)
            first = client.first_command(request, self._staging.has_changed)
            if request.watched and request.applied is not None and not client.disturbed:
                client.disturbed = self._replica.has_unseen_write(request.watched, origin, request.applied)
            reply = self._run(client, first)
            self._staging.require_own(mark)
            if isinstance(reply, Block):
                answer.block = reply[:3]
                reply = None
            answer.reply = encode(reply, request.resp3)
            answer.more = self._run_more(request, origin, len(answer.reply), client.deadlines)
            answer.deadlines = client.deadlines or None
        return answer

    @contextlib.contextmanager
    def _as_home(self, request: Forward) -> Iterator[None]:
        self.home = request.home if request.term else None
        try:
            yield
        finally:
            self.home = None

    async def _serve_after_trial(self, request: Forward, origin: str, script: str) -> None:
        """Try a request whose script takes long in a copy of the process, and then serve or refuse it."""
        refusal = None
        try:
            # Otherwise the trials of requests whose clients have given up could pile up.
            async with asyncio.timeout(self._config.home_timeout / 1000):
                await self._trials.require_end(
                    partial(self.answer, msgspec.structs.replace(request, more=[]), origin), script
                )
                await poll_until(self._sites.has_room, every_s=QUICK_POLL_S)
        except TimeoutError:
            request.not_after_ms = 0  # the answer says that it has not run
        except AbortError as error:
            refusal = encode(error)
        with self._writer.step():
            if refusal is None:
                # NOLOOP takes the writes before an answer in its batch for the request's own.
                self._writer.close_batch()
                self.serve(WaitingRequest(request, origin, tried=True))
                self.propose()
            elif self._sites.has_room():
                self._reply(ForwardAnswer(origin, request.number, refusal, None, []))

    def _run(self, client: RemoteClient, args: Arguments) -> Reply:
        client.note_deadlines(args)
        return self._runner.execute(client, args)

    def _run_more(self, request: Forward, origin: str, size: int, deadlines: dict[bytes, int]) -> list[bytes]:
        """Run a prefix of `request.more` within `atomic`, and return its replies. `size` is that of the first reply.

        The deadlines of popped keys are added to `deadlines`.

        A command that needs a trial or is rolled back ends the prefix. Its client sends it again, as the first command
        of another request.
        """
        replies: list[bytes] = []
        if not request.more:
            return replies
        client = RemoteClient(self._runner, request, origin)
        client.deadlines = deadlines
        batch = self._replica.batch
        ends = time.thread_time() + MAX_REQUEST_S
        self._scripts.hurried = True
        with contextlib.suppress(ReplyError, OverrunError):
            for unit in request.more:
                if len(batch) + size > MAX_REQUEST_BYTES or time.thread_time() > ends:
                    break
                with self._runner.atomic():
                    mark = self._replica.mark()
                    encoded = [encode(self._run(client, args), request.resp3) for args in unit]
                    self._staging.require_own(mark)
                    size += sum(map(len, encoded))
                    if len(batch) + size > self._replica.value_limit:
                        raise TooLargeError(self._replica.value_limit)
                replies += encoded
        return replies
