"""Mosquitto's command-line clients and aiomqtt at two nodes of a tree."""

from __future__ import annotations

import asyncio
import shutil
from typing import TYPE_CHECKING

import aiomqtt
import pytest

from harness.mqtt import mqtt_node
from harness.ports import HOST, free_port
from harness.processes import Child

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable
    from pathlib import Path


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
