"""What `bench_delivery` compares a group with: bare asyncio meshes, and nats-py with its server.

None of them orders messages across senders, acknowledges them or repeats them after a broken connection.
"""

from __future__ import annotations

import asyncio
import gc
import shutil
import struct
import subprocess
import time
from contextlib import contextmanager
from typing import TYPE_CHECKING, NamedTuple, cast

import nats

from harness.ports import HOST, free_port
from harness.processes import running

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator
    from multiprocessing.connection import Connection

PAYLOAD = bytes(64)
BURST = 64
"""Messages a bare mesh writes before the event loop gets a turn. A `Group` and nats-py give way by themselves."""
LENGTH = struct.Struct("!I")
SUBJECT = "bench"


class Load(NamedTuple):
    """What the members do."""

    members: int
    messages: int
    """Of each of them."""
    burst: int = BURST
    stopped: bool = False
    """The first member is silent, and stopped until the others have done."""
    until_stable: bool = True
    """The others have done when everything is stable, not when everything is delivered."""

    @property
    def speakers(self) -> int:
        return self.members - self.stopped


async def await_start(control: Connection) -> Callable[[], None]:
    """Report that this member is connected, and wait until all are. Returns the call that reports the time spent."""
    # The first full collection after a fork copies the whole heap. It would be two fifths of a short run.
    gc.collect()
    control.send("connected")
    await asyncio.to_thread(control.recv)
    began = time.monotonic()
    cpu_before = time.process_time()
    return lambda: control.send((time.process_time() - cpu_before, time.monotonic() - began))


class BareMember:
    """Counts what comes, writes to everyone."""

    def __init__(self, expected: int) -> None:
        self.peers: list[BareProtocol] = []
        self.received = 0
        self.expected = expected
        self.complete = asyncio.Event()


class BareProtocol(asyncio.Protocol):
    def __init__(self, member: BareMember) -> None:
        self.member = member
        self.buffer = b""
        self.writable = asyncio.Event()
        self.writable.set()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = cast("asyncio.Transport", transport)
        self.member.peers.append(self)

    def pause_writing(self) -> None:
        self.writable.clear()

    def resume_writing(self) -> None:
        self.writable.set()

    def data_received(self, data: bytes) -> None:
        data = self.buffer + data
        position = 0
        payloads = []
        while position + 4 <= len(data):
            (length,) = LENGTH.unpack_from(data, position)
            end = position + 4 + length
            if end > len(data):
                break
            payloads.append(data[position + 4 : end])
            position = end
        self.buffer = data[position:]
        self.member.received += len(payloads)
        if self.member.received == self.member.expected:
            self.member.complete.set()


async def run_bare(index: int, load: Load, control: Connection, *, batches: bool) -> None:
    """Be one member of a bare mesh. One that `batches` writes once for each burst and peer, not for each message."""
    loop = asyncio.get_running_loop()
    member = BareMember((load.members - 1) * load.messages)
    server = await loop.create_server(lambda: BareProtocol(member), HOST, 0)
    control.send(server.sockets[0].getsockname()[1])
    ports = await asyncio.to_thread(control.recv)
    for port in ports[index + 1 :]:
        await loop.create_connection(lambda: BareProtocol(member), HOST, port)
    while len(member.peers) < load.members - 1:
        await asyncio.sleep(0.01)
    report = await await_start(control)
    for sent in range(0, load.messages, load.burst):
        frames = [LENGTH.pack(len(PAYLOAD)) + PAYLOAD for _ in range(min(load.burst, load.messages - sent))]
        for data in [b"".join(frames)] if batches else frames:
            for peer in member.peers:
                peer.transport.write(data)
        await asyncio.sleep(0)
        for peer in member.peers:
            await peer.writable.wait()
    await member.complete.wait()
    report()
    await asyncio.to_thread(control.recv)
    server.close()


class NatsServer(NamedTuple):
    """A running nats-server."""

    url: str
    pid: int

    def cpu_s(self) -> float:
        """The CPU time of all its threads so far. Linux derives the id of that clock from the process id."""
        return time.clock_gettime(~self.pid << 3 | 2)


@contextmanager
def nats_server() -> Iterator[NatsServer]:
    """Run a server on loopback, with its default settings."""
    program = shutil.which("nats-server") or shutil.which("nats-server", path="/usr/sbin")
    if program is None:
        raise SystemExit("there is no nats-server: `python tools/scripts/nats_server.py` installs it")
    port = free_port()
    with running([program, "-a", HOST, "-p", str(port)], stderr=subprocess.PIPE, text=True) as server:
        if not any("Server is ready" in line for line in server.stderr or ()):
            raise SystemExit(f"{program} has ended before it listened at port {port}")
        yield NatsServer(f"nats://{HOST}:{port}", server.pid)


async def run_nats(load: Load, control: Connection) -> None:
    """Be one client of NATS. It gets no echo of its own messages, and a callback counts those of the others."""
    missing = (load.members - 1) * load.messages
    complete = asyncio.Event()

    async def count(_: object) -> None:
        nonlocal missing
        missing -= 1
        if not missing:
            complete.set()

    client = await nats.connect(await asyncio.to_thread(control.recv), no_echo=True, connect_timeout=60)
    await client.subscribe(SUBJECT, cb=count)
    await client.flush()
    report = await await_start(control)
    for _ in range(load.messages):
        await client.publish(SUBJECT, PAYLOAD)
        if load.burst == 1:
            await asyncio.sleep(0)
    await complete.wait()
    report()
    await asyncio.to_thread(control.recv)
    await client.close()
