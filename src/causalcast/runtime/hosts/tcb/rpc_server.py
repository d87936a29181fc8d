"""This module dispatches each RPC request of another process to the component that handles it.

The host calls it once for each incoming RPC. It keeps no state between RPCs.
"""

import asyncio
from dataclasses import dataclass

from msgspec.structs import replace

from causalcast.runtime.hosts.tcb.admission import Admission
from causalcast.runtime.hosts.tcb.calls import CallLines
from causalcast.runtime.hosts.tcb.contact_line import ContactLines
from causalcast.runtime.hosts.tcb.fork_detector import ForkDetector
from causalcast.runtime.hosts.tcb.holding import Holding
from causalcast.runtime.hosts.tcb.reachability import Reachability
from causalcast.runtime.limits import HANDSHAKE_S
from causalcast.runtime.links.rpc import (
    REQUEST,
    DialJoiner,
    Fetch,
    FetchTopic,
    OfferLine,
    OpenCallLine,
    OpenRelay,
    Question,
    Request,
    Rpc,
)
from causalcast.runtime.transport.frames import LinkError


@dataclass(frozen=True, slots=True)
class RpcServer:
    """Dispatches RPC requests to the host's components. The server has no state of its own."""

    _lines: ContactLines
    _admission: Admission
    _holding: Holding
    _calls: CallLines
    _reachability: Reachability
    _forks: ForkDetector

    async def serve(self, rpc: Rpc) -> None:
        """Reply to the requests of a caller. Raises `LinkError` and `TimeoutError`.

        Another request may follow a `Question` or a `Fetch`, see `ContactLines`. Otherwise the caller disconnects.
        """
        while True:
            async with asyncio.timeout(HANDSHAKE_S):
                request = await rpc.read(REQUEST)
            await self.reply(rpc, request)
            if not isinstance(request, Question | Fetch):
                return

    async def reply(self, rpc: Rpc, request: Request) -> None:
        """Reply to one request. Raises `LinkError`."""
        if isinstance(request, Question):
            answer = self._admission.answer(rpc, request)
            if request.topics and answer.stage == "member":
                answer = replace(answer, kept=await self._holding.kept_without(rpc.peer, request.topics))
            if request.standing is not None and self._lines.expect_offer(rpc):
                answer = replace(answer, wants_line=True)
            await rpc.write(answer)
        elif isinstance(request, OfferLine):
            await self._lines.keep_offer(rpc)
        elif isinstance(request, DialJoiner):
            raise LinkError(f"{rpc.peer} asks to be dialled on a connection that it has dialled itself")
        elif isinstance(request, Fetch):
            await self._admission.stream(rpc, request)
        elif isinstance(request, FetchTopic):
            await self._holding.serve(rpc, request.topic)
        elif isinstance(request, OpenCallLine):
            await self._calls.serve(rpc, request)
        elif isinstance(request, OpenRelay):
            await self._reachability.serve(rpc, request)
        else:
            await self._forks.serve(rpc, request)
        await rpc.until(lambda: not rpc.unacknowledged)
