"""Scripts that use the command, and MQTT clients, on real processes. Their times say nothing, and are reported as 0."""

import asyncio
import contextlib
import functools
import json
import sys
import tempfile
import time
from pathlib import Path

from causalcast.support.waiting import poll_until
from harness.mqtt import PahoClient, mqtt_node
from harness.ports import free_address
from harness.processes import Child
from tests.waiting import PATIENCE_S

COMMAND = [sys.executable, "-m", "causalcast"]


async def status_of(folder, *arguments):
    """Run the command, and return its exit status."""
    async with Child("command", [*COMMAND, *map(str, arguments)], folder) as child:
        await child.output.read()
        return await child.wait(PATIENCE_S)


async def next_line(node, kind):
    async with asyncio.timeout(PATIENCE_S):
        while (line := json.loads(await node.read_line()))["event"] != kind:
            pass
    return line


async def run_two_nodes_and_remove_one(folder):
    addresses = {name: free_address() for name in "ab"}

    def node(name, *options):
        own = "--listen", addresses[name], "--journal", f"{folder}/{name}.journal", "--control", f"{folder}/{name}.sock"
        return Child(name, [*COMMAND, "node", name, *own, *options], folder)

    async with node("a") as first, node("b", "--join", addresses["a"]) as second:
        second.tell("hello")
        line = await next_line(first, "delivered")
        statuses = [
            await status_of(folder, "status", folder / "a.sock", "--check"),
            await status_of(folder, "evict", "nobody", folder / "a.sock"),
            await status_of(folder, "leave", folder / "b.sock"),
            await second.wait(PATIENCE_S),
        ]
        await first.terminate()
    return [line["origin"], line["counter"], line["payload"], "id" in line], statuses


@contextlib.asynccontextmanager
async def connected(client):
    running = asyncio.create_task(client.run())
    try:
        yield client
    finally:
        running.cancel()
        await asyncio.wait([running])


async def until(condition):
    await poll_until(condition, deadline=time.monotonic() + PATIENCE_S)


async def keep_a_session_over_a_restart_of_the_broker(folder):
    got = []
    async with mqtt_node("hq", folder, free_address()) as broker:
        device = PahoClient("device", broker.port, "cmnd/#", lambda message: got.append(message.payload.decode()))
        office = PahoClient("office", broker.port, "tele/#", lambda _: None)
        async with connected(device):
            await until(lambda: device.is_subscribed)
        async with connected(office):
            for command in b"open", b"close":
                office.publish("cmnd/door", command)
            await until(lambda: not office.unacknowledged)
        await broker.terminate()
        await broker.start()
        async with connected(device):
            await until(lambda: len(got) >= 2)
    return got, device.sessions_begun


def _run(story):
    with tempfile.TemporaryDirectory() as folder:
        return asyncio.run(story(Path(folder))), 0


def cases():
    """Yield the name of each case, and a function that returns its outcome and its seconds."""
    for story in run_two_nodes_and_remove_one, keep_a_session_over_a_restart_of_the_broker:
        yield f"{story.__name__.replace('_', ' ')}: processes", functools.partial(_run, story)
