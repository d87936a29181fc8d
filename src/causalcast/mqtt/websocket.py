"""MQTT over WebSocket (chapter 6), by the sans-I/O core of the library `websockets`. Needs the extra `websocket`."""

from __future__ import annotations

import asyncio
import logging
from typing import TYPE_CHECKING, Any, Final

from websockets.frames import CloseCode, Frame, Opcode
from websockets.http11 import Request
from websockets.protocol import State
from websockets.server import ServerProtocol
from websockets.typing import Subprotocol

from causalcast.mqtt.limits import WRITE_BYTES
from causalcast.mqtt.packets import PacketError, Reason

if TYPE_CHECKING:
    from causalcast.mqtt.connection import MqttConnection

_SILENT: Final = logging.Logger("websockets", logging.CRITICAL)  # it would log frames, with their passwords


class WebSocketLayer(asyncio.Protocol, asyncio.Transport):
    """The protocol of a socket, and the transport of its `MqttConnection`, whose limits and timeouts thus apply."""

    def __init__(self, connection: MqttConnection) -> None:
        super().__init__()
        self._connection = connection
        self._socket = connection.transport
        self._frames = ServerProtocol(subprotocols=[Subprotocol("mqtt")], max_size=None, logger=_SILENT)  # [6.0.0-4]
        self._incomplete = 0
        """About the bytes of the request or frame that the library is collecting."""
        self._unread: int | None = None
        """While the socket is full, the bytes of pongs that were added to it."""

    def begin(self, transport: asyncio.Transport) -> None:
        """Begin to handle frames, which come and go through `transport`."""
        self._socket = transport
        self._connection.begin(self)
        self._handle_events()

    def data_received(self, data: bytes) -> None:
        if self._incomplete > self._connection.input_limit + WRITE_BYTES:
            text = f"a WebSocket frame is above the limit of {self._connection.input_limit:,} bytes"
            self._connection.fail(PacketError(Reason.TOO_LARGE, text))
            return
        self._incomplete += len(data)
        self._frames.receive_data(data)
        if self._connection.transport is self:  # TLS hands over its first bytes ahead of `begin`
            self._handle_events()

    def _handle_events(self) -> None:
        frames = self._frames
        parts = []
        problem = None
        for event in frames.events_received():
            self._incomplete = 0
            if isinstance(event, Request) and frames.state is State.CONNECTING and not frames.eof_sent:
                frames.send_response(frames.accept(event))
            elif isinstance(event, Frame) and event.opcode in (Opcode.BINARY, Opcode.CONT):
                parts.append(event.data)  # a packet may begin and end anywhere [6.0.0-2]
            elif isinstance(event, Frame) and event.opcode is Opcode.TEXT:
                problem = "MQTT needs binary frames"  # [6.0.0-1]
                break
        if parts and frames.handshake_exc is None:
            self._connection.data_received(b"".join(parts))
        size = self._flush()
        if self._unread is not None:
            self._unread += size
            if self._unread > WRITE_BYTES:
                self.abort()
        if why := problem or frames.handshake_exc or frames.parser_exc:
            self._connection.fail(PacketError(Reason.PROTOCOL_ERROR, f"WebSocket: {str(why)[:100]!r}"))
        self._close_if_ended()

    def _flush(self) -> int:
        if (data := b"".join(self._frames.data_to_send())) and not self.is_closing():
            self._socket.write(data)
        return len(data)

    def _close_if_ended(self) -> None:
        # A connection that has paused still has packets to handle, perhaps the DISCONNECT that withdraws its will.
        if self._frames.eof_sent and not self.is_closing() and self._connection.is_reading:
            self._socket.close()

    def connection_lost(self, exc: Exception | None) -> None:
        self._connection.connection_lost(exc)

    def pause_writing(self) -> None:
        self._unread = 0
        self._connection.pause_writing()

    def resume_writing(self) -> None:
        self._unread = None
        self._connection.resume_writing()

    def write(self, data: bytes | bytearray | memoryview[Any]) -> None:
        if self._frames.state is State.OPEN:
            self._frames.send_binary(data)
            self._flush()

    def can_write_eof(self) -> bool:
        return self._frames.state is State.OPEN

    def write_eof(self) -> None:
        self._frames.send_close(CloseCode.NORMAL_CLOSURE)
        self._flush()

    def pause_reading(self) -> None:
        self._socket.pause_reading()

    def resume_reading(self) -> None:
        self._socket.resume_reading()
        self._close_if_ended()

    def is_closing(self) -> bool:
        return self._socket.is_closing()

    def close(self) -> None:
        self._socket.close()

    def abort(self) -> None:
        self._socket.abort()
