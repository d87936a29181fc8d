"""This module carries calls: a request from one member to one other member, and its reply.

A call has no dot, is in no journal and no backlog, and reaches nobody else. So it is not ordered with messages, and it
is lost with its connection. Calls travel on a *call connection*, which is an RPC that stays open. It is used only while
the durable link to its member is up, so a peer that is barred from the link cannot make calls either.

There are two *lanes* to each member, each with a connection of its own: one for bulk calls, and one for all others. So
a small call waits neither behind messages nor behind a large call. The price is a connection for each lane that is
used.

Either end of a connection may call. A member that needs a connection dials. If its peer has dialled their link, it also
sends a `RING` frame, which asks the peer to dial, since the peer may be behind NAT. The first connection that opens is
used.

A *patient* call survives the loss of its connection. The callee keeps the reply until that is acknowledged, and the
caller asks for it on the next connection. The request itself is never sent again, so the handler runs at most once.

Like all output, a request and its reply wait until their member's journal is synced to disk. The request and reply of
an *early* call do not wait, unless they are queued behind other output that does.
"""

import asyncio
import itertools
import logging
import secrets
import time
from collections import deque
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Final

import msgspec

from causalcast.model import CallError, ProcessId
from causalcast.runtime.limits import ABSENT_S, CALL_WINDOW_BYTES, KEPT_REPLIES, PATIENT_CALL_S
from causalcast.runtime.links.dynamic_mesh import DynamicMesh
from causalcast.runtime.links.rpc import OpenCallLine, Rpc
from causalcast.runtime.transport.frames import LinkError
from causalcast.support.waiting import SLOW_POLL_S, poll_until

type Handler = Callable[[ProcessId, bytes], Awaitable[bytes]]
type Lane = tuple[ProcessId, bool]
"""The key of a connection for calls: the peer, and whether the connection is for bulk calls."""

logger = logging.getLogger("causalcast")


class _CallPart(msgspec.Struct, array_like=True, gc=False):
    """A request or its reply. Without a body, the caller has cancelled, or the callee has refused."""

    number: int
    """The call's number: positive if the caller has dialled the connection, and negative if it has accepted it."""
    body: bytes | None = None
    failed: bool = False
    """In a reply: whether the callee's handler has raised an exception."""
    early: bool = False
    """Whether the reply to this request may be sent before the journal is synced to disk."""
    patient: bool = False
    """Whether the callee must keep its reply for a reconnect. Such a request without a body fetches a kept reply."""


_PART: Final = msgspec.msgpack.Decoder(_CallPart)
_RING_BITS: Final = {False: 1, True: 2}
"""The flag in a `RING` frame that asks the peer to dial a connection for bulk calls (`True`) or for other calls."""


class _CallLine:
    """One end of an open connection for calls, with the calls in progress in both directions."""

    def __init__(self, rpc: Rpc, *, dialled: bool) -> None:
        self.rpc = rpc
        self.sign = 1 if dialled else -1
        """The sign of this end's call numbers: 1 if this end has dialled the connection, and otherwise -1."""
        self.turn = asyncio.Lock()
        """A lock that keeps the order of the requests that wait for the send window."""
        self.replies: dict[int, asyncio.Future[_CallPart]] = {}
        """The calls that wait for their reply, by number."""
        self.handlers: dict[int, asyncio.Task[None]] = {}
        """The running handlers of the peer's calls, by call number."""
        self.kept: deque[tuple[int, int]] = deque()
        """For each reply that is kept until acknowledged: the sequence number of its frame, and its call number."""


class _Opening:
    """An attempt to open a connection for calls to a member."""

    def __init__(self) -> None:
        self.over = asyncio.Event()
        """Set once the connection for calls is open, or the attempt has failed."""
        self.reason = "the connection was closed"
        self.is_outdated = False
        """Whether the peer's link has reconnected since this connection attempt began, so that a retry may succeed."""


class CallLines:
    """A member's connections for request-reply calls. It dials at most one per peer and kind (bulk or not)."""

    def __init__(self, mesh: DynamicMesh) -> None:
        self._handler: Handler | None = None
        self._mesh = mesh
        self._lines: dict[Lane, list[_CallLine]] = {}
        """The open connections by peer and kind of call.

        Only the first of each list is used, to keep calls in order.
        """
        self._openings: dict[Lane, _Opening] = {}
        """The connections for calls that this member is dialling, or has dialled and are still open."""
        self._numbers = itertools.count(1 + secrets.randbits(62))
        """Call numbers start at random, since a callee may still keep replies under the numbers of an earlier run."""
        self._kept: dict[tuple[ProcessId, int], bytes | None] = {}
        """The replies kept for callers that may not have received them, by caller and call number, oldest first.

        `None` marks a call whose caller was told that it has no reply, so that it must not run any more.
        """
        self._patient_handlers: dict[tuple[ProcessId, int], asyncio.Task[None]] = {}
        mesh.on_ring = self._dial_back

    def answer_with(self, handler: Handler | None) -> None:
        """Have `handler` reply to the calls of other members."""
        self._handler = handler

    async def call(self, member: ProcessId, request: bytes, *, early: bool, bulk: bool, patient: bool) -> bytes:
        """Send `request` to `member`, and return the reply.

        A request waits here while `CALL_WINDOW_BYTES` are unacknowledged, so that it is never sent if its caller
        cancels it meanwhile. Raises `CallError`, which says whether the request may have arrived.
        """
        line = await self._line_for((member, bulk))
        rpc = line.rpc
        try:
            async with line.turn:
                await rpc.until(lambda: rpc.resend_bytes < CALL_WINDOW_BYTES)
            if rpc.error is not None:
                raise rpc.error
        except LinkError as error:
            raise CallError(f"{member} cannot be called: {error.reason}", delivered=False) from None
        number = next(self._numbers)
        try:
            part = await self._exchange(line, _CallPart(line.sign * number, request, early=early, patient=patient))
        except CallError:
            kept = await self._ask_again((member, bulk), number) if patient else None
            if kept is None:
                raise
            return kept
        if part.body is None:
            why = "has failed to reply; see its log" if part.failed else "accepts no calls now"
            raise CallError(f"{member} {why}", delivered=part.failed)
        return part.body

    @staticmethod
    async def _exchange(line: _CallLine, request: _CallPart) -> _CallPart:
        """Send `request`, and return its reply. Raises `CallError` if the connection breaks."""
        rpc = line.rpc
        if rpc.error is not None:
            raise CallError(f"{rpc.peer} has not replied: {rpc.error.reason}", delivered=True)
        reply: asyncio.Future[_CallPart] = asyncio.get_running_loop().create_future()
        line.replies[request.number] = reply
        rpc.send(request, early=request.early)
        try:
            return await reply
        finally:
            if line.replies.pop(request.number, None) is not None and rpc.error is None:
                rpc.send(_CallPart(request.number), early=request.early)

    async def _ask_again(self, lane: Lane, number: int) -> bytes | None:
        """Fetch the reply that the callee has kept after a call's connection broke, or return `None` if there is none.

        After a silence, the link may take long to reconnect. A connection that broke otherwise usually means that the
        peer's process has ended.
        """
        member, _ = lane
        mesh = self._mesh
        health = mesh.health(member)
        deadline = time.monotonic() + (PATIENT_CALL_S if health.quiet_s > ABSENT_S else health.patience_s)

        def is_decided() -> bool:
            return member not in mesh.links or not mesh.health(member).is_silent

        while await poll_until(is_decided, every_s=SLOW_POLL_S, deadline=deadline) and member in mesh.links:
            with suppress(CallError):
                line = await self._line_for(lane)
                return (await self._exchange(line, _CallPart(line.sign * number, patient=True))).body
            if time.monotonic() > deadline:
                break
        return None

    def restarted(self, member: ProcessId) -> None:
        """Close the call connections to the previous run of `member`, which would linger if its address has changed."""
        self._kept = {call: reply for call, reply in self._kept.items() if call[0] != member}
        self._outdate_openings(member)
        for bulk in (False, True):
            for line in list(self._lines.get((member, bulk), ())):
                self._mesh.end_rpc(line.rpc, f"{member} was started again")

    def reconnected(self, member: ProcessId) -> None:
        """Write to each call connection to `member`, so that a dead one fails now, and not during the next call.

        A member reports its restart only on its first connection, which this end may never have seen open.
        """
        self._outdate_openings(member)
        for bulk in (False, True):
            for line in self._lines.get((member, bulk), ()):
                if line.rpc.error is None:
                    # Test the connection by cancelling the nonexistent call 0, which the peer ignores.
                    line.rpc.send(_CallPart(0), early=True)

    # ------------------------------------------------------------------ opening a connection

    async def _line_for(self, lane: Lane) -> _CallLine:
        """Return the call connection for a peer and kind of call, and open one if needed. Raises `CallError`."""
        member, bulk = lane
        may_try_again = True
        while True:
            if not self._mesh.is_connected(member):
                raise CallError(f"there is no link to {member}", delivered=False)
            if lane in self._lines:
                return self._lines[lane][0]
            opening = self._openings.get(lane)
            # A connection attempt stays registered for a moment after its connection has ended, so replace such an
            # attempt.
            if opening is None or opening.over.is_set():
                opening = self._open(lane, has_rung=self._mesh.ring(member, _RING_BITS[bulk]))
            await opening.over.wait()
            if lane in self._lines:
                return self._lines[lane][0]
            if not (opening.is_outdated and may_try_again):
                raise CallError(f"{member} cannot be called: {opening.reason}", delivered=False)
            may_try_again = False

    def _outdate_openings(self, member: ProcessId) -> None:
        for bulk in (False, True):
            if (opening := self._openings.get((member, bulk))) is not None:
                opening.is_outdated = True

    def _dial_back(self, member: ProcessId, bits: int) -> None:
        for bulk, bit in _RING_BITS.items():
            if bits & bit and (member, bulk) not in self._openings:
                self._open((member, bulk), has_rung=False)

    def _open(self, lane: Lane, *, has_rung: bool) -> _Opening:
        opening = _Opening()
        self._openings[lane] = opening

        def ended(_: object) -> None:
            if self._openings.get(lane) is opening:
                del self._openings[lane]
            opening.over.set()

        self._mesh.spawn(self._dial(lane, opening, has_rung=has_rung)).add_done_callback(ended)
        return opening

    async def _dial(self, lane: Lane, opening: _Opening, *, has_rung: bool) -> None:
        """Dial a call connection and serve it until it breaks. If the dial fails, give the peer time to dial back."""
        member, bulk = lane
        mesh = self._mesh
        try:
            if (address := mesh.address_of(member)) is None:
                return
            async with mesh.rpc(address, OpenCallLine(bulk=bulk, both_ways=True)) as rpc:
                await rpc.read(_PART)
                if rpc.peer != member or not self._mesh.is_linked(rpc):
                    raise LinkError(f"{rpc.peer} listens at its address")
                await self._use(_CallLine(rpc, dialled=True), lane)
        except LinkError as error:
            opening.reason = error.reason
        if has_rung and not opening.over.is_set():
            await mesh.drained(member)
            with suppress(TimeoutError):
                async with asyncio.timeout(mesh.health(member).patience_s):
                    await opening.over.wait()

    async def serve(self, rpc: Rpc, request: OpenCallLine) -> None:
        """Serve a call connection that another member has dialled until it ends, which raises `LinkError`."""
        if not self._mesh.is_linked(rpc):
            raise LinkError(f"{self._mesh.me.name} has no link to {rpc.peer}")
        rpc.keep_open()
        rpc.send(_CallPart(0))
        await self._use(_CallLine(rpc, dialled=False), (rpc.peer, request.bulk) if request.both_ways else None)

    # ------------------------------------------------------------------ an open connection

    async def _use(self, line: _CallLine, lane: Lane | None) -> None:
        """Serve a call connection until it breaks. With a `lane` (peer and kind of call), also make own calls on it."""
        rpc = line.rpc
        # The connection may lead to the peer's previous run, whose last bytes arrived late.
        if self._mesh.predates_restart(rpc):
            raise LinkError(f"{rpc.peer} was started again")
        rpc.acknowledges_at_once = False
        if lane is not None:
            self._lines.setdefault(lane, []).append(line)
            if lane in self._openings:
                self._openings[lane].over.set()
        try:
            while True:
                part = await rpc.read(_PART)
                if not rpc.inbox:
                    self._mesh.update_reading()
                self._take(line, part)
        finally:
            if lane is not None:
                self._lines[lane].remove(line)
                if not self._lines[lane]:
                    del self._lines[lane]
            self._fail_calls(line)

    def _take(self, line: _CallLine, part: _CallPart) -> None:
        call = line.rpc.peer, abs(part.number)
        while line.kept and line.kept[0][0] < line.rpc.next_number - line.rpc.unacknowledged:
            self._kept.pop((line.rpc.peer, line.kept.popleft()[1]), None)
        if part.number * line.sign > 0:
            if (reply := line.replies.pop(part.number, None)) is not None and not reply.done():
                reply.set_result(part)
        elif part.body is None and part.patient:
            # The caller asks for its reply on a new connection before this member has noticed that the old connection
            # broke, so cancel the call's handler.
            if call in self._patient_handlers:
                self._patient_handlers[call].cancel()
            self._reply_and_keep(line, part, self._kept.get(call))
        elif part.body is None:
            if part.number in line.handlers:
                line.handlers.pop(part.number).cancel()
        elif self._handler is None or call in self._kept or not self._mesh.is_linked(line.rpc):
            line.rpc.send(_CallPart(part.number))
        else:
            task = self._mesh.spawn(self._answer(line, self._handler, part))
            line.handlers[part.number] = task
            if part.patient:
                self._patient_handlers[call] = task
                task.add_done_callback(lambda _: self._patient_handlers.pop(call, None))

    def _reply_and_keep(self, line: _CallLine, request: _CallPart, body: bytes | None) -> None:
        self._kept[line.rpc.peer, abs(request.number)] = body
        if len(self._kept) > KEPT_REPLIES:
            del self._kept[next(iter(self._kept))]
        if body is not None:
            line.kept.append((line.rpc.next_number, abs(request.number)))
        line.rpc.send(_CallPart(request.number, body), early=request.early)

    async def _answer(self, line: _CallLine, handler: Handler, request: _CallPart) -> None:
        assert request.body is not None
        rpc = line.rpc
        try:
            body = await handler(rpc.peer, request.body)
            if request.patient:
                self._reply_and_keep(line, request, body)
            else:
                rpc.send(_CallPart(request.number, body), early=request.early)
        except Exception as error:
            logger.error("%s: the handler of a call of %s has raised %r", self._mesh.me.name, rpc.peer, error)
            rpc.send(_CallPart(request.number, failed=True))
        line.handlers.pop(request.number, None)

    @staticmethod
    def _fail_calls(line: _CallLine) -> None:
        """Cancel the handlers and fail the pending calls of a connection that has ended."""
        for task in line.handlers.values():
            task.cancel()
        reason = "the connection was closed" if line.rpc.error is None else line.rpc.error.reason
        while line.replies:
            if not (reply := line.replies.popitem()[1]).done():
                reply.set_exception(CallError(f"{line.rpc.peer} has not replied: {reason}", delivered=True))
