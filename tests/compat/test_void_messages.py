"""Recipients of the last release and of this one agree that a lost multicast is void, also across an upgrade."""

import asyncio
import contextlib
import subprocess
import sys

import pytest

import causalcast
from harness.ports import free_port
from harness.processes import running
from tests.clock import until
from tests.runtime.cluster import run

RECIPIENT = """
import asyncio, sys, causalcast

async def main(name, listen, join, journal):
    async with causalcast.open(name, listen=listen, join=join, journal=journal) as group:
        print("entered", flush=True)
        async for event in group:
            if isinstance(event, causalcast.Voided):
                print("void", flush=True)
            elif isinstance(event, causalcast.Delivered):
                print(event.message.payload.decode(), flush=True)

asyncio.run(main(*sys.argv[1:]))
"""


async def lines_before(last, process):
    lines = []
    while (line := await asyncio.to_thread(process.stdout.readline)) != f"{last}\n":
        assert line, f"the member has ended after {lines}"
        lines.append(line.strip())
    return lines


@pytest.mark.timeout(180)
def test_a_lost_multicast_is_void_in_a_mixed_group_whose_killed_members_are_then_upgraded(epochless_release, tmp_path):
    mixed = {"old1": epochless_release, "old2": epochless_release, "new": None}
    addresses = {name: f"127.0.0.1:{free_port()}" for name in mixed}

    @contextlib.asynccontextmanager
    async def recipients(hub, releases):
        """They are killed at the end, so that the next start replays their journals."""
        with contextlib.ExitStack() as exits:
            processes = []
            for name, release in releases.items():
                line = [sys.executable, "-c", RECIPIENT, name, addresses[name], hub.address, str(tmp_path / name)]
                process = exits.enter_context(running(line, env=release, stdout=subprocess.PIPE, text=True))
                exits.callback(process.kill)
                await lines_before("entered", process)
                processes.append(process)
            yield processes
        await until(lambda: mixed.keys().isdisjoint(hub.reachable()))

    async def main():
        async with causalcast.open("hub", listen="127.0.0.1:0", send_only=True) as hub:
            options = {"listen": "127.0.0.1:0", "join": hub.address, "journal": tmp_path / "sender"}
            async with causalcast.open("sender", send_only=True, **options) as sender:
                async with recipients(hub, mixed):
                    await until(lambda: mixed.keys() <= set(sender.members))
                    await sender.replicated(await sender.multicast(b"first", to=list(mixed)), 3)
                await sender.multicast(b"lost", to=list(mixed))
                await sender.replicated(await sender.broadcast(b"after"), 1)
            async with recipients(hub, mixed) as processes:
                hub.evict("sender")
                for process in processes:
                    assert await lines_before("after", process) in (["void"], ["first", "void"])
                await hub.replicated(await hub.broadcast(b"stored"), 3)
            async with recipients(hub, dict.fromkeys(mixed)) as processes:
                await hub.replicated(await hub.broadcast(b"upgraded"), 3)
                for process in processes:
                    assert "lost" not in await lines_before("upgraded", process)
                assert set(hub.members) == {"hub", *mixed}
                for name in mixed:
                    hub.evict(name)

    run(main(), 150, real_time=True)
