"""What `bench_delivery` compares a group with: nats-py with its server.

That neither orders messages across senders, nor acknowledges them, nor repeats them after a broken connection.
"""

import asyncio
import gc
import shutil
import subprocess
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from multiprocessing.connection import Connection
from typing import NamedTuple

import nats

from harness.ports import HOST, free_port
from harness.processes import running

PAYLOAD = bytes(64)
SUBJECT = "bench"


class Load(NamedTuple):
    """What the members do."""

    members: int
    messages: int
    """Of each of them."""
    one_a_turn: bool = False
    """Each gives way to the event loop after each message."""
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
        raise SystemExit("there is no nats-server: install it (Debian: apt-get install nats-server)")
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
        if load.one_a_turn:
            await asyncio.sleep(0)
    await complete.wait()
    report()
    await asyncio.to_thread(control.recv)
    await client.close()
