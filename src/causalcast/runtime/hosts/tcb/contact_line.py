"""A joiner sends its requests to one address over one connection, for as long as that lasts.

A new connection costs two round trips before its request, and a join has five requests in a row. The other end may
disconnect between two requests: it waits only `HANDSHAKE_S`. So a request that gets no reply on a used connection is
repeated on a new one. Questions and fetches may be repeated.
"""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING

from causalcast.runtime.transport.frames import LinkError

if TYPE_CHECKING:
    from causalcast.runtime.links.dynamic_mesh import DynamicMesh
    from causalcast.runtime.links.rpc import Fetch, Question, Rpc
    from causalcast.runtime.transport.address import Address


class ContactLines:
    """The connections of one joiner, at most one to each address, and at most one request on each."""

    def __init__(self, mesh: DynamicMesh) -> None:
        self._mesh = mesh
        self._lines: dict[Address, tuple[str, Rpc]] = {}
        """Each connection with the identity that its hello has given. The contact keeps a transfer under that."""

    async def request(self, address: Address, request: Question | Fetch) -> Rpc:
        """Send `request`, and return the RPC once its first reply is there. Raises `LinkError`.

        The caller reads all replies, or else calls `hang_up`.
        """
        identity = self._mesh.me.name
        try:
            known_as, rpc = self._lines.get(address, ("", None))
            if rpc is not None and known_as == identity and rpc.error is None:
                with suppress(LinkError):
                    return await _replied(rpc, request)
            self.hang_up(address)
            rpc = await self._mesh.open_rpc(address)
            self._lines[address] = (identity, rpc)
            return await _replied(rpc, request)
        except BaseException:
            self.hang_up(address)
            raise

    def hang_up(self, address: Address) -> None:
        """End the connection to `address`, if there is one."""
        if address in self._lines:
            _, rpc = self._lines.pop(address)
            self._mesh.end_rpc(rpc)

    def close(self) -> None:
        """End all connections."""
        for address in list(self._lines):
            self.hang_up(address)


async def _replied(rpc: Rpc, request: Question | Fetch) -> Rpc:
    await rpc.write(request)
    await rpc.until(lambda: bool(rpc.inbox))
    return rpc
