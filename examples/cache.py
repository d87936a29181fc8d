"""A replicated cache: every replica reads and writes locally, and the last write of a key wins everywhere.

    python examples/cache.py paris 127.0.0.1:7401 127.0.0.1:7401 127.0.0.1:7402
    python examples/cache.py tokyo 127.0.0.1:7402 127.0.0.1:7401 127.0.0.1:7402

The arguments are a name, an address, and the addresses of the first replicas. Type `KEY VALUE` to write, `KEY` to read.
A replica that is killed comes back with its journal; a new one gets the whole cache while the others go on.
"""

import asyncio
import json
import sys
import time

import causalcast


class Cache:
    def __init__(self, name: str, listen: str, seeds: list[str]) -> None:
        self.group = causalcast.open(name, listen=listen, join=seeds, journal=f"{name}.journal", apply=self.apply)

    def get(self, key: str) -> str | None:
        row = self.group.state.get(key)
        return None if row is None else str(json.loads(row)["value"])

    async def put(self, key: str, value: str) -> None:
        await self.group.wait_for_room()
        # Later than the write that it replaces, even if this machine's clock is behind.
        at = max(time.time_ns(), self.stamp(key)[0] + 1)
        write = {"key": key, "value": value, "stamp": [at, self.group.identity]}
        self.group.send(json.dumps(write, ensure_ascii=False).encode())
        await self.group.commit()  # on this replica's disk

    def apply(self, message: causalcast.Message) -> None:
        write = json.loads(message.payload)
        if tuple(write["stamp"]) > self.stamp(write["key"]):
            self.group.state[write["key"]] = message.payload

    def stamp(self, key: str) -> tuple[int, str]:
        row = self.group.state.get(key)
        return (0, "") if row is None else tuple(json.loads(row)["stamp"])


async def main(name: str, listen: str, *seeds: str) -> None:
    cache = Cache(name, listen, list(seeds))
    async with cache.group:
        print(f"{name} has {len(cache.group.state)} keys", flush=True)
        while line := await asyncio.to_thread(sys.stdin.readline):
            key, _, value = line.strip().partition(" ")
            if value:
                await cache.put(key, value)
            print(cache.get(key), flush=True)


if __name__ == "__main__":
    if len(sys.argv) < 3:
        sys.exit(__doc__)
    asyncio.run(main(*sys.argv[1:]))
