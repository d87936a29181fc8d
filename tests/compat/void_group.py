"""A group in which a multicast is lost with its sender: `void_group.py PHASE FOLDER PORT ...`, for any release.

The phase `lose` runs the hub and the sender, and `resume` only the hub. Each recipient is a child process of the same
release, which is killed, so that its next start replays its journal. The program prints what each recipient has read.
"""

import asyncio
import contextlib
import json
import subprocess
import sys

import causalcast
from harness.processes import running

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
NAMES = ("a", "b", "c")
PHASE, FOLDER, *PORTS = sys.argv[1:]
ADDRESSES = {name: f"127.0.0.1:{port}" for name, port in zip(("hub", *NAMES), PORTS, strict=True)}


async def until(condition):
    while not condition():
        await asyncio.sleep(0.05)


async def lines_before(last, process):
    lines = []
    while (line := await asyncio.to_thread(process.stdout.readline)) != f"{last}\n":
        assert line, f"the member has ended after {lines}"
        lines.append(line.strip())
    return lines


@contextlib.asynccontextmanager
async def recipients(hub):
    with contextlib.ExitStack() as exits:
        processes = []
        for name in NAMES:
            line = [sys.executable, "-c", RECIPIENT, name, ADDRESSES[name], hub.address, f"{FOLDER}/{name}"]
            process = exits.enter_context(running(line, stdout=subprocess.PIPE, text=True))
            exits.callback(process.kill)
            await lines_before("entered", process)
            processes.append(process)
        yield processes
    await until(lambda: set(NAMES).isdisjoint(hub.reachable()))


async def lose(hub):
    options = {"listen": "127.0.0.1:0", "join": hub.address, "journal": f"{FOLDER}/sender"}
    async with causalcast.open("sender", send_only=True, **options) as sender:
        async with recipients(hub):
            await until(lambda: set(NAMES) <= set(sender.members))
            await sender.replicated(await sender.multicast(b"first", to=list(NAMES)), 3)
        await sender.multicast(b"lost", to=list(NAMES))
        await sender.replicated(await sender.broadcast(b"after"), 1)
    async with recipients(hub) as processes:
        hub.evict("sender")
        read = [await lines_before("after", process) for process in processes]
        await hub.replicated(await hub.broadcast(b"stored"), 3)
    return read


async def resume(hub):
    async with recipients(hub) as processes:
        await hub.replicated(await hub.broadcast(b"upgraded"), 3)
        assert set(hub.members) == {"hub", *NAMES}
        return [await lines_before("upgraded", process) for process in processes]


async def main():
    options = {"listen": ADDRESSES["hub"], "journal": f"{FOLDER}/hub", "send_only": True}
    async with asyncio.timeout(80), causalcast.open("hub", **options) as hub:
        print(json.dumps(await {"lose": lose, "resume": resume}[PHASE](hub)))


asyncio.run(main())
