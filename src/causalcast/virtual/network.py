"""A network in memory: each connection keeps the order of its bytes, and delays them by chance."""

import asyncio
import contextvars
import errno
import os
import random
import socket
from collections import Counter, deque
from collections.abc import Callable, Sequence
from typing import Any, Final, override

from causalcast.runtime.transport.resolver import Answer, NameTable
from causalcast.support.waiting import poll_until
from causalcast.virtual.bottleneck import Bottleneck
from causalcast.virtual.process import CURRENT, VirtualProcess

MEAN_DELAY_S: Final = 0.002
SLOW_DELAY_S: Final = 0.05
SLOW_SHARE: Final = 0.05
"""This share of the writes has a mean delay of `SLOW_DELAY_S`, so that other connections overtake them."""
CLIENT_DELAY_S: Final = 0.0002
"""The mean delay between a site and its clients."""
REDIAL_S: Final = 0.2
"""How often a connection is tried over a severed link."""
RESOLVER_S: Final = 40.0
"""How long a look-up takes without a name server: 10 s for the name, and for each of three search domains."""
SOCKET_BYTES: Final = 256 * 1024
"""Unread bytes that the kernels at both ends buffer. What is beyond counts as the writer's own buffer."""
HIGH_WATER_BYTES: Final = 64 * 1024
"""asyncio's default."""
FIRST_PORT: Final = 49_152
CLIENT: Final = ""
"""The host of the test's own connections, which no partition separates from a site."""
_LOOPBACK: Final = "127.0.0.1"
_FORMER: Final = "former address of "
_KEEP_ALIVE_OPTIONS: Final = (
    getattr(socket, "TCP_KEEPIDLE", None) or getattr(socket, "TCP_KEEPALIVE", 0),
    socket.TCP_KEEPINTVL,
    socket.TCP_KEEPCNT,
)


class Listener:
    """This is as much of a server, and of its socket, as an endpoint uses."""

    family: Final = socket.AF_INET

    def __init__(self, network: VirtualNetwork, address: tuple[str, int], accept: Callable[[], Any]) -> None:
        self.sockets = (self,)
        self.accept = accept
        self.context = contextvars.copy_context()
        self._network = network
        self._address = address

    def getsockname(self) -> tuple[str, int]:
        return _LOOPBACK, self._address[1]  # nothing outside this process can reach it

    async def start_serving(self) -> None:
        """Do nothing, since a listener serves from the start."""

    def close(self) -> None:
        if self._network.listeners.get(self._address) is self:
            del self._network.listeners[self._address]


class _SocketOptions:
    """This is as much of a connected socket as the store and redis-py use."""

    def __init__(self, peer: tuple[str, int]) -> None:
        self._peer = peer
        self._options: dict[tuple[int, int], int] = {}

    def setsockopt(self, level: int, option: int, value: int) -> None:
        """Only the options of keep-alive have an effect, see `VirtualNetwork.forget`."""
        self._options[level, option] = value

    @property
    def keep_alive_timeout_s(self) -> int | None:
        """After how many seconds without an answer keep-alive ends the connection; `None` if it is off."""
        if not self._options.get((socket.SOL_SOCKET, socket.SO_KEEPALIVE)):
            return None
        idle_s, probe_s, probes = (self._options.get((socket.IPPROTO_TCP, each), 0) for each in _KEEP_ALIVE_OPTIONS)
        return idle_s + probes * probe_s

    def fileno(self) -> int:
        return -1

    def getpeername(self) -> tuple[str, int]:
        return _LOOPBACK, self._peer[1]


class Wire(asyncio.Transport):
    """A wire is one end of a connection. Its callbacks run in `context`, so they wait while its process is stopped."""

    other: Wire

    def __init__(self, network: VirtualNetwork, host: str, peer_host: str, context: contextvars.Context) -> None:
        peer = peer_host or _LOOPBACK, FIRST_PORT
        super().__init__(
            {"peername": peer, "sockname": (host or _LOOPBACK, FIRST_PORT), "socket": _SocketOptions(peer)}
        )
        self.host = host
        self.owner: object = context.get(CURRENT)
        """The process, or for a replica or group its endpoint."""
        self._network = network
        self._context = context
        self._protocol: Any = None
        self._coming: deque[tuple[float, bytes]] = deque()
        """What the other end has written, oldest first, with its earliest arrival. An empty part is the end."""
        self._coming_bytes = 0
        """The size of `_coming`, and of what still waits in the bottleneck."""
        self._bottleneck: Bottleneck | None = None
        """Where the last bytes for this end were queued."""
        self._timer: asyncio.Handle | None = None
        self._high_water = HIGH_WATER_BYTES
        self._reading = True
        self._writing = True
        self._closing = False
        self._vanished = False
        """The machine lost power, so the other end was not told."""
        self._is_forgotten = False
        """Nothing reaches this end any more, not even the end of the connection."""
        self._record = None if network.records is None else bytearray()
        if self._record is not None and network.records is not None:
            network.records.append((host, self._record))
        network.wires[self] = None

    # ------------------------------------------------------------------ asyncio.Transport

    @override
    def set_protocol(self, protocol: Any) -> None:
        self._protocol = protocol

    @override
    def write(self, data: bytes | bytearray | memoryview[Any]) -> None:
        if not data or self._closing:
            return
        self.other._put(bytes(data))
        if self._writing and self.get_write_buffer_size() > self._high_water:
            self._writing = False
            self._protocol.pause_writing()

    @override
    def close(self) -> None:
        if not self._closing:
            self._end(None)
            self.other._put(b"")

    @override
    def abort(self) -> None:
        self.close()

    @override
    def can_write_eof(self) -> bool:
        return False

    @override
    def is_closing(self) -> bool:
        return self._closing

    @override
    def set_write_buffer_limits(self, high: int | None = None, low: int | None = None) -> None:
        self._high_water = HIGH_WATER_BYTES if high is None else high

    @override
    def get_write_buffer_size(self) -> int:
        bottleneck = self.other._bottleneck
        taken = self._network.socket_bytes if bottleneck is None else bottleneck.buffer_bytes
        return max(self.other._coming_bytes - taken, 0)

    @override
    def get_extra_info(self, name: str, default: Any = None) -> Any:
        if name == "kernel_queue_bytes":
            return self.other._coming_bytes - self.get_write_buffer_size()
        return super().get_extra_info(name, default)

    @override
    def pause_reading(self) -> None:
        self._reading = False

    @override
    def resume_reading(self) -> None:
        self._reading = True
        self.plan()

    # ------------------------------------------------------------------ what the network does

    @property
    def is_severed(self) -> bool:
        """Whether nothing passes to this end now."""
        return self._is_forgotten or self._network.is_severed(self.other.host, self.host)

    def travel(self, segment: bytes, after_s: float) -> None:
        """Have `segment` leave the other end after so many seconds, and arrive after the link's latency."""
        network = self._network
        link = self.other.host, self.host
        network.carried[link] += len(segment)
        self._coming.append((network.loop.time() + after_s + network.latency(*link), segment))
        self.plan()

    def begin(self, new_protocol: Callable[[], Any]) -> None:
        """Give this end its protocol."""
        self._protocol = new_protocol()
        self.owner = self.owner or getattr(self._protocol, "_owner", None)
        self._protocol.connection_made(self)

    def reset(self) -> None:
        """Break the connection at both ends, and lose what is on its way."""
        for end in (self, self.other):
            if not end._closing:
                end._end(ConnectionResetError(errno.ECONNRESET, os.strerror(errno.ECONNRESET)))

    def vanish(self) -> None:
        """End without a word. The other end learns of it by a reset, when it next writes."""
        self._vanished = True
        self._end(None)

    def forget(self) -> None:
        """Let nothing reach this end any more. It learns of that only if it has turned keep-alive on."""
        self._is_forgotten = True
        if (seconds := self.get_extra_info("socket").keep_alive_timeout_s) is not None:
            self._network.loop.call_later(seconds, self._time_out, context=self._context)

    def _time_out(self) -> None:
        if not self._closing:
            self._end(TimeoutError(errno.ETIMEDOUT, os.strerror(errno.ETIMEDOUT)))

    def plan(self) -> None:
        """Set the timer for the next arrival, if something can arrive."""
        network = self._network
        if self._timer is None and self._coming and self._reading and not self.is_severed:
            when = max(self._coming[0][0], network.loop.time()) + network.delay(self.other.host, self.host)
            self._timer = network.loop.call_at(when, self._arrive, len(self._coming), context=self._context)

    def _end(self, error: Exception | None) -> None:
        self._closing = True
        self._coming.clear()
        self._coming_bytes = 0
        del self._network.wires[self]
        if not self._network.loop.is_closed():  # a client may be closed after its cluster
            self._network.loop.call_soon(lambda: self._protocol.connection_lost(error), context=self._context)

    def _put(self, data: bytes) -> None:
        network = self._network
        if self._vanished and not self.is_severed:
            network.loop.call_later(REDIAL_S, self.other.reset, context=self.other._context)
        if self._closing:
            return
        if self._record is not None:
            self._record += data
        if network.observer is not None:
            network.observer(self.other.host, self.host, data)
        self._coming_bytes += len(data)
        # Bytes must not overtake those that wait in a bottleneck which the link no longer has.
        if self._bottleneck is None or not self._bottleneck.holds(self):
            self._bottleneck = network.bottlenecks.get((self.other.host, self.host))
        if self._bottleneck is None:
            self.travel(data, 0)
        else:
            self._bottleneck.put(self, data)

    def _arrive(self, most_parts: int) -> None:
        coming = self._coming
        now = self._network.loop.time()
        if self.is_severed:
            most_parts = 0
        while most_parts and coming and self._reading and coming[0][0] <= now:
            due, data = coming.popleft()
            if not data:
                if not self._protocol.eof_received():
                    self.close()
                break
            if isinstance(self._protocol, asyncio.BufferedProtocol):
                most_parts -= self._fill_buffer(due, data)
            else:
                most_parts -= 1
                self._coming_bytes -= len(data)
                self._protocol.data_received(data)
        self._timer = None
        self.other._resume_if_drained()
        self.plan()

    def _fill_buffer(self, due: float, data: bytes) -> bool:
        """Hand a part to a buffered protocol; returns whether all of the part has fitted."""
        buffer = self._protocol.get_buffer(len(data))
        size = min(len(buffer), len(data))
        buffer[:size] = data[:size]
        if size < len(data):
            self._coming.appendleft((due, data[size:]))
        self._coming_bytes -= size
        self._protocol.buffer_updated(size)
        return size == len(data)

    def _resume_if_drained(self) -> None:
        if not self._writing and not self._closing and self.get_write_buffer_size() <= self._high_water // 4:
            self._network.loop.call_soon(self._resume_writing, context=self._context)

    def _resume_writing(self) -> None:
        if not self._writing and not self._closing:
            self._writing = True
            self._protocol.resume_writing()


class VirtualNameTable(NameTable):
    """The table of names of one simulated process."""

    def __init__(self, network: VirtualNetwork) -> None:
        super().__init__()
        self._network = network

    @override
    def ask(self, host: str, on_answer: Callable[[Answer], object]) -> None:
        self._network.look_up(host, on_answer)

    @override
    def can_listen_on(self, host: str) -> bool:
        """A simulated machine's name is its address."""
        return True


class VirtualNetwork:
    """The network connects hosts, which are the host parts of the addresses that members listen on.

    A partition breaks connections at once. A severed link is silent in one direction: what is sent over it waits, as
    TCP would repeat it, and new connections hang.
    """

    def __init__(self, loop: asyncio.AbstractEventLoop, chance: random.Random) -> None:
        self.loop = loop
        self.listeners: dict[tuple[str, int], Listener] = {}
        self.wires: dict[Wire, None] = {}
        self.site_hosts: set[str] = set()
        """The hosts to which the test's own code may connect."""
        self.records: list[tuple[str, bytearray]] | None = None
        """If they are kept: for each end of a connection, its host and all that was sent to it."""
        self.observer: Callable[[str, str, bytes], object] | None = None
        """Is called with the sender's host, the receiver's host and the bytes of each write."""
        self.latency_s: dict[tuple[str, str], float] = {}
        """What the link from one host to another adds to each delay."""
        self.latency_model: Callable[[str, str], float] | None = None
        """Draws the whole delay from one host to another. It replaces `latency_s`, and the network's own chance."""
        self.bottlenecks: dict[tuple[str, str], Bottleneck] = {}
        """What limits the rate from one host to another. A link without an entry has no limit."""
        self.carried: Counter[tuple[str, str]] = Counter()
        """The bytes that have left one host for another."""
        self.dial_only: set[str] = set()
        """The hosts to which no other member can open a connection, as behind NAT. An attempt hangs."""
        self.names: dict[str, list[str]] = {}
        """Host names that stand for other hosts, as a headless service stands for its pods."""
        self.look_ups: Counter[str] = Counter()
        """How often each name was put to the resolver."""
        self.socket_bytes = SOCKET_BYTES
        self._resolver_fails_until = 0.0
        self._resolver_hangs = False
        self._outdated_until: dict[str, float] = {}
        self._chance = chance
        self._sides: dict[str, int] = {}
        self._severed: Counter[tuple[str, str]] = Counter()
        self._dead: set[object] = set()

    def latency(self, sender: str, receiver: str) -> float:
        """Return the time that the link from one host to another takes now."""
        if self.latency_model is not None:
            return self.latency_model(sender, receiver)
        return self.latency_s.get((sender, receiver), 0)

    def delay(self, sender: str, receiver: str) -> float:
        """Draw the time that a write takes to arrive, apart from the link's latency."""
        if self.latency_model is not None:
            return 0
        if CLIENT in (sender, receiver):
            return self._chance.expovariate(1 / CLIENT_DELAY_S)
        return self._chance.expovariate(1 / (SLOW_DELAY_S if self._chance.random() < SLOW_SHARE else MEAN_DELAY_S))

    # ------------------------------------------------------------------ failures

    def reaches(self, one: str, other: str) -> bool:
        """Return whether neither a partition nor a severed link lies between two hosts."""
        return not (self._is_divided(one, other) or self.is_severed(one, other) or self.is_severed(other, one))

    def divide(self, sides: dict[str, int]) -> None:
        """Put hosts on numbered sides, and all others on one more. Connections between sides break."""
        self._sides = sides
        for wire in list(self.wires):
            if self._is_divided(wire.host, wire.other.host):
                wire.reset()

    def is_severed(self, sender: str, receiver: str) -> bool:
        """Return whether nothing passes from one host to another."""
        return (sender, receiver) in self._severed

    def cut(self, sender: str, receiver: str) -> None:
        """Let nothing pass from one host to another, until `mend` has been called as often."""
        self._severed[sender, receiver] += 1

    def mend(self, sender: str, receiver: str) -> None:
        """Take one `cut` back."""
        self._heal([(sender, receiver)])

    def _heal(self, links: Sequence[tuple[str, str]]) -> None:
        self._severed -= Counter(links)
        for wire in self.wires:
            wire.plan()
            if wire._bottleneck is not None:
                wire._bottleneck.wake()

    def stall(self, sender: str, receiver: str, seconds: float) -> None:
        """Let nothing pass from one host to another for so long."""
        self.stall_links([(sender, receiver)], seconds)

    def stall_links(self, links: Sequence[tuple[str, str]], seconds: float) -> None:
        """Do what `stall` does, for several pairs of a sender and a receiver."""
        self._severed.update(links)
        self.loop.call_later(seconds, self._heal, links, context=contextvars.Context())

    def outdate_name(self, host: str, seconds: float) -> None:
        """Let a look-up of `host` give an address at which nobody listens, for so long, as a cache of DNS does."""
        self._outdated_until[host] = self.loop.time() + seconds

    def addresses_of(self, name: str) -> tuple[str, ...]:
        """Return what a working name server says of `name`. A host's address is its name, unless that is outdated."""
        now = self.loop.time()
        hosts = self.names.get(name, [name])
        return tuple(_FORMER + host if now < self._outdated_until.get(host, 0) else host for host in hosts)

    def break_resolver(self, seconds: float, *, hangs: bool) -> None:
        """Let each look-up fail that begins in the next `seconds`: at once, or if it `hangs` after `RESOLVER_S`."""
        self._resolver_fails_until = self.loop.time() + seconds
        self._resolver_hangs = hangs

    def look_up(self, name: str, on_answer: Callable[[Answer], object]) -> None:
        """Do what `ask_resolver` does. A resolver that works answers at once."""
        self.look_ups[name] += 1
        failure = socket.gaierror(socket.EAI_AGAIN, "Temporary failure in name resolution")
        if self.loop.time() >= self._resolver_fails_until:
            on_answer(self.addresses_of(name) or socket.gaierror(socket.EAI_NONAME, "Name or service not known"))
        elif self._resolver_hangs:
            self.loop.call_later(RESOLVER_S, on_answer, failure)
        else:
            on_answer(failure)

    def mend_all(self) -> None:
        """Take every `cut` back."""
        for link in list(self._severed.elements()):
            self.mend(*link)

    def reset(self, one: str, other: str) -> None:
        """Break the connections between two hosts."""
        for wire in list(self.wires):
            if (wire.host, wire.other.host) in ((one, other), (other, one)):
                wire.reset()

    def forget(self, host: str) -> None:
        """Let the connections of `host` die in silence, as when its router restarts. New connections work."""
        for wire in self.wires:
            if host in (wire.host, wire.other.host):
                wire.forget()

    def disconnect(self, endpoint: Any) -> None:
        """Take a replica or group off the network for good, as the end of its process does."""
        self._dead.add(endpoint)
        self.listeners.pop(endpoint.address, None)
        for wire in [wire for wire in self.wires if wire.owner is endpoint]:
            wire.reset()

    def end_process(self, process: VirtualProcess, how: Callable[[Wire], None]) -> None:
        """Free the addresses of a process that has ended, and end each of its wires by `how`."""
        for listener in list(self.listeners.values()):
            if listener.context.get(CURRENT) is process:
                listener.close()
        for wire in [wire for wire in self.wires if wire.owner is process]:
            if not wire.is_closing():
                how(wire)

    def _is_divided(self, one: str, other: str) -> bool:
        return CLIENT not in (one, other) and self._sides.get(one) != self._sides.get(other)

    # ------------------------------------------------------------------ connections

    def listen(self, host: str, port: int, accept: Callable[[], Any]) -> Listener:
        """Take an address; port 0 stands for a free one. A process listens on its machine. Raises `OSError`."""
        if (process := CURRENT.get()) is not None:
            if not process.alive:
                raise OSError(errno.ENETDOWN, os.strerror(errno.ENETDOWN))
            host = process.machine.host
        port = port or next(each for each in range(FIRST_PORT, 2**16) if (host, each) not in self.listeners)
        if (host, port) in self.listeners:
            raise OSError(errno.EADDRINUSE, os.strerror(errno.EADDRINUSE))
        listener = Listener(self, (host, port), accept)
        self.listeners[host, port] = listener
        return listener

    async def reach(self, host: str) -> None:
        """Wait for as long as a new connection to `host` takes."""
        process = CURRENT.get()
        if process is not None or host not in self.site_hosts:
            await poll_until(lambda: host not in self.dial_only, every_s=REDIAL_S)
        if process is None:
            await asyncio.sleep(self.delay(CLIENT if host in self.site_hosts else host, host))
            return
        here = process.machine.host
        await poll_until(lambda: not (self.is_severed(here, host) or self.is_severed(host, here)), every_s=REDIAL_S)
        round_trip = self.latency(here, host) + self.latency(host, here)
        await asyncio.sleep(round_trip + self.delay(here, host))

    def connect(self, dialling: Any, address: tuple[str, int]) -> Wire:
        """Connect a protocol to whoever listens at `address`. Raises `OSError`."""
        if (process := CURRENT.get()) is not None:
            host = process.machine.host
            is_dead = not process.alive
        elif address[0] in self.site_hosts:
            host = CLIENT
            is_dead = False
        else:
            host = dialling._owner.address.host
            is_dead = dialling._owner in self._dead
        if is_dead or self._is_divided(host, address[0]):
            raise OSError(errno.ENETUNREACH, os.strerror(errno.ENETUNREACH))
        if address not in self.listeners:
            raise OSError(errno.ECONNREFUSED, os.strerror(errno.ECONNREFUSED))
        listener = self.listeners[address]
        here = Wire(self, host, address[0], contextvars.copy_context())
        there = Wire(self, address[0], host, listener.context.copy())
        here.other = there
        there.other = here
        if there.owner is None:
            there.begin(listener.accept)
        else:  # the kernel takes the connection even while the process is stopped
            self.loop.call_soon(there.begin, listener.accept, context=there._context)
        here.begin(lambda: dialling)
        return here
