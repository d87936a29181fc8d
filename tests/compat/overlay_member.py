"""A member of an overlay, for any release: `overlay_member.py NAME STACK LISTEN JOIN`.

It prints `in IDENTITY`, then `ORIGIN PAYLOAD` for each delivery and `gap` for each gap. It broadcasts each line of its
input, and leaves at the end of that. From release 0.7 on, it also logs `id ORIGIN ID` for each delivery.
"""

import asyncio
import sys

import causalcast


async def show(group):
    async for event in group:
        if isinstance(event, causalcast.Delivered):
            if hasattr(event.message, "id"):
                print("id", event.message.tag.origin, event.message.id, file=sys.stderr, flush=True)
            print(event.message.tag.origin, event.message.payload.decode(), flush=True)
        elif getattr(event, "missed", ()):
            print("gap", flush=True)


async def main(name, stack, listen, join):
    async with causalcast.open(name, listen=listen, join=join.split(",") if join else (), stack=stack) as group:
        print("in", group.identity, flush=True)
        showing = asyncio.create_task(show(group))
        while line := await asyncio.to_thread(sys.stdin.readline):
            await group.broadcast(line.strip().encode())
        await group.leave()
    await showing


asyncio.run(main(*sys.argv[1:]))
