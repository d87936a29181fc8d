"""The relay before each member, which delays what passes and keeps the order of each direction.

An overlay passes a member's address on, so there can be only one for all callers: the relay learns who calls from the
hello.
"""

import asyncio
import contextlib
import time
from collections.abc import Callable
from typing import Final

from causalcast.model.roster import member_name
from causalcast.runtime.transport.frames import LinkError, read_hello
from causalcast.support.servers import close_servers

LOOPBACK: Final = "127.0.0.1"
CHUNK_BYTES: Final = 2**16
DELAYED_CHUNKS: Final = 4_096
"""How many chunks of one direction may be under way before the sender has to wait."""


class DelayingRelay:
    """Passes connections on to the member `name`, which listens on `port` of loopback.

    `delay` is given a sender and a receiver, and returns the seconds that the next bytes between them take.
    """

    def __init__(self, name: str, port: int, delay: Callable[[str, str], float]) -> None:
        self._name = name
        self._port = port
        self._delay = delay
        self._server: asyncio.Server | None = None
        self._carrying: set[asyncio.Task[None]] = set()

    async def start(self, host: str) -> str:
        """Listen on `host`, and return the address at which the others reach the member."""
        self._server = await asyncio.start_server(self._accept, host, 0)
        return f"{host}:{self._server.sockets[0].getsockname()[1]}"

    async def stop(self) -> None:
        """End all connections."""
        if self._server is not None:
            await close_servers(self._server)
        for task in self._carrying:
            task.cancel()
        await asyncio.gather(*self._carrying, return_exceptions=True)

    def _accept(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        task = asyncio.create_task(self._serve(reader, writer))
        self._carrying.add(task)
        task.add_done_callback(self._carrying.discard)

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.suppress(OSError, LinkError), contextlib.closing(writer):
            head = b""
            while (found := read_hello(head)) is None:
                if not (chunk := await reader.read(CHUNK_BYTES)):
                    return
                head += chunk
            caller = member_name(found[0].sender)
            inner_reader, inner_writer = await asyncio.open_connection(LOOPBACK, self._port)
            with contextlib.closing(inner_writer):
                await asyncio.gather(
                    self._carry(reader, inner_writer, caller, self._name, head),
                    self._carry(inner_reader, writer, self._name, caller),
                )

    async def _carry(
        self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, source: str, to: str, head: bytes = b""
    ) -> None:
        """Pass on `head`, all that follows it, and the end of the connection, each after its delay."""
        under_way: asyncio.Queue[tuple[float, bytes]] = asyncio.Queue(DELAYED_CHUNKS)

        async def accept() -> None:
            with contextlib.suppress(OSError):
                chunk = head or await reader.read(CHUNK_BYTES)
                while chunk:
                    await under_way.put((time.monotonic() + self._delay(source, to), chunk))
                    chunk = await reader.read(CHUNK_BYTES)
            await under_way.put((time.monotonic() + self._delay(source, to), b""))

        accepting = asyncio.create_task(accept())
        try:
            with contextlib.suppress(OSError), contextlib.closing(writer):
                while True:
                    due, chunk = await under_way.get()
                    await asyncio.sleep(due - time.monotonic())
                    if not chunk:
                        return
                    writer.write(chunk)
                    await writer.drain()
        finally:
            accepting.cancel()
