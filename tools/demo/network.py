"""The network of the demonstration is one process with a proxy for each ordered pair of members.

Each direction of each pair has its own random extra delay, keeps order, and may be many times slower than the others.
The delay of a direction depends on the seed and the time since the start alone, so two runs meet the same network.
A line `reset A B` on standard input resets the connections between A and B, as a broken network does.
"""

from __future__ import annotations

import asyncio
import itertools
import random
import sys
import time
from typing import TYPE_CHECKING, Final

import msgspec

from harness.processes import commands
from harness.proxy import Proxy

if TYPE_CHECKING:
    from harness.proxy import Delay

SLOT_SECONDS: Final = 0.02
"""How long the extra delay of a direction stays the same."""
LOW_SECONDS: Final = 0.002
HIGH_SECONDS: Final = 0.02
SLOW: Final = ("ross", "joey")
SLOW_FACTOR: Final = 10.0


class Network(msgspec.Struct, frozen=True):
    """Where members listen, and the seed of the delays between them."""

    members: dict[str, str]
    """Name to address."""
    seed: int


def delay(seed: int, source: str, target: str, seconds: float) -> float:
    """Return how long bytes take that `source` sends to `target` so many seconds after the start."""
    draw = random.Random(f"{seed}/{source}/{target}/{int(seconds / SLOT_SECONDS)}").uniform
    return (SLOW_FACTOR if (source, target) == SLOW else 1.0) * draw(LOW_SECONDS, HIGH_SECONDS)


async def _main(network: Network) -> None:
    started = time.monotonic()

    def direction(source: str, target: str) -> Delay:
        return lambda: delay(network.seed, source, target, time.monotonic() - started)

    proxies = {
        (source, target): Proxy(network.members[target], (direction(source, target), direction(target, source)))
        for source, target in itertools.permutations(network.members, 2)
    }
    dials: dict[str, dict[str, str]] = {name: {} for name in network.members}
    for (source, target), proxy in proxies.items():
        dials[source][target] = await proxy.start()
    print(msgspec.json.encode(dials).decode(), flush=True)
    async for _, one, other in commands():
        print(proxies[one, other].cut() + proxies[other, one].cut(), flush=True)


if __name__ == "__main__":
    asyncio.run(_main(msgspec.json.decode(sys.argv[1], type=Network)))
