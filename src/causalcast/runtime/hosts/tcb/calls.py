"""This module carries calls: a request from one member to one other, and its reply.

A call has no dot, is in no journal and no backlog, and reaches nobody else. So it is in no order with messages, and it
is lost with its connection. Calls travel on a *line*: an RPC that stays open. A line is used only while the link to its
member is up, so whoever is barred from the one cannot use the other.

There are two *lanes* to each member, each with a line of its own: one for bulk calls, and one for all others. So a
small call waits neither behind messages nor behind a large call. The price is a connection for each lane that is used.

Either end of a line may call. A member that needs a line dials. If its peer has dialled their link, it also *rings*,
which asks the peer to dial, since the peer may be behind NAT. The first line that opens is used.

A *patient* call outlasts its line. The callee keeps the reply until that is acknowledged, and the caller asks for it on
the next line. The request itself is never sent again, so the handler runs at most once.

Like all output, a request and its reply wait until their member's journal is on the disk. Those of an *early* call do
not, unless they are behind others on the line that do.
"""

from __future__ import annotations

import asyncio
import itertools
import logging
import secrets
import time
from collections import deque
from contextlib import suppress
from typing import TYPE_CHECKING, Final, TypeAlias

import msgspec

from causalcast.model import CallError
from causalcast.runtime.limits import ABSENT_S, CALL_WINDOW_BYTES, KEPT_REPLIES, PATIENT_CALL_S
from causalcast.runtime.links.rpc import OpenCallLine
from causalcast.runtime.transport.frames import LinkError
from causalcast.support.waiting import SLOW_POLL_S, poll_until

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from causalcast.model import ProcessId
    from causalcast.runtime.links.dynamic_mesh import DynamicMesh
    from causalcast.runtime.links.rpc import Rpc

    Handler: TypeAlias = Callable[[ProcessId, bytes], Awaitable[bytes]]
    Lane: TypeAlias = tuple[ProcessId, bool]
    """A member, and whether the lane is the one for bulk calls."""

logger = logging.getLogger("causalcast")


class _CallPart(msgspec.Struct, array_like=True, gc=False):
    """A request or its reply. Without a body, the caller has cancelled, or the callee has refused."""

    number: int
    """Positive for a call by the end that has dialled the line, and negative for one by the other end."""
    body: bytes | None = None
    failed: bool = False
    """Whether the handler has raised."""
    early: bool = False
    """Whether the reply to this request may leave before the journal is on the disk."""
    patient: bool = False
    """Whether the reply is to be kept. Without a body, the caller asks for the kept reply of a line that broke."""


_PART: Final = msgspec.msgpack.Decoder(_CallPart)
_RING_BITS: Final = {False: 1, True: 2}
"""By whether a lane is for bulk calls, its bit in a ring."""


class _CallLine:
    """One end of an open line."""

    def __init__(self, rpc: Rpc, *, dialled: bool) -> None:
        self.rpc = rpc
        self.sign = 1 if dialled else -1
        """The sign of the numbers of this end's calls."""
        self.turn = asyncio.Lock()
        """Keeps the order of the requests that wait for room."""
        self.replies: dict[int, asyncio.Future[_CallPart]] = {}
        """The calls that wait for their reply, by number."""
        self.handlers: dict[int, asyncio.Task[None]] = {}
        """The calls of the other end that are being answered, by number."""
        self.kept: deque[tuple[int, int]] = deque()
        """For each kept reply that was sent here, the number of its frame and of its call."""


class _Opening:
    """An attempt to get a line for a lane."""

    def __init__(self) -> None:
        self.over = asyncio.Event()
        """Set once the lane has a line, or the attempt has failed."""
        self.reason = "the connection was closed"
        self.is_outdated = False
        """Whether the link has come up anew since the attempt began, so that its failure says nothing about now."""


class CallLines:
    """The lines of one member. A lane has at most one line that this member has dialled."""

    def __init__(self, mesh: DynamicMesh) -> None:
        self._handler: Handler | None = None
        self._mesh = mesh
        self._lines: dict[Lane, list[_CallLine]] = {}
        """The lines on which this member may call. It uses the first of a lane, so that its calls keep their order."""
        self._openings: dict[Lane, _Opening] = {}
        """The lanes for which this member dials, or has dialled a line that is still open."""
        self._numbers = itertools.count(1 + secrets.randbits(62))
        """A callee may have missed this member's restart, and still keep a reply under a number of the earlier run."""
        self._kept: dict[tuple[ProcessId, int], bytes | None] = {}
        """By caller and number, the replies to patient calls that may not have arrived; the oldest first.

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
        """Send `request`, and return its reply. Raises `CallError` if the line breaks."""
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
        """Return the kept reply of a patient call whose line has broken, or `None` if there is none to be had.

        After a silence the link may take long to return. A line that broke otherwise has mostly lost its process.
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
        """End the lines to the earlier run of `member`. If its address has changed, nothing else would for a while."""
        self._kept = {call: reply for call, reply in self._kept.items() if call[0] != member}
        self._outdate_openings(member)
        for bulk in (False, True):
            for line in list(self._lines.get((member, bulk), ())):
                self._mesh.end_rpc(line.rpc, f"{member} was started again")

    def reconnected(self, member: ProcessId) -> None:
        """Send something on each line to `member`, so that a dead line breaks now, and not under the next call.

        A member tells of its restart only on its first connection, which this end may never have seen open.
        """
        self._outdate_openings(member)
        for bulk in (False, True):
            for line in self._lines.get((member, bulk), ()):
                if line.rpc.error is None:
                    line.rpc.send(_CallPart(0), early=True)  # this cancels a call that nobody has made

    # ------------------------------------------------------------------ opening a line

    async def _line_for(self, lane: Lane) -> _CallLine:
        """Return the line of `lane`, and open one if needed. Raises `CallError`."""
        member, bulk = lane
        may_try_again = True
        while True:
            if not self._mesh.is_connected(member):
                raise CallError(f"there is no link to {member}", delivered=False)
            if lane in self._lines:
                return self._lines[lane][0]
            opening = self._openings.get(lane)
            if opening is None or opening.over.is_set():  # one whose line has ended takes a moment to go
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
        """Dial a line, and use it until it breaks. If the dial fails, give the peer the time to answer a ring."""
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
        """Use a line that another member has dialled until it ends, which raises `LinkError`."""
        if not self._mesh.is_linked(rpc):
            raise LinkError(f"{self._mesh.me.name} has no link to {rpc.peer}")
        rpc.keep_open()
        rpc.send(_CallPart(0))
        await self._use(_CallLine(rpc, dialled=False), (rpc.peer, request.bulk) if request.both_ways else None)

    # ------------------------------------------------------------------ an open line

    async def _use(self, line: _CallLine, lane: Lane | None) -> None:
        """Answer requests and pass on replies until the line breaks. With a `lane`, this member may call on it."""
        rpc = line.rpc
        if self._mesh.predates_restart(rpc):  # the last bytes of the earlier run were late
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
            if call in self._patient_handlers:  # this end has yet to notice that the first line broke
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
        """End the calls in both directions of a line that has ended."""
        for task in line.handlers.values():
            task.cancel()
        reason = "the connection was closed" if line.rpc.error is None else line.rpc.error.reason
        while line.replies:
            if not (reply := line.replies.popitem()[1]).done():
                reply.set_exception(CallError(f"{line.rpc.peer} has not replied: {reason}", delivered=True))
