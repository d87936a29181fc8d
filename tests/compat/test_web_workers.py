"""A web worker that a running worker of the last release has refused starts at its next client after that one's end."""

import asyncio
import subprocess
import sys

import pytest
import socketio

import causalcast
from causalcast.web.channels import BusChannelLayer
from causalcast.web.socketio import BusManager
from harness.ports import HOST, free_range
from harness.processes import SyncChild
from tests.waiting import PATIENCE_S, wait_until
from tests.web.internals import close_manager

WORKER = """
import asyncio, sys
from causalcast.web.channels import BusChannelLayer

async def main():
    layer = BusChannelLayer(sys.argv[1], listen=sys.argv[2])
    channel = await layer.new_channel()
    await layer.group_add("lobby", channel)
    print("ready", flush=True)
    while await asyncio.to_thread(sys.stdin.readline):
        await layer.group_send("lobby", {"text": "hello"})
        print((await layer.receive(channel))["text"], flush=True)
    await layer.close()

asyncio.run(main())
"""


def worker(folder, listen, environment):
    line = [sys.executable, "-c", WORKER, folder, listen]
    return SyncChild(line, env=environment, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)


def greets(process):
    print(file=process.stdin, flush=True)
    return process.stdout.readline() == "hello\n"


@pytest.mark.timeout(240)
@pytest.mark.parametrize("ending", ["close", "kill"])
def test_a_refused_worker_tries_again_at_each_client_and_works_once_the_old_one_has_ended(
    ending, last_release, tmp_path
):
    listen = f"{HOST}:{free_range(4)[0]}"
    layer = BusChannelLayer(tmp_path, listen=listen)

    async def connect():
        """Do what a consumer does for a new client."""
        channel = await layer.new_channel()
        await layer.group_add("lobby", channel)
        return channel

    async def main():
        with worker(tmp_path, listen, last_release) as old:
            assert old.stdout.readline() == "ready\n"
            for _ in range(2):
                with pytest.raises(causalcast.JoinError, match=r"runs causalcast 0\.11\.0, .* stop all buses"):
                    await connect()
                assert greets(old)
            if ending == "kill":
                old.kill()
            old.stdin.close()
            old.wait(PATIENCE_S)
        channel = await connect()
        with worker(tmp_path, listen, None) as new:
            assert new.stdout.readline() == "ready\n"
            assert greets(new)
            assert await asyncio.wait_for(layer.receive(channel), PATIENCE_S) == {"text": "hello"}

    try:
        asyncio.run(main())
    finally:
        asyncio.run(layer.close())


@pytest.mark.timeout(240)
def test_so_does_a_server_of_socketio(last_release, tmp_path):
    listen = f"{HOST}:{free_range(4)[0]}"
    manager = BusManager(tmp_path, listen=listen)
    socketio.Server(client_manager=manager, async_mode="threading")
    try:
        with worker(tmp_path, listen, last_release) as old:
            assert old.stdout.readline() == "ready\n"
            with pytest.raises(causalcast.JoinError, match=r"runs causalcast 0\.11\.0"):
                manager.connect("first client", "/")
            old.stdin.close()
            assert old.wait(PATIENCE_S) == 0
        assert manager.is_connected(manager.connect("second client", "/"), "/")
        with worker(tmp_path, listen, None) as new:
            assert new.stdout.readline() == "ready\n"
            wait_until(lambda: [peer.state for peer in manager.status().peers.values()] == ["up"])
    finally:
        close_manager(manager)
