"""Others' programs at the nodes of a tree: Mosquitto's bridge, clients and password tool, aiomqtt, and MQTT.js."""

import asyncio
import shutil
import signal
import subprocess
import threading
from collections.abc import Awaitable, Callable
from functools import partial
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import aiomqtt
import pytest

from harness.mqtt import MOSQUITTO, mosquitto, mqtt_node
from harness.ports import HOST, free_port
from harness.processes import ROOT, Child
from tests.browser import chromium


def at_two_nodes(folder: Path, scene: Callable[[int, int], Awaitable[None]]) -> None:
    """Run `scene` with the MQTT ports of a root and its child, which demand the password `secret`."""
    root, child = (f"{HOST}:{free_port()}" for _ in range(2))
    (folder / "password").touch(0o600)
    (folder / "password").write_text("secret\n")
    options = ("--mqtt-password-file", str(folder / "password"))

    async def main() -> None:
        async with (
            asyncio.timeout(60),
            mqtt_node("hq", folder, root, *options) as first,
            mqtt_node("hq.1", folder, child, "--join", root, *options) as second,
        ):
            await scene(first.port, second.port)

    asyncio.run(main())


@pytest.mark.skipif(not shutil.which("mosquitto_pub"), reason="needs Debian's mosquitto-clients")
@pytest.mark.parametrize("version", ["mqttv311", "mqttv5"])
def test_mosquittos_clients(tmp_path: Path, version: str) -> None:
    def client(program: str, port: int, options: str) -> Child:
        line = [program, "-h", HOST, "-p", str(port), "-V", version, "-u", "ann", "-P", "secret", *options.split()]
        return Child(program, line, tmp_path)

    async def run(program: str, port: int, options: str, status: int = 0) -> list[bytes]:
        async with client(program, port, options) as child:
            assert await child.wait(30) == status, child.last_word
            return (await child.output.read()).splitlines()

    async def scene(first: int, second: int) -> None:
        session = "-c -i lamp -q 2 -t house/+/door -v"
        await run("mosquitto_sub", second, f"{session} -E")
        for qos in (1, 2):
            await run("mosquitto_pub", first, f"-t house/{qos}/door -m open -q {qos}")
        assert await run("mosquitto_sub", second, f"{session} -C 2") == [b"house/1/door open", b"house/2/door open"]
        await run("mosquitto_pub", first, "-t state -m on -r")
        async with client(
            "mosquitto_sub", second, "-t state --will-topic will --will-payload gone --will-retain"
        ) as sub:
            assert await sub.read_line() == b"on\n"
        assert await run("mosquitto_sub", first, "-t will -C 1") == [b"gone"]
        await run("mosquitto_pub", first, "-t state -m off -P wrong", 4 if version == "mqttv311" else 0x86)

    at_two_nodes(tmp_path, scene)


@pytest.mark.parametrize("version", [aiomqtt.ProtocolVersion.V311, aiomqtt.ProtocolVersion.V5])
def test_aiomqtt(tmp_path: Path, version: aiomqtt.ProtocolVersion) -> None:
    async def scene(first: int, second: int) -> None:
        async with (
            aiomqtt.Client(HOST, first, username="ann", password="secret", protocol=version) as writer,
            aiomqtt.Client(HOST, second, username="bob", password="secret", protocol=version) as reader,
        ):
            await reader.subscribe("küche/#", 2)
            for number in range(60):
                await writer.publish(f"küche/{number % 2}", b"%d" % number, 2 - number % 3)
            got = [await anext(reader.messages) for _ in range(60)]
        assert [(each.payload, each.qos) for each in got] == [(b"%d" % number, 2 - number % 3) for number in range(60)]

    at_two_nodes(tmp_path, scene)


needs_mosquitto = pytest.mark.skipif(MOSQUITTO is None, reason="needs Debian's mosquitto")


async def take(client: aiomqtt.Client, count: int) -> list[tuple[str, object]]:
    messages = [await anext(client.messages) for _ in range(count)]
    return [(each.topic.value, each.payload) for each in messages]


@needs_mosquitto
@pytest.mark.parametrize("setting", ["", "bridge_protocol_version mqttv50"], ids=["default", "mqttv50"])
def test_a_mosquitto_bridges_into_a_tree(tmp_path: Path, setting: str) -> None:
    commands = [(f"lamp/{number}", b"TOGGLE") for number in range(20)]
    targets = [(f"target/{number}", b"21") for number in range(20)]

    async def scene(first: int, second: int) -> None:
        bridge = ("connection up", f"address {HOST}:{second}", "topic # both 2", setting)
        async with (
            mosquitto("site", tmp_path, *bridge, "remote_username site", "remote_password secret") as site,
            aiomqtt.Client(HOST, first, username="ann", password="secret") as office,
            aiomqtt.Client(HOST, site.port) as lamp,
        ):
            await office.publish("ready", b"1", 2, retain=True)
            await office.subscribe("lamp/#", 2)
            await lamp.subscribe("#", 2)
            await take(lamp, 1)
            for command in commands:
                await lamp.publish(*command, 2)
            assert await take(office, 20) == commands
            for target in targets:
                await office.publish(*target, 2, retain=True)
            assert await take(lamp, 40) == commands + targets  # an echo would come between the two
            await lamp.subscribe("target/#", 2)
            assert set(await take(lamp, 20)) == set(targets)

    at_two_nodes(tmp_path, scene)


def passwd(*arguments: object) -> None:
    subprocess.run(["mosquitto_passwd", *map(str, arguments)], check=True, umask=0o077)


@needs_mosquitto
def test_files_of_mosquitto_passwd_and_an_acl_mean_what_they_mean_to_mosquitto(tmp_path: Path) -> None:
    users = tmp_path / "users"
    acl = tmp_path / "acl"
    passwd("-c", "-b", users, "boss", "pä ss:1")
    passwd("-H", "sha512", "-b", users, "ann", "older hash")
    acl.write_text(
        "user boss\ntopic #\ntopic deny a b\nuser ann\ntopic read news\npattern of/%u/#\npattern deny of/%u/%c\n"
    )
    topics = ("news", "a b", "of/ann", "of/ann/id", "of/boss/x", "command", "of/ann/end")

    async def heard(port: int) -> list[tuple[str, object]]:
        async with (
            aiomqtt.Client(HOST, port, username="boss", password="pä ss:1") as boss,
            aiomqtt.Client(HOST, port, username="ann", password="older hash", identifier="id") as ann,
        ):
            for client in (boss, ann):
                await client.subscribe("#", 1)
            for client, payload in ((boss, b"boss"), (ann, b"ann")):
                for topic in topics:
                    await client.publish(topic, payload, 1)
            return await take(boss, 8) + await take(ann, 5)

    async def main() -> None:
        options = ("--mqtt-password-file", str(users), "--mqtt-acl-file", str(acl))
        async with (
            asyncio.timeout(60),
            mosquitto("model", tmp_path, f"password_file {users}", f"acl_file {acl}") as model,
            mqtt_node("hq", tmp_path, f"{HOST}:{free_port()}", *options) as node,
        ):
            assert await heard(node.port) == await heard(model.port)
            passwd("-D", users, "ann")
            node.send_signal(signal.SIGHUP)
            with pytest.raises(aiomqtt.MqttCodeError, match="Not authorized"):
                await heard(node.port)

    asyncio.run(main())


IN_THE_BROWSER = """
const [urls, protocolVersion, done] = arguments;
(async () => {
  const [writer, reader] = await Promise.all(urls.map(url => mqtt.connectAsync(url, {protocolVersion})));
  const got = [];
  reader.on("message", (topic, payload, packet) => {
    got.push([topic, payload.length, packet.qos, packet.properties?.subscriptionIdentifier ?? null]);
    if (got.length === 300) done(got);
  });
  await reader.subscribeAsync("küche/#", {qos: 2, properties: {subscriptionIdentifier: 300}});
  for (let number = 0; number < 300; number++)
    await writer.publishAsync(`küche/${number}`, "x".repeat(number || 1200000), {qos: number % 3});
})().catch(error => done(String(error)));
"""


@pytest.mark.parametrize("version", [4, 5])
def test_mqtt_js_in_chromium_over_websocket(tmp_path: Path, version: int) -> None:
    root, child = (f"{HOST}:{free_port()}" for _ in range(2))
    urls = [f"ws://{HOST}:{free_port()}" for _ in range(2)]
    site = tmp_path / "site"
    site.mkdir()
    shutil.copy(ROOT / "build/node/node_modules/mqtt/dist/mqtt.min.js", site)
    (site / "index.html").write_text('<meta charset="utf-8"><script src="mqtt.min.js"></script>')

    def browse() -> object:
        # A listener without logins refuses a page that was opened as a file.
        with ThreadingHTTPServer((HOST, 0), partial(SimpleHTTPRequestHandler, directory=site)) as server:
            threading.Thread(target=server.serve_forever, daemon=True).start()
            try:
                with chromium() as browser:
                    browser.set_script_timeout(60)
                    browser.get(f"http://{HOST}:{server.server_port}/")
                    return browser.execute_async_script(IN_THE_BROWSER, urls, version)
            finally:
                server.shutdown()

    async def main() -> object:
        async with (
            mqtt_node("hq", tmp_path, root, "--mqtt", urls[0], "--mqtt-packet-bytes", "2000000"),
            mqtt_node("hq.1", tmp_path, child, "--mqtt", urls[1], "--join", root),
        ):
            return await asyncio.to_thread(browse)

    identifier = 300 if version == 5 else None
    assert asyncio.run(main()) == [[f"küche/{each}", each or 1_200_000, each % 3, identifier] for each in range(300)]
