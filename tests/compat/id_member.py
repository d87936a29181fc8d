"""A consumer that acknowledges nothing, for 0.7.0 and later: `id_member.py NAME OPTIONS`, with options in JSON.

It prints `in`, and then `PAYLOAD ID` for each message that it gets or sends. It broadcasts each line of its input, and
closes at the end of that.
"""

import asyncio
import json
import sys

import causalcast


async def show(group):
    async for event in group:
        if isinstance(event, causalcast.Delivered):
            await group.commit()
            print(event.message.payload.decode(), event.message.id, flush=True)


async def main(name, options):
    async with causalcast.open(name, redeliver=True, **json.loads(options)) as group:
        print("in", flush=True)
        showing = asyncio.create_task(show(group))
        while line := (await asyncio.to_thread(sys.stdin.readline)).strip():
            tag = await group.broadcast(line.encode())
            await group.commit()
            print(line, causalcast.Message(b"", tag).id, flush=True)
    await showing


asyncio.run(main(*sys.argv[1:]))
