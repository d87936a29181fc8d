"""MQTT nodes in the test's process, and a client that shows every packet."""

import asyncio
import contextlib
import shutil
from typing import NamedTuple

from websockets.frames import Frame, Opcode

import causalcast
from causalcast.mqtt.auth.access import MqttAccess
from causalcast.mqtt.server import MqttServer
from causalcast.mqtt.settings import MqttPort, MqttSettings
from harness import mqtt_packets
from harness.ports import HOST, free_port
from tests.runtime.cluster import run

PUBACK, PUBREC, PUBREL, PUBCOMP = (0x40, 0x50, 0x62, 0x70)
REQUEST = (
    b"GET /mqtt HTTP/1.1\r\nHost: localhost\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n"
    b"Sec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\nSec-WebSocket-Version: 13\r\nSec-WebSocket-Protocol: mqtt\r\n\r\n"
)


def frame(data, opcode=Opcode.BINARY):
    return Frame(opcode, data).serialize(mask=True)


class Got(NamedTuple):
    """A PUBLISH packet of MQTT 3.1.1."""

    topic: bytes
    payload: bytes
    qos: int
    number: int
    retain: bool
    dup: bool


def parse_publish(first, body):
    assert first >> 4 == 3
    qos = first >> 1 & 3
    end = 2 + int.from_bytes(body[:2])
    start = end + 2 * bool(qos)
    return Got(body[2:end], body[start:], qos, int.from_bytes(body[end:start]), bool(first & 1), bool(first & 8))


def login(user):
    """The options of a client whose password is its user's name."""
    return {"user": user.encode(), "password": user.encode()}


class RawClient:
    def __init__(self, reader, writer):
        self.reader = reader
        self.writer = writer
        self.send = writer.write
        self.connack = b""

    async def read(self):
        """The next packet's first byte and body, or `None` at the end of the connection."""
        try:
            async with asyncio.timeout(60):
                first = (await self.reader.readexactly(1))[0]
                size = 0
                for shift in range(0, 28, 7):
                    byte = (await self.reader.readexactly(1))[0]
                    size |= (byte & 127) << shift
                    if byte < 128:
                        break
                return first, await self.reader.readexactly(size)
        except asyncio.IncompleteReadError, ConnectionError:
            self.writer.close()
            await asyncio.sleep(0.01)
            return None

    async def ask(self, packet):
        self.send(packet)
        return await self.read()

    def acknowledge(self, first, number):
        self.send(mqtt_packets.framed(first, number.to_bytes(2)))

    async def subscribe(self, *patterns, **options):
        first, body = await self.ask(mqtt_packets.subscribe(*patterns, **options))
        assert first == 0x90
        return list(body[-len(patterns) :])

    async def publish(self, topic, payload, **options):
        assert await self.ask(mqtt_packets.publish(topic, payload, **options)) == (PUBACK, b"\0\1")

    async def message(self, *, acknowledge=True):
        got = parse_publish(*await self.read())
        if acknowledge and got.qos == 1:
            self.acknowledge(PUBACK, got.number)
        return got

    async def payloads(self, count):
        return [(await self.message()).payload for _ in range(count)]

    async def is_idle(self):
        """Whether the node has nothing to send, after two seconds."""
        await asyncio.sleep(2)
        return await self.ask(mqtt_packets.framed(0xC0)) == (0xD0, b"")


class MqttNode:
    def __init__(self, name, folder, join, *, tls=None, access=None, **settings):
        self.name = name
        self.folder = folder / name
        self.listen = f"{HOST}:{free_port()}"
        self.port = free_port()
        self.web_port = free_port()
        ports = [MqttPort(HOST, self.port, tls), MqttPort(HOST, self.web_port, tls, is_websocket=True)]
        self.settings = MqttSettings(ports, **settings)
        self.access = access or MqttAccess()
        self.join = join
        self.clients = []
        self.task = None

    async def start(self):
        self.folder.mkdir(exist_ok=True)
        journal = self.folder / "journal"
        options = {"stack": "locamu", "join": self.join, "journal": journal, "redeliver": True}
        self.group = await causalcast.open(self.name, listen=self.listen, **options).__aenter__()
        self.server = MqttServer(self.group, self.settings, self.access, journal)
        self.task = asyncio.create_task(self.server.run())
        serving = asyncio.create_task(self.server.is_serving.wait())
        await asyncio.wait([self.task, serving], return_when=asyncio.FIRST_COMPLETED)
        serving.cancel()
        if self.task.done():
            await self.stop()
        return self

    async def stop(self):
        task = self.task
        self.task = None
        if task is None:
            return
        task.cancel()
        try:
            with contextlib.suppress(asyncio.CancelledError):
                await task
        finally:
            await self.group.close()
            for client in self.clients:
                client.writer.close()
            await asyncio.sleep(0.1)

    async def crash(self):
        """Start again from the files as they are now. Only for a node without others, which would know more."""
        await asyncio.sleep(0.001)  # the clock jumps only once no thread writes
        kept = shutil.copytree(self.folder, self.folder.with_name(f"{self.folder.name}+"))
        await self.stop()
        self.folder = kept
        await self.start()

    async def dial(self, **options):
        self.clients.append(RawClient(*await asyncio.open_connection(HOST, self.port, **options)))
        return self.clients[-1]

    async def client(self, name, *patterns, **options):
        client = await self.dial()
        first, client.connack = await client.ask(mqtt_packets.connect(name, **options))
        assert first == 0x20
        if patterns:
            await client.subscribe(*patterns, properties=None if options.get("properties") is None else b"")
        return client


def play(scene, folder):
    """Run `scene` on the jumping clock. Its argument starts a node, which joins through its parent."""
    nodes = {}

    async def start(name="hq", **options):
        parent = nodes.get(name.rpartition(".")[0])
        nodes[name] = MqttNode(name, folder, [parent.listen] if parent else [], **options)
        return await nodes[name].start()

    async def main():
        try:
            await scene(start)
        finally:
            for node in reversed(nodes.values()):
                await node.stop()

    run(main(), 600)
