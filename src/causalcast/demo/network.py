"""The delays of the demonstration's network.

Each direction of each pair has its own random delay, and one direction is many times slower than the others. A delay
depends on the seed and the time since the start alone, so all stacks meet the same network.
"""

import random
from typing import Final

SLOT_SECONDS: Final = 0.02
"""How long the extra delay of a direction stays the same."""
LOW_SECONDS: Final = 0.002
HIGH_SECONDS: Final = 0.02
SLOW: Final = ("tess", "iris")
SLOW_FACTOR: Final = 10.0


def delay(seed: int, source: str, target: str, seconds: float) -> float:
    """Return how long bytes take that `source` sends to `target` so many seconds after the start."""
    draw = random.Random(f"{seed}/{source}/{target}/{int(seconds / SLOT_SECONDS)}").uniform
    return (SLOW_FACTOR if (source, target) == SLOW else 1.0) * draw(LOW_SECONDS, HIGH_SECONDS)
