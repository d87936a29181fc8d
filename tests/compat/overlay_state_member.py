"""A member of an overlay with a state and a journal, for release 0.6 or later.

Usage: `overlay_state_member.py NAME STACK LISTEN JOIN JOURNAL`. It reads commands, and answers each with the number of
writes in its state and of the writers that it knows: `write`, `plant N` for N past writers, and `await N`.
"""

import asyncio
import sys

import causalcast
from harness.past_writers import plant_past_writers


async def main(name, stack, listen, join, journal):
    def apply(message):
        group.state[message.tag.origin] = b"%d" % (int(group.state.get(message.tag.origin, b"0")) + 1)

    def merge(_, mine, theirs):
        return max(mine, theirs, key=int)

    def writes():
        return sum(map(int, group.state.values()))

    options = {"join": join or (), "journal": journal, "apply": apply, "merge": merge}
    async with causalcast.open(name, listen=listen, stack=stack, **options) as group:
        while line := await asyncio.to_thread(sys.stdin.readline):
            match line.split():
                case ["write"]:
                    await group.broadcast(b"")
                case ["plant", count]:
                    plant_past_writers(group, int(count))
                case ["await", count]:
                    while writes() < int(count):
                        await asyncio.sleep(0.05)
            await group.commit()
            tables = group.status().tables
            print(writes(), tables["dormant"] + tables["origins"], flush=True)
        await group.leave()


asyncio.run(main(*sys.argv[1:]))
