"""Opening and closing the server of an event loop, with the same outcome on asyncio's loops and on uvloop."""

import asyncio
import errno
import os
from collections.abc import Callable, Sequence
from typing import Any, Protocol


class Server(Protocol):
    """The part of `asyncio.Server` that the servers of all event loops have."""

    @property
    def sockets(self) -> Sequence[Any]: ...

    async def start_serving(self) -> None: ...

    def close(self) -> None: ...


async def open_server(
    protocol: Callable[[], asyncio.BaseProtocol], hosts: str | Sequence[str] | None, port: int, **options: Any
) -> asyncio.Server:
    """Do what `loop.create_server` does. The `OSError` for an address of another machine has `EADDRNOTAVAIL`."""
    try:
        return await asyncio.get_running_loop().create_server(protocol, hosts, port, **options)
    except OSError as error:
        if error.errno is not None:
            raise
        # asyncio skips each address that fails with this number, and raises without one if none is left.
        raise OSError(errno.EADDRNOTAVAIL, os.strerror(errno.EADDRNOTAVAIL)) from error


async def close_servers(*servers: Server) -> None:
    """Stop accepting at once, and close the servers. Connections that they have accepted stay open.

    asyncio accepts a socket in one iteration of the loop, and makes its transport in the next. If the server closes in
    between, the socket stays open until the garbage collector prints a traceback for it (CPython's issue 109564).
    """
    accepting = [each for each in servers if isinstance(each, asyncio.Server) and each.is_serving()]
    try:
        if accepting and isinstance(loop := asyncio.get_running_loop(), asyncio.SelectorEventLoop):
            for listener in (listener for each in accepting for listener in each.sockets):
                loop.remove_reader(listener.fileno())
            await asyncio.sleep(0)  # for the transports
            await asyncio.sleep(0)  # for `connection_made`
    finally:
        for server in servers:
            server.close()
