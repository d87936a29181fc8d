"""`causalcast node` on a restored disk rejoins within its process."""

import asyncio
import contextlib
import os
import shutil
import socket

import pytest

from harness.mqtt import mqtt_node
from harness.mqtt_packets import connect
from harness.ports import HOST, free_port
from tests.clock import until
from tests.mqtt.nodes import RawClient
from tests.waiting import PATIENCE_S


async def client_of(node, exits):
    client = RawClient(*await asyncio.open_connection(HOST, node.port))
    exits.callback(client.writer.close)
    await client.ask(connect("", clean=True))
    return client


@pytest.mark.parametrize("restored", ["site", "root"])
def test_the_command_rejoins_without_an_exit_and_reports_no_stop_to_systemd(tmp_path, restored):
    async def scene(exits, supervisor):
        disk = tmp_path / restored
        address = f"{HOST}:{free_port()}"
        for name in ("root", "site"):
            (tmp_path / name).mkdir()
        root = await exits.enter_async_context(mqtt_node("hq", tmp_path / "root", address))
        site = mqtt_node("hq.site", tmp_path / "site", f"{HOST}:{free_port()}", "--join", address)
        await exits.enter_async_context(site)
        node, other = (root, site) if restored == "root" else (site, root)
        await node.kill()
        shutil.copytree(disk, tmp_path / "backup")
        await node.start()
        reader = await client_of(other, exits)
        await reader.subscribe(b"t", options=1)
        await (await client_of(node, exits)).publish(b"t", b"after the backup")
        assert await reader.payloads(1) == [b"after the backup"]
        await node.kill()
        await other.kill()
        shutil.rmtree(disk)
        shutil.copytree(tmp_path / "backup", disk)
        node.environment = os.environ | {"NOTIFY_SOCKET": f"@{supervisor.getsockname()[1:].decode()}"}
        await node.start()
        await (await client_of(node, exits)).publish(b"t", b"reading", retain=True)
        await other.start()
        await until(lambda: "has joined afresh" in node.log.read_text(), PATIENCE_S)
        reader = await client_of(other, exits)
        await reader.subscribe(b"t", options=1)
        assert await reader.payloads(1) == [b"reading"]
        assert node.is_alive
        assert "it rejoins by itself" in node.log.read_text()
        with contextlib.suppress(BlockingIOError):
            while True:
                assert b"STOPPING" not in supervisor.recv(4096, socket.MSG_DONTWAIT)

    async def main():
        with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as supervisor:
            supervisor.bind("")
            async with contextlib.AsyncExitStack() as exits:
                await scene(exits, supervisor)

    asyncio.run(main())
