"""A network in memory: each connection keeps the order of its bytes, and delays them by chance."""

from __future__ import annotations

import asyncio
import errno
import os
import socket
from collections import deque
from typing import TYPE_CHECKING, Any, Final

if TYPE_CHECKING:
    import random
    from collections.abc import Callable

    from causalcast.runtime.transport.endpoint import Endpoint

MEAN_DELAY_S: Final = 0.002
SLOW_DELAY_S: Final = 0.05
SLOW_SHARE: Final = 0.05
"""This share of the writes has a mean delay of `SLOW_DELAY_S`, so that other connections overtake them."""
FIRST_PORT: Final = 49_152


class Listener:
    """This is as much of a server, and of its socket, as an endpoint uses."""

    family: Final = socket.AF_INET

    def __init__(self, network: Network, place: tuple[str, int], accept: Callable[[], Any]) -> None:
        self.sockets = (self,)
        self.accept = accept
        self._network, self._place = network, place

    def getsockname(self) -> tuple[str, int]:
        return "127.0.0.1", self._place[1]  # nothing outside this process can reach it

    async def start_serving(self) -> None:
        """It serves from the start."""

    def close(self) -> None:
        if self._network.listeners.get(self._place) is self:
            del self._network.listeners[self._place]


class Wire(asyncio.Transport):
    """A wire is one end of a connection. Its `protocol` is a `Connection` of the runtime."""

    other: Wire

    def __init__(self, network: Network, protocol: Any, peer_host: str) -> None:
        super().__init__({"peername": (peer_host, FIRST_PORT)})
        self.owner: Endpoint[Any] = protocol._owner
        self._network, self._protocol = network, protocol
        self._coming: deque[bytes] = deque()
        """What the other end has written, oldest first. An empty part is the end of the connection."""
        self._timer: asyncio.Handle | None = None
        self._reading, self._closing = True, False
        self._record = None if network.records is None else bytearray()
        if self._record is not None and network.records is not None:
            network.records.append((self.owner.address.host, self._record))
        network.wires[self] = None

    @property
    def is_busy(self) -> bool:
        """Whether bytes are on their way to this end."""
        return self._timer is not None

    def write(self, data: bytes | bytearray | memoryview[Any]) -> None:
        if data and not self._closing:
            self.other._put(bytes(data))

    def close(self) -> None:
        if not self._closing:
            self._end(None)
            self.other._put(b"")

    def abort(self) -> None:
        self.close()

    def cut(self) -> None:
        """Break the connection at both ends, and lose what is on its way."""
        for end in (self, self.other):
            if not end._closing:
                end._end(ConnectionResetError(errno.ECONNRESET, os.strerror(errno.ECONNRESET)))

    def is_closing(self) -> bool:
        return self._closing

    def set_write_buffer_limits(self, high: int | None = None, low: int | None = None) -> None:
        """A wire takes everything; the links' own bounds limit it."""

    def pause_reading(self) -> None:
        self._reading = False

    def resume_reading(self) -> None:
        self._reading = True
        self._plan()

    def _end(self, error: Exception | None) -> None:
        self._closing = True
        self._coming.clear()
        del self._network.wires[self]
        self._network.loop.call_soon(self._protocol.connection_lost, error)

    def _put(self, data: bytes) -> None:
        if not self._closing:
            if self._record is not None:
                self._record += data
            self._coming.append(data)
            self._plan()

    def _plan(self) -> None:
        if self._timer is None and self._coming and self._reading:
            self._timer = self._network.loop.call_later(self._network.delay(), self._arrive, len(self._coming))

    def _arrive(self, parts: int) -> None:
        while parts and self._coming and self._reading:
            data = self._coming.popleft()
            if not data:
                self._protocol.eof_received()
                self.close()
                break
            buffer = self._protocol.get_buffer(len(data))
            size = min(len(buffer), len(data))
            buffer[:size] = data[:size]
            if size < len(data):
                self._coming.appendleft(data[size:])
            else:
                parts -= 1
            self._protocol.buffer_updated(size)
        self._timer = None
        self._plan()


class Network:
    """The network connects hosts, which are the host parts of the addresses that members listen on."""

    def __init__(self, loop: asyncio.AbstractEventLoop, chance: random.Random) -> None:
        self.loop = loop
        self.listeners: dict[tuple[str, int], Listener] = {}
        self.wires: dict[Wire, None] = {}
        self.records: list[tuple[str, bytearray]] | None = None
        """If they are kept: for each end of a connection, its host and all that was sent to it."""
        self._chance = chance
        self._sides: dict[str, int] = {}
        self._dead: set[Endpoint[Any]] = set()

    def delay(self) -> float:
        """Draw the time that a write takes to arrive."""
        return self._chance.expovariate(1 / (SLOW_DELAY_S if self._chance.random() < SLOW_SHARE else MEAN_DELAY_S))

    def reaches(self, one: str, other: str) -> bool:
        """Whether no partition lies between two hosts."""
        return self._sides.get(one) == self._sides.get(other)

    def divide(self, sides: dict[str, int]) -> None:
        """Put hosts on numbered sides, and all others on one more. Connections between sides break."""
        self._sides = sides
        for wire in list(self.wires):
            if not self.reaches(wire.owner.address.host, wire.other.owner.address.host):
                wire.cut()

    def disconnect(self, endpoint: Endpoint[Any]) -> None:
        """Take a member off the network for good, as the end of its process does."""
        self._dead.add(endpoint)
        self.listeners.pop(endpoint.address, None)
        for wire in [wire for wire in self.wires if wire.owner is endpoint]:
            wire.cut()

    def listen(self, host: str, port: int, accept: Callable[[], Any]) -> Listener:
        """Take an address; port 0 stands for a free one. Raises `OSError`."""
        port = port or next(each for each in range(FIRST_PORT, 2**16) if (host, each) not in self.listeners)
        if (host, port) in self.listeners:
            raise OSError(errno.EADDRINUSE, os.strerror(errno.EADDRINUSE))
        listener = self.listeners[host, port] = Listener(self, (host, port), accept)
        return listener

    def connect(self, dialling: Any, place: tuple[str, int]) -> Wire:
        """Connect a protocol to whoever listens at `place`. Raises `OSError`."""
        host = dialling._owner.address.host
        if dialling._owner in self._dead or not self.reaches(host, place[0]):
            raise OSError(errno.ENETUNREACH, os.strerror(errno.ENETUNREACH))
        if place not in self.listeners:
            raise OSError(errno.ECONNREFUSED, os.strerror(errno.ECONNREFUSED))
        accepting = self.listeners[place].accept()
        here, there = Wire(self, dialling, place[0]), Wire(self, accepting, host)
        here.other, there.other = there, here
        accepting.connection_made(there)
        dialling.connection_made(here)
        return here
