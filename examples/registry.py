"""A service registry on an overlay: a map in which the last write of a key wins, shared by any number of members.

    python examples/registry.py

Copy `Registry` into your program. Here three members run in one process, and the last one joins after the writes.
"""

import asyncio
import json
import time
from collections.abc import Sequence

import causalcast


def write_of(state: causalcast.State, identity: str, key: str, value: str | None) -> bytes:
    """Return the message that sets `key`, which is also its new row. `None` is the tombstone of a deleted key."""
    # Later than the write that it replaces, even if this machine's clock is behind.
    replaced = json.loads(state[key])[0] if key in state else 0
    return json.dumps([max(time.time_ns(), replaced + 1), identity, key, value]).encode()


def merge(key: str, mine: bytes, theirs: bytes) -> bytes:
    """Return the later of two writes. Their time and writer decide."""
    return max(mine, theirs, key=lambda row: json.loads(row)[:2])


def apply(state: causalcast.State, message: causalcast.Message) -> None:
    key = json.loads(message.payload)[2]
    state[key] = merge(key, state.get(key, message.payload), message.payload)


class Registry:
    def __init__(self, name: str, listen: str, seeds: Sequence[str] = ()) -> None:
        self.group = causalcast.open(name, listen=listen, join=seeds, stack="cptcast", apply=self._apply, merge=merge)

    def items(self) -> dict[str, str]:
        writes = map(json.loads, self.group.state.values())
        return dict(sorted((key, value) for _, _, key, value in writes if value is not None))

    async def put(self, key: str, value: str | None) -> None:
        await self.group.wait_for_room()
        self.group.send(write_of(self.group.state, self.group.identity, key, value))

    def _apply(self, message: causalcast.Message) -> None:
        apply(self.group.state, message)


async def main() -> None:
    paris = Registry("paris", "127.0.0.1:0")
    async with paris.group:
        tokyo = Registry("tokyo", "127.0.0.1:0", [paris.group.address])
        async with tokyo.group:
            await tokyo.put("search", "10.0.0.7:8080")
            await tokyo.put("billing", "10.0.0.9:8080")
            await tokyo.put("billing", None)
            await tokyo.group.leave()  # returns once another member has the writes
        lima = Registry("lima", "127.0.0.1:0", [paris.group.address])
        async with lima.group:
            print("lima starts with", lima.items())


if __name__ == "__main__":
    asyncio.run(main())
