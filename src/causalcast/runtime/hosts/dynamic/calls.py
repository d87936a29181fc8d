"""This module carries calls: a request from one member to one other, and its reply.

A call has no dot, is in no journal and no backlog, and reaches nobody else. So it is in no order with messages, and it
is lost with its connection. All calls to one member share a *line*: an RPC that stays open. A line is used only while
the link to that member is up, so whoever is barred from the one cannot use the other.

Like all output, a request and its reply wait until their member's journal is on the disk. Those of an *early* call do
not, unless they are behind others on the line that do.
"""

from __future__ import annotations

import asyncio
import itertools
import logging
from typing import TYPE_CHECKING, Final, TypeAlias

import msgspec

from causalcast.model import CallError
from causalcast.runtime.links.rpc import OpenCallLine
from causalcast.runtime.transport.frames import LinkError

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from causalcast.model import ProcessId
    from causalcast.runtime.links.dynamic_mesh import DynamicMesh
    from causalcast.runtime.links.rpc import Rpc

    Handler: TypeAlias = Callable[[ProcessId, bytes], Awaitable[bytes]]

logger = logging.getLogger("causalcast")


class _CallPart(msgspec.Struct, array_like=True, gc=False):
    """A request or its reply. Without a body, the caller has given up, or the callee has refused."""

    number: int
    body: bytes | None = None
    failed: bool = False
    """Whether the handler has raised."""
    early: bool = False
    """Whether the reply to this request may leave before the journal is on the disk. Earlier releases ignore this."""


_PART: Final = msgspec.msgpack.Decoder(_CallPart)


class _Outgoing:
    """A line at the end that calls."""

    def __init__(self) -> None:
        self.rpc: Rpc | None = None
        """The connection of the line, while it is open."""
        self.tried = asyncio.Event()
        """Set once the line has opened, or has failed to."""
        self.reason = "the line was closed"
        self.replies: dict[int, asyncio.Future[_CallPart]] = {}
        """The calls that wait for their reply, by number."""


class CallLines:
    """The lines of one member, in both directions. There is at most one outgoing line to each other member."""

    def __init__(self, mesh: DynamicMesh) -> None:
        self.handler: Handler | None = None
        self._mesh = mesh
        self._lines: dict[ProcessId, _Outgoing] = {}
        self._numbers = itertools.count(1)

    async def call(self, member: ProcessId, request: bytes, *, early: bool = False) -> bytes:
        """Send `request` to `member`, and return the reply.

        Raises `CallError`, which says whether it may have arrived.
        """
        if not self._mesh.is_connected(member):
            raise CallError(f"there is no link to {member}", delivered=False)
        if (line := self._lines.get(member)) is None:
            line = _Outgoing()
            self._lines[member] = line
            self._mesh.spawn(self._keep(member, line)).add_done_callback(lambda _: self._close(member, line))
        await line.tried.wait()
        if (rpc := line.rpc) is None or rpc.error is not None:
            raise CallError(f"{member} cannot be called: {line.reason}", delivered=False)
        number = next(self._numbers)
        reply: asyncio.Future[_CallPart] = asyncio.get_running_loop().create_future()
        line.replies[number] = reply
        rpc.send(_CallPart(number, request, early=early), early=early)
        try:
            part = await reply
        finally:
            if line.replies.pop(number, None) is not None and rpc.error is None:
                rpc.send(_CallPart(number), early=early)
        if part.body is None:
            why = "has failed to reply; see its log" if part.failed else "takes no calls now"
            raise CallError(f"{member} {why}", delivered=part.failed)
        return part.body

    async def _keep(self, member: ProcessId, line: _Outgoing) -> None:
        """Open the line to `member`, and pass each reply to its call until the line breaks."""
        if (address := self._mesh.address_of(member)) is None:
            return
        try:
            async with self._mesh.rpc(address, OpenCallLine()) as rpc:
                await rpc.read(_PART)
                if rpc.peer != member or not self.is_linked(rpc):
                    raise LinkError(f"{rpc.peer} listens in its place")
                rpc.acknowledges_at_once = False
                line.rpc = rpc
                line.tried.set()
                while True:
                    part = await self._read(rpc)
                    if (reply := line.replies.pop(part.number, None)) is not None and not reply.done():
                        reply.set_result(part)
        except LinkError as error:
            line.reason = error.reason

    def _close(self, member: ProcessId, line: _Outgoing) -> None:
        """Forget a line that has ended, and fail the calls that wait on it."""
        del self._lines[member]
        line.rpc = None
        line.tried.set()
        while line.replies:
            if not (reply := line.replies.popitem()[1]).done():
                reply.set_exception(CallError(f"{member} has not replied: {line.reason}", delivered=True))

    async def _read(self, rpc: Rpc) -> _CallPart:
        part = await rpc.read(_PART)
        if not rpc.inbox:
            self._mesh.update_reading()
        return part

    def is_linked(self, rpc: Rpc) -> bool:
        """Return whether the other end of `rpc` is the same process as the other end of a link that is up."""
        mesh = self._mesh
        return (
            mesh.is_connected(rpc.peer)
            and mesh.links[rpc.peer].incarnation == rpc.hello.incarnation
            and rpc.hello.roster == mesh.me.roster
        )

    async def serve(self, rpc: Rpc) -> None:
        """Answer the calls on a line until it ends, which raises `LinkError`."""
        if not self.is_linked(rpc):
            raise LinkError(f"{self._mesh.me.name} has no link to {rpc.peer}")
        running: dict[int, asyncio.Task[None]] = {}

        async def answer(handler: Handler, number: int, request: bytes, *, early: bool) -> None:
            try:
                rpc.send(_CallPart(number, await handler(rpc.peer, request)), early=early)
            except Exception as error:
                logger.error("%s: the handler of a call of %s has raised %r", self._mesh.me.name, rpc.peer, error)
                rpc.send(_CallPart(number, failed=True))
            running.pop(number, None)

        rpc.keep_open()
        rpc.acknowledges_at_once = False
        rpc.send(_CallPart(0))
        try:
            while True:
                part = await self._read(rpc)
                if part.body is None:
                    if part.number in running:
                        running.pop(part.number).cancel()
                elif self.handler is None or not self.is_linked(rpc):
                    rpc.send(_CallPart(part.number))
                else:
                    answering = answer(self.handler, part.number, part.body, early=part.early)
                    running[part.number] = self._mesh.spawn(answering)
        finally:
            for task in running.values():
                task.cancel()
