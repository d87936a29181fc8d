"""`MqttConnection` reads one client's packets, passes them to the broker, and keeps the replies for the next round."""

from __future__ import annotations

import asyncio
import contextlib
import time
from typing import TYPE_CHECKING, Final, Protocol, cast

from causalcast.mqtt import packets
from causalcast.mqtt.limits import CONNECT_BYTES, HANDSHAKE_S, PACKET_BYTES, RECEIVE_MAXIMUM, WINDOW, WRITE_BYTES
from causalcast.mqtt.messages import MqttPublication
from causalcast.mqtt.packets import (
    CONNECT,
    PUBACK,
    PUBCOMP,
    PUBLISH,
    PUBREC,
    PUBREL,
    V3,
    V5,
    PacketError,
    PacketReader,
    Reason,
)

if TYPE_CHECKING:
    from causalcast.mqtt.broker import MqttBroker
    from causalcast.mqtt.packets import ConnectRequest
    from causalcast.mqtt.sessions import MqttSession

_PLAIN_PUBACK: Final = bytes([PUBACK << 4, 2])
_FAILURE: Final = 0x80
"""Reason codes from this one on are failures. It is also the only failure in a SUBACK of MQTT 3.1.1."""


class ConnectionHome(Protocol):
    """What a connection needs of the server."""

    broker: MqttBroker

    def opened(self, connection: MqttConnection) -> None:
        """Take a new connection, and have its `begin` called once any TLS handshake is complete."""

    def admit(self, connection: MqttConnection, request: ConnectRequest) -> None:
        """Raise `PacketError` if the client may not connect."""

    def closed(self, connection: MqttConnection) -> None:
        """Forget a connection. It may be forgotten already."""

    def schedule(self, connection: MqttConnection) -> None:
        """Call `output` in the next round, and `write` at its end."""

    def go_on_soon(self, connection: MqttConnection) -> None:
        """Call `go_on` in the next turn of the event loop."""

    def wait_for_room(self, connection: MqttConnection) -> None:
        """Call `go_on` when the node takes publications again."""


class MqttConnection(asyncio.Protocol):
    """One connection. Its memory is bounded by a packet and a read of input, and by a few `WRITE_BYTES` of output."""

    def __init__(self, home: ConnectionHome) -> None:
        self.version = V3
        self.window = WINDOW
        self.packet_bytes = packets.NEVER
        self.transport: asyncio.Transport
        self._home = home
        self._broker = home.broker
        self._session: MqttSession | None = None
        self._who = ""
        self._input = bytearray()
        self._needed = 2
        """The first packet in `_input` has at least so many bytes."""
        self._replies = bytearray()
        self._unread = 0
        """The bytes of the replies that were written although the transport was full."""
        self._quiet_until = 0
        """The round that sends the latest CONNACK or PUBREL, which no delivery may pass."""
        self._silent_s = 0
        self._patience_s = float(HANDSHAKE_S)
        """The connection ends after so many ticks of silence, unless this is 0."""
        self._is_scheduled = False
        self._is_waiting = True
        """Whether the input waits for the node: for the end of the TLS handshake, for room, or for its turn."""
        self._is_reading = True
        self._is_writable = True
        self._is_closing = False
        self._has_ended = False
        """Whether the last bytes are written."""

    # ------------------------------------------------------------------ the transport

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = cast("asyncio.Transport", transport)
        self._who = f"a client at {(transport.get_extra_info('peername') or ('an unknown address',))[0]}"
        self._home.opened(self)

    def begin(self, transport: asyncio.Transport) -> None:
        """Begin to handle packets, which come and go through `transport`."""
        self.transport = transport
        self.go_on()

    def connection_lost(self, exc: Exception | None) -> None:
        self._stop()
        self._home.closed(self)

    def pause_writing(self) -> None:
        self._is_writable = False

    def resume_writing(self) -> None:
        self._is_writable = True
        self._unread = 0
        self._update_reading()
        self._deliver()

    def data_received(self, data: bytes) -> None:
        if self._is_closing:
            return
        if self._session is not None:
            self._silent_s = 0
        self._input += data
        if not self._is_waiting and len(self._input) >= self._needed:
            self.go_on()

    def go_on(self) -> None:
        """Handle the complete packets that have come."""
        self._is_waiting = False
        has_more = False
        try:
            has_more = self._handle_input()
        except PacketError as error:
            self._broker.tree.report("refusals", f"disconnects {self._who}: {error}")
            self.refuse(error)
        if self._is_waiting:
            self._home.wait_for_room(self)
        elif has_more:
            self._is_waiting = True
            self._home.go_on_soon(self)
        self._update_reading()
        # Most reads of a subscriber bring only acknowledgements, which need no round.
        if self._replies:
            self.wake()
        else:
            self._deliver()

    def _update_reading(self) -> None:
        may_read = not self._is_waiting and len(self._replies) + self._unread < WRITE_BYTES
        if may_read != self._is_reading and not self.transport.is_closing():
            self._is_reading = may_read
            if may_read:
                self.transport.resume_reading()
            else:
                self.transport.pause_reading()

    def tick(self) -> None:
        """End the connection if it has been silent for too long. Call this once a second."""
        if self._is_waiting and self._session is not None:
            return
        self._silent_s += 1
        if not 0 < self._patience_s < self._silent_s:
            return
        if self._session is None:
            self.transport.abort()
        else:
            self.refuse(PacketError(Reason.KEEP_ALIVE_TIMEOUT, f"nothing has come for {self._patience_s:g} s"))

    def wake(self) -> None:
        """Have this connection's output made in the next round."""
        if not self._is_scheduled:
            self._is_scheduled = True
            self._home.schedule(self)

    def output(self) -> tuple[bytes, bool]:
        """Return the replies so far, and whether the connection ends behind that."""
        self._is_scheduled = False
        data = bytes(self._replies)
        self._replies.clear()
        if not self._is_writable:
            self._unread += len(data)
        self._update_reading()
        return data, self._is_closing

    def write(self, data: bytes, is_last: bool) -> None:
        """Send the result of `output`, and the deliveries that are due."""
        if self._has_ended or self.transport.is_closing():
            return
        self._deliver(data)
        self._has_ended = is_last
        # Closing a socket that still gets input would reset it, and the client might never read why it was refused.
        if is_last and self.transport.can_write_eof():
            with contextlib.suppress(OSError):
                self.transport.write_eof()
        elif is_last:
            self.transport.close()

    def _deliver(self, replies: bytes = b"") -> None:
        """Write `replies`, and then deliveries for as long as the transport takes them."""
        while not self.transport.is_closing():
            session = self._session
            is_due = self._is_writable and self._broker.ledger.secured >= self._quiet_until
            deliveries = session.output(self, self._broker.tree) if session is not None and is_due else ()
            if not (replies or deliveries):
                return
            self.transport.write(b"".join((replies, *deliveries)))
            replies = b""

    def refuse(self, error: PacketError) -> None:
        """End the connection, and tell the client why if its version allows that."""
        if self._is_closing:
            return
        if self.version == V5:
            kind, head = (packets.CONNACK, b"\0") if self._session is None else (packets.DISCONNECT, b"")
            head += bytes([error.reason])
            text = packets.with_length(packets.text_property(packets.REASON_STRING, str(error)))
            explained = packets.packet(kind, head + text)
            self._replies += explained if len(explained) <= self.packet_bytes else packets.packet(kind, head + b"\0")
        elif self._session is None and error.reason in packets.V3_REFUSALS:
            self._replies += packets.packet(packets.CONNACK, bytes([0, packets.V3_REFUSALS[error.reason]]))
        self._stop()

    def _stop(self) -> None:
        """Handle no more input, and have the transport closed behind the replies so far."""
        session = self._session
        self._session = None
        self._is_closing = True
        self._is_waiting = False
        self._silent_s = 0
        self._patience_s = HANDSHAKE_S
        self._input.clear()
        if session is not None:
            self._broker.disconnected(session)
        self.wake()

    # ------------------------------------------------------------------ packets

    def _handle_input(self) -> bool:
        """Handle packets, and return whether some are left for the next turn of the event loop."""
        data = bytes(self._input)
        at = 0
        has_more = False
        self._needed = 2
        while len(data) - at >= 2 and not (self._is_closing or has_more):
            # Most packets are a plain PUBACK, which needs no reader.
            if data.startswith(_PLAIN_PUBACK, at) and len(data) - at >= 4 and self._session is not None:
                self._session.acknowledge(PUBACK, data[at + 2] << 8 | data[at + 3], is_refusal=False)
                at += 4
                continue
            found = (data[at + 1], at + 2) if data[at + 1] < 128 else packets.read_length(data, at + 1)
            if found is None:
                break
            size, start = found
            end = start + size
            if (self._session is None) != (data[at] == CONNECT << 4):
                raise PacketError(Reason.PROTOCOL_ERROR, "CONNECT comes first, and only once; does the client use TLS?")
            if end - at > (limit := CONNECT_BYTES if self._session is None else PACKET_BYTES):
                raise PacketError(Reason.TOO_LARGE, f"a packet has {end - at:,} bytes, and the limit is {limit:,}")
            if end > len(data):
                self._needed = end - at
                break
            self._handle(data[at] >> 4, data[at] & 15, PacketReader(data[start:end], self.version))
            if self._is_waiting:
                break
            # A subscription may look at every retained message, so many in a row would hold up other clients.
            has_more = data[at] >> 4 == packets.SUBSCRIBE and end < len(data)
            at = end
        del self._input[:at]
        return has_more

    def _handle(self, kind: int, flags: int, fields: PacketReader) -> None:
        session = self._session
        if session is None:
            self._connect(fields)
        elif kind == PUBLISH:
            self._publish(session, flags, fields)
        elif flags != packets.FLAGS.get(kind, 0):
            raise PacketError(Reason.MALFORMED, f"a packet of the type {kind} cannot have the flags {flags:04b}")
        elif PUBACK <= kind <= PUBCOMP:
            self._acknowledgement(session, kind, fields)
        elif kind in (packets.SUBSCRIBE, packets.UNSUBSCRIBE):
            self._subscription(session, kind, fields)
        elif kind == packets.PINGREQ:
            fields.end()
            self._replies += packets.packet(packets.PINGRESP)
        elif kind == packets.DISCONNECT:
            self._disconnect(session, fields)
        else:
            raise PacketError(Reason.PROTOCOL_ERROR, f"a client cannot send a packet of the type {kind}")

    def _connect(self, fields: PacketReader) -> None:
        try:
            request = packets.read_connect(fields)
        finally:
            self.version = fields.version
        # Wills are sent even without room, so clients that come and go must not add ever more of them.
        self._is_waiting = request.will is not None and not self._broker.tree.has_room
        if self._is_waiting:
            return
        self.window = min(WINDOW, request.receive_maximum)
        self.packet_bytes = request.packet_bytes
        self._home.admit(self, request)
        session, is_present = self._broker.connect(self, request)
        self._session = session
        self._who = repr(session.name)
        self._silent_s = 0
        self._patience_s = 1.5 * request.keep_alive_s
        body = bytes([is_present, 0])
        if self.version == V5:
            # That there are no topic aliases goes without saying.
            declared = {
                packets.RECEIVE_MAXIMUM_ID: RECEIVE_MAXIMUM,
                packets.MAXIMUM_PACKET_SIZE: PACKET_BYTES,
                packets.HAS_SUBSCRIPTION_IDS: 0,
                packets.HAS_SHARED_SUBSCRIPTIONS: 0,
            }
            name = b"" if request.client else packets.text_property(packets.ASSIGNED_CLIENT_ID, session.name)
            body += packets.with_length(b"".join(packets.number_property(*each) for each in declared.items()) + name)
        self._replies += packets.packet(packets.CONNACK, body)
        self._quiet_until = self._broker.ledger.round

    def _publish(self, session: MqttSession, flags: int, fields: PacketReader) -> None:
        qos = flags >> 1 & 3
        if qos > 2 or (flags & 8 and not qos):
            raise PacketError(Reason.MALFORMED, f"PUBLISH cannot have the flags {flags:04b}")
        topic = fields.topic()
        packet_id = fields.packet_id() if qos else 0
        numbers, forwarded = fields.properties(packets.OF_PUBLISH)
        if packets.TOPIC_ALIAS in numbers:
            raise PacketError(Reason.TOPIC_ALIAS_INVALID, "this server has no topic aliases")
        publication = MqttPublication(topic, fields.rest(), qos, 0, forwarded)
        if packets.MESSAGE_EXPIRY in numbers:
            publication.expires_at = time.time() + numbers[packets.MESSAGE_EXPIRY]
        if qos == 2 or session.has_no_local:
            publication.client = session.name
        if qos == 2:
            if packet_id in session.received:
                self._replies += packets.acknowledgement(PUBREC, packet_id)
                return
            if self.version == V5 and len(session.received) >= RECEIVE_MAXIMUM:
                raise PacketError(Reason.RECEIVE_MAXIMUM_EXCEEDED, f"{RECEIVE_MAXIMUM:,} publications lack PUBREL")
            publication.packet_id = packet_id
        kind = PUBACK if qos == 1 else PUBREC
        try:
            self._is_waiting = not self._broker.publish(publication, retain=bool(flags & 1))
        except PacketError as error:
            if self.version != V5 or not qos:
                raise
            self._broker.tree.report("refusals", f"refuses a publication of {self._who}: {error}")
            self._replies += packets.packet(kind, packet_id.to_bytes(2) + bytes([error.reason]))
            return
        if qos and not (self._is_waiting or self._is_closing):
            self._replies += packets.acknowledgement(kind, packet_id)

    def _ending(self, fields: PacketReader, allowed: frozenset[int]) -> tuple[int, dict[int, int]]:
        """Read the reason code and the properties with which a packet of MQTT 5 may end."""
        if not fields.has_more:
            return 0, {}
        reason = fields.number(1) if self.version == V5 else 0
        numbers = fields.properties(allowed).numbers if fields.has_more else {}
        fields.end()
        return reason, numbers

    def _acknowledgement(self, session: MqttSession, kind: int, fields: PacketReader) -> None:
        packet_id = fields.packet_id()
        reason, _ = self._ending(fields, packets.OF_ACKNOWLEDGEMENT)
        if kind == PUBREL:
            # After PUBCOMP the client may use the identifier for a new message.
            session.received.discard(packet_id)
            session.touch(urgent=True)
            self._replies += packets.acknowledgement(PUBCOMP, packet_id)
        elif session.acknowledge(kind, packet_id, is_refusal=reason >= _FAILURE):
            self._replies += packets.acknowledgement(PUBREL, packet_id)
            self._quiet_until = self._broker.ledger.round

    def _subscription(self, session: MqttSession, kind: int, fields: PacketReader) -> None:
        head = fields.packet_id().to_bytes(2)
        filters = packets.read_filters(fields, with_options=kind == packets.SUBSCRIBE)
        if kind == packets.SUBSCRIBE:
            codes = self._broker.subscribe(session, filters)
        else:
            codes = self._broker.unsubscribe(session, [pattern for pattern, _ in filters])
        if self.version == V5:
            head += bytes([0, *codes])
        elif kind == packets.SUBSCRIBE:
            head += bytes(min(code, _FAILURE) for code in codes)
        if not self._is_closing:
            self._replies += packets.packet(kind + 1, head)

    def _disconnect(self, session: MqttSession, fields: PacketReader) -> None:
        reason, numbers = self._ending(fields, packets.OF_DISCONNECT)
        expiry_s = numbers.get(packets.SESSION_EXPIRY, session.expiry_s)
        if expiry_s and not session.expiry_s:
            raise PacketError(Reason.PROTOCOL_ERROR, "DISCONNECT cannot make a session persistent")
        session.expiry_s = expiry_s
        if not reason:
            session.will = None
        self._stop()
