"""The target `mqtt`: what a client sends to a broker that also has a healthy subscriber.

The first byte of an input says into what pieces the rest is cut. A find is any exception, a healthy subscriber that
loses its connection, or memory that is still counted when all sessions have ended.
"""

from typing import Any

from causalcast.mqtt import messages
from causalcast.mqtt.broker import MqttBroker
from causalcast.mqtt.connection import MqttConnection
from causalcast.mqtt.messages import NodeMessage
from causalcast.mqtt.packets import ConnectRequest
from causalcast.mqtt.settings import MqttSettings
from harness.mqtt_packets import connect, field, framed, publish, subscribe, unsubscribe


class _Socket:
    """Stands for a transport."""

    def __init__(self) -> None:
        self.is_closed = False

    def close(self) -> None:
        self.is_closed = True

    abort = close

    def is_closing(self) -> bool:
        return self.is_closed

    def _nothing(self, *_: object) -> None:
        """Take the call, and do nothing."""

    write = can_write_eof = get_extra_info = pause_reading = resume_reading = _nothing


class _LoneNode:
    """Stands for the server and the tree."""

    identity = "node"

    def __init__(self) -> None:
        self.broker = MqttBroker(self, MqttSettings())
        self.waiting: list[MqttConnection] = []

    def go_on_soon(self, connection: MqttConnection) -> None:
        self.waiting.append(connection)

    def client(self) -> MqttConnection:
        connection = MqttConnection(self)
        socket: Any = _Socket()
        connection.connection_made(socket)
        return connection

    def admit(self, connection: MqttConnection, request: ConnectRequest) -> None:
        connection.accept(request, None)

    def has_room(self, reach: str) -> bool:
        return True

    def is_stranded(self) -> bool:
        return False

    def send(self, message: NodeMessage, reach: str = "") -> bool:
        assert messages.decode(messages.encode(message)) == message, "other nodes would not read it"
        return True

    def send_to(self, message: NodeMessage, nodes: object) -> bool:
        return self.send(message)

    def is_near(self, identity: str) -> bool:
        return False

    def _nothing(self, *_: Any, **__: Any) -> None:
        """Take the call, and do nothing."""

    report = opened = closed = schedule = wait_for_room = _nothing


def run(data: bytes) -> None:
    """Try one input."""
    node = _LoneNode()
    broker = node.broker
    healthy = node.client()
    healthy.data_received(connect("", clean=True, properties=b"") + subscribe(b"#", properties=b""))
    fuzzed = node.client()
    step = data[0] + 1 if data else 1
    for start in range(1, len(data), step):
        fuzzed.data_received(data[start : start + step])
        while node.waiting:
            node.waiting.pop().go_on()
        broker.ledger.secured = broker.ledger.round
        for connection in (healthy, fuzzed):
            connection.write(*connection.output())
    assert not healthy.transport.is_closing()
    for connection in (fuzzed, healthy):
        connection.connection_lost(None)
        broker.tick()
        broker.send_wills()
    broker.missed("the input has ended")
    for session in [*broker.sessions]:
        node.client().data_received(connect(session.name, clean=True) + framed(0xE0))
    assert (broker.ledger.size, broker.subscriptions, len(broker.sessions)) == (0, 0, 0)


def seeds() -> list[bytes]:
    """Return conversations in both versions, which use every kind of packet."""
    user = b"\x26" + field(b"key") + field(b"value")
    forwarded = (
        b"\x01\x01\x02\0\0\0\x09\x03" + field(b"text") + b"\x08" + field(b"reply") + b"\x09" + field(b"7") + user
    )
    limits = b"\x11\0\0\0\x09\x21\0\x02\x27\0\0\1\0\x22\0\x01\x17\x01"
    acknowledgements = b"".join(framed(first, b"\0" + bytes([n])) for n in (1, 2) for first in (0x40, 0x50, 0x70, 0x62))
    found = []
    for of_connect, of_publish, of_others in ((None, None, None), (b"", b"", b""), (limits, forwarded, user)):
        hello = connect(
            "a", will=(b"w", b"gone"), password=b"p", properties=of_connect, will_properties=b"\x18\0\0\0\1"
        )
        talk = subscribe(b"a/+", b"#", b"$share/x", properties=of_others)
        talk += b"".join(publish(b"a/b", b"x", qos, retain=qos == 1, properties=of_publish) for qos in range(3))
        talk += subscribe(b"a/#", options=1 if of_connect is None else 0x1D, properties=of_others and b"\x0b\x81\1")
        talk += acknowledgements + framed(0xC0) + unsubscribe(b"#", of_others)
        goodbye = framed(0xE0, b"" if of_connect is None else b"\x04\x05\x11\0\0\0\0")
        found += [bytes([step]) + hello + talk + end for step in (0, 9, 255) for end in (b"", goodbye)]
    return found
