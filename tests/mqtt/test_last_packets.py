"""What a client has sent before it closes is handled, on every transport, and whatever the node was waiting for."""

import asyncio
import ssl

import pytest

from causalcast.mqtt.auth.access import MqttAccess
from causalcast.support.client_tls import renewing_context
from harness.mqtt import password_line
from harness.mqtt_packets import connect, framed, publish, subscribe
from harness.ports import HOST
from tests.mqtt.edits import replace
from tests.mqtt.nodes import REQUEST, frame, login, play
from tests.runtime.certificates import Files

HELLO = connect("sensor", clean=True, will=(b"t", b"will"), **login("ann"))


@pytest.mark.sampled(6)
@pytest.mark.parametrize("obstacle", ["room", "hash", "failed write", "reconnection"])
@pytest.mark.parametrize("scheme", ["mqtts", "mqtt", "ws", "wss"])
def test_the_last_packets_count_and_withdraw_the_will(tmp_path, scheme, obstacle):
    tls = Files(tmp_path / "tls").tls("localhost")
    secure = {"ssl": ssl.create_default_context(cafile=tls.authority), "server_hostname": "localhost"}
    options = secure if scheme in ("mqtts", "wss") else {}
    is_web = scheme.startswith("ws")
    wrap = frame if is_web else bytes
    payload = bytes(20_000 if obstacle == "failed write" else 1)  # beyond what a waiting connection reads ahead
    replace(tmp_path / "users", password_line("ann"))

    async def scene(start):
        context = renewing_context(tls.certificate, tls.key, None) if options else None
        node = await start(tls=context, access=MqttAccess(tmp_path / "users"), reaches=[(b"local", "@.")])
        office = await node.dial(**options)
        await office.ask(connect("office", **login("ann")))
        await office.subscribe(b"t")
        reader, writer = await asyncio.open_connection(HOST, node.web_port if is_web else node.port, **options)
        writer.write(REQUEST * is_web + wrap(HELLO + subscribe(b"local")))
        if obstacle != "hash":
            await reader.readuntil(b"\x90\3")
            node.server.has_room = lambda reach: reach == "@."
        writer.write(wrap(publish(b"t", payload, 0)))
        if obstacle != "hash":
            await asyncio.sleep(0.1)
        writer.write(wrap(publish(b"t", b"last", 0) + framed(0xE0)))
        if obstacle == "failed write":
            writer.transport.abort()
            for _ in range(3):
                await office.publish(b"local", b"for the sensor")
        else:
            writer.close()
        if obstacle == "reconnection":
            (await node.dial(**options)).send(connect("sensor", clean=True, **login("ann")))
        await asyncio.sleep(2)
        node.server.has_room = lambda _: True
        assert await office.payloads(2) == [payload, b"last"]
        assert await office.is_idle()
        assert len(node.server.listener.clients) == (2 if obstacle == "reconnection" else 1)

    play(scene, tmp_path)
