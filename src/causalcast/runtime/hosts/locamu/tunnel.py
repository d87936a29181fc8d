"""A tunnel carries the bytes of one connection in a chain of RPCs, between two nodes that cannot dial each other.

Each end is a `Tunnel`, which a `Connection` uses in place of a socket. Each node in between joins two RPCs with a
`Splice`. The link on top has its usual handshake, numbers and acknowledgements, so a tunnel may break at any byte.

Flow control is by credit, from end to end. The RPCs are therefore always read, and a node in between holds at most
`WINDOW_BYTES` for each direction. `relays` decides when there is a tunnel.
"""

import asyncio
from collections import deque
from collections.abc import Callable
from typing import Annotated, Any, Final, Protocol, override

import msgspec

from causalcast.model import ProcessId
from causalcast.runtime.links.member_link import MemberLink
from causalcast.runtime.links.rpc import Rpc
from causalcast.runtime.transport.connection import ByteCounts, Connection, ConnectionOwner
from causalcast.runtime.transport.frames import REFUSED, LinkError

CHUNK_BYTES: Final = 4 * 2**10
"""The most bytes in a tunnel's chunk.

A chunk is forwarded only when it is whole, so even a slow link must carry one before its peer counts as silent.
"""
WINDOW_BYTES: Final = 256 * 2**10
"""The most bytes that one end of a tunnel may send before the other end has read them."""


class Chunk(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The next bytes of a tunnel, and how many more the receiver may send."""

    data: Annotated[bytes, msgspec.Meta(max_length=CHUNK_BYTES)] = b""
    credit: Annotated[int, msgspec.Meta(ge=0)] = 0


CHUNK: Final = msgspec.msgpack.Decoder(Chunk)


class ChunkReader(Protocol):
    """The consumer of the tunnel chunks that arrive on one RPC."""

    def take(self, chunk: Chunk) -> None:
        """Process the next chunk of tunnelled bytes."""

    def abort(self) -> None:
        """React to the end of the RPC that carries the tunnel."""


class Splice:
    """Forwards one direction of a tunnel at an intermediate node."""

    def __init__(self, onward: Rpc, end: Callable[[Rpc], None]) -> None:
        """`end` closes an RPC after the data that is already queued on it."""
        self._onward = onward
        self._end = end

    def take(self, chunk: Chunk) -> None:
        """Forward `chunk` at once. It reveals nothing of this node's state, so it need not wait for the journal."""
        self._onward.send(chunk, early=True)

    def abort(self) -> None:
        """End the onward RPC, because the incoming RPC has ended."""
        self._end(self._onward)


class TunnelConnection(Connection[MemberLink]):
    """A connection to `peer` through a tunnel, whose first node is `relay`."""

    is_direct = False

    def __init__(
        self, owner: ConnectionOwner[MemberLink], link: MemberLink | None, peer: ProcessId, relay: ProcessId
    ) -> None:
        super().__init__(owner, link)
        self.peer = peer
        self.relay = relay
        self._traffic = ByteCounts()  # unused, since the tunnel's RPC counts the traffic

    @override
    def require_name(self, peer: ProcessId) -> None:
        """Raise `LinkError` unless the tunnel was opened for `peer`. Its first relay has checked the certificate."""
        if peer != self.peer:
            raise LinkError(f"{peer!r} sends through a tunnel that was opened for {self.peer!r}", REFUSED)


class Tunnel(asyncio.Transport):
    """One end of a tunnel: the transport of `connection`."""

    def __init__(self, rpc: Rpc, end: Callable[[Rpc], None], connection: TunnelConnection, peer_host: str) -> None:
        """`end` closes an RPC after its queued data. `peer_host` is reported as the other end's IP address."""
        super().__init__({"peername": (peer_host, 0)})
        self._rpc = rpc
        self._end = end
        self._connection = connection
        self._loop = asyncio.get_running_loop()
        self._unsent = bytearray()
        self._unread: deque[bytes] = deque()
        self._credit = WINDOW_BYTES
        self._owed_credit = 0
        self._is_reading = True
        self._is_closing = False

    def take(self, chunk: Chunk) -> None:
        """Process the next chunk of bytes from the tunnel's other end."""
        self._credit += chunk.credit
        if self._unsent:
            self._send()
            if not self._unsent:
                self._connection.resume_writing()
        if chunk.data:
            self._unread.append(chunk.data)
            self._read()

    @override
    def write(self, data: bytes | bytearray | memoryview[Any]) -> None:
        self._unsent += data
        self._send()
        if self._unsent:
            self._connection.pause_writing()

    def _send(self) -> None:
        while not self._is_closing and (size := min(len(self._unsent), self._credit, CHUNK_BYTES)):
            # The tunnelled connection has already waited for the journal, so the chunk can leave at once.
            self._rpc.send(Chunk(bytes(self._unsent[:size])), early=True)
            del self._unsent[:size]
            self._credit -= size

    def _read(self) -> None:
        while self._unread and self._is_reading and not self._is_closing:
            data = self._unread.popleft()
            self._owed_credit += len(data)
            if self._owed_credit >= WINDOW_BYTES // 2:
                self._rpc.send(Chunk(credit=self._owed_credit), early=True)
                self._owed_credit = 0
            self._connection.get_buffer(len(data))[: len(data)] = data
            self._connection.buffer_updated(len(data))

    @override
    def pause_reading(self) -> None:
        self._is_reading = False

    @override
    def resume_reading(self) -> None:
        self._is_reading = True
        self._loop.call_soon(self._read)

    @override
    def set_write_buffer_limits(self, high: int | None = None, low: int | None = None) -> None:
        """Do nothing: writing pauses as soon as the credit is used up."""

    @override
    def get_write_buffer_size(self) -> int:
        return len(self._unsent)

    @override
    def is_closing(self) -> bool:
        return self._is_closing

    @override
    def close(self) -> None:
        """End the tunnel. Bytes without credit are dropped, and the link sends them again on its next connection."""
        self.abort()

    @override
    def abort(self) -> None:
        if not self._is_closing:
            self._is_closing = True
            self._loop.call_soon(self._end, self._rpc)
            self._loop.call_soon(self._connection.connection_lost, None)
