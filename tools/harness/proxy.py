"""This module has the TCP proxy that holds, delays and resets the connections to one address."""

import asyncio
import contextlib
import socket
import struct
import sys
from collections.abc import Awaitable, Callable, Coroutine
from functools import partial
from typing import Any, Final

from harness.ports import HOST, free_port

type Delay = Callable[[], float]
"""Gives the seconds that bytes take if they are sent now."""

CHUNK_BYTES: Final = 1 << 16
DELAYED_CHUNKS: Final = 4_096
"""How many chunks of one direction may be under way before the sender has to wait."""


class Proxy:
    """A proxy carries connections to `target`, and keeps the order of their bytes.

    Attributes:
        open: While it is clear, what is sent is held and new connections hang.
        connections: How many it has accepted.
        cuts_after: If set, a new connection is cut after so many bytes from the dialler.
        cuts_back_after: The same for bytes to the dialler.
        heard: If set, all that passes is added: to the first what goes to the target, to the second what comes back.
    """

    def __init__(self, target: str, delays: tuple[Delay, Delay] | None = None) -> None:
        """`delays` are those towards the target and back."""
        self.target = target
        self.open = asyncio.Event()
        self.open.set()
        self.connections = 0
        self.cuts_after: int | None = None
        self.cuts_back_after: int | None = None
        self.heard: tuple[bytearray, bytearray] | None = None
        self._delays = delays or (None, None)
        self._tasks: set[asyncio.Task[None]] = set()
        self._writers: set[asyncio.StreamWriter] = set()
        self._server: asyncio.Server | None = None
        self._stopped = False

    async def start(self) -> str:
        """Listen, and return the address to dial in place of the target."""
        port = free_port()
        self._server = await asyncio.start_server(self.carry, HOST, port)
        return f"{HOST}:{port}"

    def carry(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, head: bytes = b"") -> None:
        """Take over an accepted connection, from which `head` has been read already."""
        if self._stopped:
            writer.transport.abort()
            return
        self.connections += 1
        self._writers.add(writer)
        task = asyncio.create_task(self._serve(reader, writer, head))
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    def cut(self) -> int:
        """Reset every connection, as a router that has forgotten them does. Returns the number of sockets."""
        writers = self._writers
        self._writers = set()
        for writer in writers:
            with contextlib.suppress(OSError):  # it may be closed already
                writer.get_extra_info("socket").setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
            writer.transport.abort()
        for task in self._tasks:
            task.cancel()
        return len(writers)

    async def stop(self) -> None:
        """End all connections and accept no more."""
        self._stopped = True
        if self._server is not None:
            self._server.close()
        self.cut()
        await asyncio.gather(*self._tasks, return_exceptions=True)

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, head: bytes) -> None:
        host, _, port = self.target.rpartition(":")
        await self.open.wait()
        try:
            far_reader, far_writer = await asyncio.open_connection(host, int(port))
        except OSError:
            self._writers.discard(writer)
            writer.transport.abort()
            return
        self._writers.add(far_writer)
        far_writer.write(head)
        there, back = (sys.maxsize if each is None else each for each in (self.cuts_after, self.cuts_back_after))
        heard = self.heard or (None, None)
        await _together(
            self._direction(partial(_read, reader, heard[0]), far_writer, self._delays[0], there),
            self._direction(partial(_read, far_reader, heard[1]), writer, self._delays[1], back),
        )
        self._writers -= {writer, far_writer}

    async def _direction(
        self, read: Callable[[], Awaitable[bytes]], sink: asyncio.StreamWriter, delay: Delay | None, limit: int
    ) -> None:
        if delay is None:
            await self._copy(read, sink, limit)
            return
        now = asyncio.get_running_loop().time
        under_way: asyncio.Queue[tuple[float, bytes]] = asyncio.Queue(DELAYED_CHUNKS)

        async def accept() -> None:
            while chunk := await read():
                await under_way.put((now() + delay(), chunk))
            await under_way.put((0.0, b""))

        async def release() -> bytes:
            due, chunk = await under_way.get()
            await asyncio.sleep(due - now())
            return chunk

        await _together(accept(), self._copy(release, sink, limit))

    async def _copy(self, read: Callable[[], Awaitable[bytes]], sink: asyncio.StreamWriter, left: int) -> None:
        with contextlib.suppress(OSError), contextlib.closing(sink):
            while chunk := await read():
                await self.open.wait()
                if sink.is_closing():
                    return
                sink.write(chunk[:left])
                await sink.drain()
                left -= len(chunk)
                if left <= 0:
                    self.cut()
                    return


async def _read(source: asyncio.StreamReader, heard: bytearray | None) -> bytes:
    """Read the next chunk, which is empty after an end of any kind."""
    try:
        chunk = await source.read(CHUNK_BYTES)
    except OSError:
        return b""
    if heard is not None:
        heard += chunk
    return chunk


async def _together(*works: Coroutine[Any, Any, None]) -> None:
    async with asyncio.TaskGroup() as tasks:
        for work in works:
            tasks.create_task(work)
