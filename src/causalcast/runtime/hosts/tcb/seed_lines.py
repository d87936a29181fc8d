"""A member opens the connections over which a restarted seed joins, since the seed may be unable to dial it (NAT).

A group without a member at a seed keeps calling its seeds, see `split_brain`. A process that is looking for a group
answers such a call with `wants_line`. The member then connects with `OfferLine`, and serves the seed's requests on that
connection as if the seed had dialled it. When the connection ends, the member offers the next one, until the seed
declines. The member also dials their link, when the seed asks with `DialJoiner`.

So the steps of a join do not depend on who dials. `ContactLines` is the seed's side.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import TYPE_CHECKING

from causalcast.model import ProcessId
from causalcast.runtime.limits import HANDSHAKE_S, REDIAL_FIRST_S
from causalcast.runtime.links.rpc import ACCEPTANCE, REQUEST, DialJoiner, Fetch, OfferLine, Question, Request, Rpc
from causalcast.runtime.transport.address import Address
from causalcast.runtime.transport.frames import LinkError

if TYPE_CHECKING:
    from causalcast.runtime.hosts.tcb.core import MemberCore


class SeedLines:
    """The reverse connections that a member opens so that its restarted seeds can join, at most one to each seed."""

    def __init__(self, host: MemberCore, reply: Callable[[Rpc, Request], Awaitable[None]]) -> None:
        """`reply` answers one request of a joiner."""
        self._host = host
        self._mesh = host.mesh
        self._reply = reply
        self._joiners: dict[Address, set[ProcessId]] = {}
        """For each seed that this member has a reverse connection to, the joining identities that it dials there."""

    def offer(self, seed: Address) -> None:
        """Keep a reverse connection open to `seed`, for as long as the seed wants one for its join."""
        if seed not in self._joiners:
            self._joiners[seed] = set()
            self._mesh.spawn(self._keep_offering(seed))

    async def _keep_offering(self, seed: Address) -> None:
        try:
            while self._host.membership.is_member and await self._serve_one_line(seed):
                await asyncio.sleep(REDIAL_FIRST_S)
        finally:
            self._stop_dialling(seed)
            del self._joiners[seed]

    async def _serve_one_line(self, seed: Address) -> bool:
        """Open a reverse connection to `seed` and serve it until it ends. Return whether the seed may need another."""
        is_accepted = False
        with suppress(LinkError, TimeoutError):
            async with self._mesh.rpc(seed, OfferLine()) as rpc:
                async with asyncio.timeout(HANDSHAKE_S):
                    is_accepted = await rpc.read(ACCEPTANCE)
                if not is_accepted:
                    return False
                rpc.remote_host = seed.host
                await self._serve(seed, rpc)
        # Keep offering a reverse connection while the link to the joining seed is up, since this member then stops
        # querying that seed, and would not be asked for one again.
        return is_accepted or any(map(self._mesh.is_connected, self._joiners[seed]))

    async def _serve(self, seed: Address, rpc: Rpc) -> None:
        while True:
            async with asyncio.timeout(HANDSHAKE_S):
                request = await rpc.read(REQUEST)
            if isinstance(request, Question | Fetch):
                await self._reply(rpc, request)
            elif isinstance(request, DialJoiner):
                if rpc.peer not in self._joiners[seed]:
                    self._stop_dialling(seed)
                self._mesh.dial_joiner(rpc.hello, seed)
                self._joiners[seed].add(rpc.peer)
                await rpc.write(None)
            else:
                raise LinkError(f"{rpc.peer} has sent {type(request).__name__}, which is no request of a joiner")

    def _stop_dialling(self, seed: Address) -> None:
        """Stop dialling the joiner at `seed`, unless it has become a member."""
        joiners = self._joiners[seed]
        while joiners:
            if not self._host.protocol.accepts(name := joiners.pop()):
                self._mesh.stop_dialling(name)
