"""This module connects the blocking client of redis-py to a simulated site. Needs the extra `store`."""

import asyncio
import errno
import os
from collections.abc import Awaitable, Callable
from typing import Any, override

import redis
from redis._parsers import _RESP2Parser
from redis.backoff import NoBackoff
from redis.retry import Retry

type Run = Callable[[Awaitable[Any]], Any]


class _Socket:
    """A blocking socket over a simulated connection. The cluster runs while a call waits."""

    def __init__(self, host: str, port: int, run: Run, timeout: float | None) -> None:
        self._run = run
        self._timeout = timeout
        self._received = _Received()
        self._transport: asyncio.Transport = run(self._connect(host, port))

    async def _connect(self, host: str, port: int) -> asyncio.BaseTransport:
        transport, _ = await asyncio.get_running_loop().create_connection(lambda: self._received, host, port)
        return transport

    def sendall(self, data: bytes) -> None:
        if self._transport.is_closing():
            raise BrokenPipeError(errno.EPIPE, os.strerror(errno.EPIPE))
        self._transport.write(data)

    def recv(self, most: int) -> bytes:
        received = self._received
        if not received.data and not received.has_ended:
            if self._timeout == 0:
                raise BlockingIOError(errno.EWOULDBLOCK, os.strerror(errno.EWOULDBLOCK))
            received.changed.clear()
            self._run(asyncio.wait_for(received.changed.wait(), self._timeout))
        data = bytes(received.data[:most])
        del received.data[:most]
        return data

    def settimeout(self, timeout: float | None) -> None:
        self._timeout = timeout

    def gettimeout(self) -> float | None:
        return self._timeout

    def getsockname(self) -> Any:
        return self._transport.get_extra_info("sockname")

    def getpeername(self) -> Any:
        return self._transport.get_extra_info("peername")

    def shutdown(self, how: int) -> None:
        """`close` follows."""

    def close(self) -> None:
        self._transport.close()


class _Received(asyncio.Protocol):
    """What a `_Socket` has not read yet."""

    def __init__(self) -> None:
        self.data = bytearray()
        self.has_ended = False
        self.changed = asyncio.Event()

    @override
    def data_received(self, data: bytes) -> None:
        self.data += data
        self.changed.set()

    @override
    def connection_lost(self, exc: Exception | None) -> None:
        self.has_ended = True
        self.changed.set()


def connect(host: str, port: int, run: Run, options: dict[str, Any]) -> redis.Redis:
    """Return a client that repeats no command, unless `options` has a `retry`. `run` is `Cluster.run`."""

    class ClusterConnection(redis.Connection):
        @override
        def _connect(self) -> Any:
            return _Socket(host, port, run, self.socket_timeout)

    # The parser of hiredis would ask for a file descriptor. redis-py replaces this one if RESP3 is wanted.
    defaults: dict[str, Any] = {"retry": Retry(NoBackoff(), 0), "parser_class": _RESP2Parser}
    pool = redis.ConnectionPool(connection_class=ClusterConnection, host=host, port=port, **(defaults | options))
    return redis.Redis(connection_pool=pool)
