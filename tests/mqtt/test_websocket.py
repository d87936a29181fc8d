"""MQTT over WebSocket, with and without TLS, and the limits that hold there as on TCP."""

import asyncio
import random
import ssl

import pytest
from websockets.asyncio.client import connect as open_websocket
from websockets.exceptions import InvalidStatus
from websockets.frames import Opcode

from causalcast.mqtt import limits as bounds
from causalcast.mqtt.auth.access import MqttAccess
from causalcast.support.client_tls import renewing_context
from harness.mqtt_packets import connect, framed, publish, subscribe
from harness.ports import HOST
from tests.mqtt.nodes import REQUEST, RawClient, frame, play
from tests.runtime.certificates import Files


async def dial(node, data):
    client = RawClient(*await asyncio.open_connection(HOST, node.web_port))
    node.clients.append(client)
    client.send(data)
    return client


@pytest.mark.parametrize("scheme", ["ws", "wss"])
def test_packets_may_be_cut_and_joined_in_any_way(tmp_path, scheme):
    tls = Files(tmp_path / "tls").tls("localhost")
    secure = {"ssl": ssl.create_default_context(cafile=tls.authority), "server_hostname": "localhost"}
    options = secure if scheme == "wss" else {}

    async def scene(start):
        node = await start(tls=renewing_context(tls.certificate, tls.key, None) if options else None)
        url = f"{scheme}://{HOST}:{node.web_port}/mqtt"
        async with open_websocket(url, subprotocols=["mqtt"], proxy=None, **options) as socket:
            large = publish(b"t", bytes(900_000), 0)
            data = connect("web") + subscribe(b"t") + large
            await socket.send(data[:3])
            await socket.send([data[3:9], data[9:40], data[40:]])
            got = b""
            while len(got) < len(large):
                got += await socket.recv()
            assert got == b"\x20\2\0\0\x90\3\0\1\2" + large
            await (await socket.ping())

    play(scene, tmp_path)


def test_the_packets_ahead_of_a_close_frame_count(tmp_path):
    async def scene(start):
        node = await start()
        reader = await node.client("reader", b"t")
        talk = connect("web", will=(b"t", b"will")) + subscribe(b"x") + publish(b"t", b"last", 0) + framed(0xE0)
        web = await dial(node, REQUEST)
        await web.reader.readuntil(b"\r\n\r\n")
        web.send(frame(talk) + frame(b"", Opcode.CLOSE))
        assert await reader.payloads(1) == [b"last"]
        assert await reader.is_idle()

    play(scene, tmp_path)


def test_what_breaks_a_limit_or_the_protocol_ends_only_its_connection(tmp_path, caplog):
    hello = REQUEST + frame(connect("", clean=True))
    endless = b"\x82\xff" + (2**40).to_bytes(8) + bytes(1_500_000)
    wrong = {
        "--mqtt-packet-bytes is 1,000": hello + frame(publish(b"t", bytes(1000))),
        "above the limit of 1,000": hello + endless,
        "above the limit of 73,728": REQUEST + endless,
        "binary frames": hello + frame(b"text", Opcode.TEXT),
        "subprotocol": REQUEST.replace(b": mqtt", b": chat"),
        "HTTP request": connect("plain\n"),
    }

    async def scene(start):
        node = await start(packet_bytes=1000)
        good = await node.client("good")
        for words, data in wrong.items():
            await dial(node, data)
            await asyncio.sleep(12)
            assert words in caplog.text
            assert len(node.server.listener.clients) == 1
        for data in (b"", REQUEST[:20], REQUEST):
            await asyncio.wait_for((await dial(node, data)).reader.read(), 12)
        talk = hello + frame(b"", Opcode.PING) + frame(subscribe(b"t")) + frame(b"", Opcode.CLOSE)
        for at in range(0, len(talk), 2):
            await dial(node, talk[:at] + random.randbytes(1) + talk[at + 1 :])
        assert await good.is_idle()

    play(scene, tmp_path)
    assert not [record for record in caplog.records if record.exc_info]


def test_all_listeners_share_the_limits_of_connections_and_of_a_client_that_does_not_read(tmp_path, limits):
    limits(bounds, CONNECTIONS=2, SESSION_BYTES=4_000_000)

    async def scene(start):
        node = await start()
        deaf = await dial(node, REQUEST + frame(connect("deaf") + subscribe(b"t")))
        writer = await node.client("writer")
        assert await (await dial(node, REQUEST + frame(connect("third")))).reader.readuntil(b"\x20\2\0\3")
        for _ in range(60):
            writer.send(publish(b"t", bytes(500_000), 0))
            await writer.publish(b"other", b"")
        assert node.server.incidents["dropped"]
        deaf.send(frame(bytes(125), Opcode.PING) * 3000)
        assert await writer.is_idle()
        assert len(node.server.listener.clients) == 1

    play(scene, tmp_path)


@pytest.mark.parametrize("allows_anonymous", [False, True])
def test_without_logins_only_pages_of_this_machine_connect(tmp_path, allows_anonymous):
    local = [None, "http://localhost:8000", "http://127.0.0.1", "http://[::1]:3000", "https://app.localhost"]
    foreign = ["https://news.example", "null", "http://localhost.news.example", "http://127.0.0.1.example", "http://["]

    async def connects(node, origin):
        try:
            url = f"ws://{HOST}:{node.web_port}"
            async with open_websocket(url, subprotocols=["mqtt"], origin=origin, proxy=None) as socket:
                await socket.send(connect("page", clean=True))
                return await socket.recv() == b"\x20\2\0\0"
        except InvalidStatus:
            return False

    async def scene(start):
        node = await start(access=MqttAccess(allow_anonymous=allows_anonymous))
        admitted = [origin for origin in (*local, *foreign) if await connects(node, origin)]
        assert admitted == local + foreign * allows_anonymous

    play(scene, tmp_path)
