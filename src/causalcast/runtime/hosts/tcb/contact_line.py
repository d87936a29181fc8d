"""A joiner sends all its requests to one address over one connection, for as long as that connection lasts.

A new connection costs two round trips before its request, and a join has five requests in a row. The other end may
disconnect between two requests: it waits only `HANDSHAKE_S`. So a request that gets no reply on a used connection is
repeated on a new one. Questions and fetches may be repeated.

A member that has called this process as its seed is not dialled, since it may be behind NAT. That member opens all
connections itself, see `seed_lines`.
"""

import time
from contextlib import suppress
from typing import Final

from causalcast.model import ProcessId
from causalcast.runtime.limits import ASK_S, HANDSHAKE_S, SEARCHED_ADDRESSES
from causalcast.runtime.links.dynamic_mesh import DynamicMesh
from causalcast.runtime.links.rpc import DialJoiner, Fetch, PeerAnswer, Question, Rpc
from causalcast.runtime.transport.address import Address
from causalcast.runtime.transport.frames import LinkError
from causalcast.support.waiting import QUICK_POLL_S, poll_until

_OFFERING_VERSION: Final = 12
"""The first wire version in which a member opens reverse connections for a seed that joins through it."""


class ContactLines:
    """The RPC connections of a joining process: at most one to each address, and at most one request on each."""

    def __init__(self, mesh: DynamicMesh) -> None:
        self._mesh = mesh
        self._lines: dict[Address, Rpc] = {}
        self._offers: dict[Address, Rpc | None] = {}
        """The latest members that open reverse connections to this joiner, each with its unused connection, if any."""
        self.takes_offers = False
        """Whether this process accepts reverse connections from members, as it does while it finds or joins a group."""

    async def request(self, address: Address, request: Question | Fetch | DialJoiner) -> Rpc:
        """Send `request`, and return the RPC once its first reply has arrived. Raises `LinkError`.

        The caller must read all replies, or else call `hang_up`.
        """
        try:
            if (rpc := self._lines.get(address)) is not None and self._is_usable(rpc):
                with suppress(LinkError):
                    return await _replied(rpc, request)
            self.hang_up(address)
            rpc = await (self._next_offer(address) if address in self._offers else self._mesh.open_rpc(address))
            self._lines[address] = rpc
            return await _replied(rpc, request)
        except BaseException:
            self.hang_up(address)
            raise

    def _is_usable(self, rpc: Rpc) -> bool:
        # Do not reuse a connection after this process has changed its identity, because the contact keys a state
        # transfer by the identity in the hello.
        return rpc.error is None and rpc.own_name == self._mesh.me.name

    async def open_link(self, address: Address, contact: PeerAnswer) -> ProcessId:
        """Open a link to the member at `address`, which has answered as `contact`, and return its identity.

        Raises `LinkError`.
        """
        mesh = self._mesh
        if address not in self._offers:
            return await mesh.introduce(address)
        mesh.awaited_contact = contact.identity
        try:
            (await self.request(address, DialJoiner())).inbox.clear()
            deadline = time.monotonic() + HANDSHAKE_S
            if not await poll_until(
                lambda: mesh.is_connected(contact.identity), every_s=QUICK_POLL_S, deadline=deadline
            ):
                raise LinkError(f"{contact.identity} has not connected within {HANDSHAKE_S:g} s")
        finally:
            mesh.awaited_contact = ""
        return contact.identity

    # ------------------------------------------------------------------ members that dial

    def expect_offer(self, call: Rpc) -> bool:
        """Return whether the member that has called this process as its seed should open a reverse connection."""
        address = self._mesh.address_of_caller(call)
        if not self.takes_offers or address is None or call.hello.version < _OFFERING_VERSION:
            return False
        self._offers.setdefault(address, None)
        if len(self._offers) > SEARCHED_ADDRESSES:
            self._drop_offer(next(iter(self._offers)))
        return True

    async def keep_offer(self, rpc: Rpc) -> None:
        """Accept or decline a member's reverse connection, and if accepted, wait for its end. Raises `LinkError`."""
        address = self._mesh.address_of_caller(rpc)
        is_accepted = self.expect_offer(rpc)
        rpc.send(is_accepted)
        if is_accepted and address is not None:
            if (earlier := self._offers[address]) is not None:
                self._mesh.end_rpc(earlier)
            rpc.keep_open()
            self._offers[address] = rpc
            await self._mesh.wait_for_end(rpc)

    async def _next_offer(self, address: Address) -> Rpc:
        """Wait for the next reverse connection from `address`. If none comes, raise, and dial the address in future."""
        deadline = time.monotonic() + ASK_S
        while await poll_until(lambda: self._offers.get(address), every_s=QUICK_POLL_S, deadline=deadline):
            rpc = self._offers[address]
            self._offers[address] = None
            assert rpc is not None
            if self._is_usable(rpc):
                return rpc
            self._mesh.end_rpc(rpc)
        self._drop_offer(address)
        raise LinkError(f"the member at {address} has called, but has not connected again within {ASK_S:g} s")

    def _drop_offer(self, address: Address) -> None:
        if (rpc := self._offers.pop(address, None)) is not None:
            self._mesh.end_rpc(rpc)

    # ------------------------------------------------------------------ ends

    def hang_up(self, address: Address) -> None:
        """End the connection to `address`, if there is one."""
        if address in self._lines:
            self._mesh.end_rpc(self._lines.pop(address))

    def close(self) -> None:
        """Close all connections of the join, and decline further reverse connections."""
        self.takes_offers = False
        for address in [*self._lines, *self._offers]:
            self.hang_up(address)
            self._drop_offer(address)


async def _replied(rpc: Rpc, request: Question | Fetch | DialJoiner) -> Rpc:
    await rpc.write(request)
    await rpc.until(lambda: bool(rpc.inbox))
    return rpc
