"""Sensors in a building, on a tree. The gateway of floor 1 is killed, and nobody misses a message."""

import asyncio
import contextlib
import logging
import sys
import tempfile
from asyncio.subprocess import PIPE, Process

import causalcast

READINGS = 10
# A topic with @ stays on its floor; one without reaches the whole building.
PUBLISHES = {"hq.1.door": "floor@hq.1", "hq.1.smoke": "smoke", "hq.2.smoke": "smoke"}
SUBSCRIBES = {"hq": ["smoke"], "hq.1.panel": ["floor@hq.1", "smoke"], "hq.2": ["smoke"]}


def node(name: str, parent: str | None, folder: str) -> causalcast.Group:
    return causalcast.open(name, stack="locamu", listen="127.0.0.1:0", join=parent or (), journal=f"{folder}/{name}")


async def count(group: causalcast.Group, topics: list[str]) -> None:
    expected = READINGS * sum(topic in topics for topic in PUBLISHES.values())
    readings = set()
    async for event in group:
        if isinstance(event, causalcast.Delivered):
            readings.add(event.message.payload)
            if len(readings) == expected:
                print(f"{group.name} has all {expected} readings of {' and '.join(topics)}")
                return


async def gateway(parent: str, folder: str) -> None:
    async with node("hq.1", parent, folder) as group:
        print(group.address, flush=True)
        await asyncio.to_thread(sys.stdin.read)  # until the main program ends


async def start_gateway(parent: str, folder: str) -> tuple[Process, str]:
    process = await asyncio.create_subprocess_exec(sys.executable, __file__, parent, folder, stdin=PIPE, stdout=PIPE)
    assert process.stdout is not None
    return process, (await process.stdout.readline()).decode().strip()


async def main() -> None:
    async with contextlib.AsyncExitStack() as stack:
        folder = stack.enter_context(tempfile.TemporaryDirectory())
        nodes = {"hq": await stack.enter_async_context(node("hq", None, folder))}
        addresses = {"hq": nodes["hq"].address}
        process, addresses["hq.1"] = await start_gateway(addresses["hq"], folder)
        for name in ("hq.2", "hq.1.panel", *PUBLISHES):
            nodes[name] = await stack.enter_async_context(node(name, addresses[name.rpartition(".")[0]], folder))
            addresses[name] = nodes[name].address
        for name, topics in SUBSCRIBES.items():
            for topic in topics:
                nodes[name].subscribe(topic)

        for number in range(READINGS):
            for name, topic in PUBLISHES.items():
                await nodes[name].broadcast(f"{name} {number}".encode(), topic)
            if number == READINGS // 2:
                process.kill()
                await process.wait()
                print("hq.1 is killed")
            await asyncio.sleep(0.05)
        await asyncio.gather(*(count(nodes[name], topics) for name, topics in SUBSCRIBES.items()))


if __name__ == "__main__":
    logging.basicConfig(stream=sys.stdout, format="  %(message)s")
    asyncio.run(gateway(*sys.argv[1:]) if sys.argv[1:] else main())
