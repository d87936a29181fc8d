"""Layers lie between a client's socket and its `MqttConnection`: `SocketReader`, then perhaps TLS and WebSocket.

Every layer passes up all that it has received before it reports the end. So only the connection has waiting input, and
one rule there handles a client's last packets on every transport.
"""

import asyncio
import contextlib
import os
import socket
from collections.abc import Callable
from typing import Any, cast, override

from causalcast.mqtt.limits import READ_AHEAD_BYTES


class PassingProtocol(asyncio.Protocol):
    """A protocol that passes the events of its transport on to the protocol above it."""

    def __init__(self, above: asyncio.Protocol) -> None:
        self._above = above
        self._below: asyncio.Transport

    @override
    def eof_received(self) -> bool | None:
        return self._above.eof_received()

    @override
    def connection_lost(self, exc: Exception | None) -> None:
        self._above.connection_lost(exc)

    @override
    def pause_writing(self) -> None:
        self._above.pause_writing()

    @override
    def resume_writing(self) -> None:
        self._above.resume_writing()


class SocketReader(PassingProtocol):
    """The protocol of a client's socket. The protocol above it writes to the socket's transport directly."""

    def __init__(self, above: asyncio.Protocol, on_input: Callable[[int], None]) -> None:
        """`on_input` is called with the size of each read, after the read is handled."""
        super().__init__(above)
        self._on_input = on_input

    @override
    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._below = cast("asyncio.Transport", transport)
        # A device that has no keep-alive of its own, and vanishes, would hold its connection for ever.
        with contextlib.suppress(OSError):
            transport.get_extra_info("socket").setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
        self._above.connection_made(transport)

    @override
    def data_received(self, data: bytes) -> None:
        self._above.data_received(data)
        self._on_input(len(data))

    @override
    def connection_lost(self, exc: Exception | None) -> None:
        # A write to a client that has closed fails, and the transport then reads no more. But the kernel may still have
        # the client's last packets, and the socket stays open until this call returns.
        if isinstance(exc, ConnectionError):
            with contextlib.suppress(OSError):
                descriptor = self._below.get_extra_info("socket").fileno()
                while data := os.read(descriptor, READ_AHEAD_BYTES):
                    self.data_received(data)
        super().connection_lost(exc)


class StreamLayer(PassingProtocol, asyncio.Transport):
    """The base of a layer that encodes the stream. It is the transport of the protocol above it."""

    @override
    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._below = cast("asyncio.Transport", transport)
        self._above.connection_made(self)

    @override
    def connection_lost(self, exc: Exception | None) -> None:
        super().connection_lost(exc)
        # Without this cycle, the layer's buffers are freed at once, and not by a later garbage collection.
        self._above = asyncio.Protocol()

    def _send(self, data: bytes) -> None:
        if data and not self.is_closing():
            with contextlib.suppress(RuntimeError):  # uvloop raises this between a reset and `connection_lost`
                self._below.write(data)

    @override
    def get_extra_info(self, name: str, default: Any = None) -> Any:
        return self._below.get_extra_info(name, default)

    @override
    def pause_reading(self) -> None:
        self._below.pause_reading()

    @override
    def resume_reading(self) -> None:
        self._below.resume_reading()

    @override
    def is_closing(self) -> bool:
        return self._below.is_closing()

    @override
    def close(self) -> None:
        self._below.close()

    @override
    def abort(self) -> None:
        self._below.abort()
