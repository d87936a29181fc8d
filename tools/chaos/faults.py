"""What goes wrong, and when: drawn from a seed before the run."""

import random
from collections.abc import Iterator, Sequence
from typing import Final, Literal, NamedTuple, TypeAlias

Kind: TypeAlias = Literal[
    "kill", "stop", "reset", "partition", "join", "leave", "evict", "loss", "absence", "deploy", "scrape", "crash"
]

FIXED: Final[tuple[Kind, ...]] = ("kill", "stop", "reset", "partition", "deploy", "scrape")
"""What happens to members that are the same from start to end. A deploy is SIGTERM and a new process."""
SERVICE: Final[tuple[Kind, ...]] = (*FIXED, "crash")
"""What happens to replicas without journals. A crash is a kill in the middle of a broadcast, for good."""
CHURN: Final[tuple[Kind, ...]] = ("kill", "stop", "reset", "partition", "join", "leave", "evict", "loss", "absence")
"""What happens to members that come and go. A loss is a kill after which nobody comes back; in an absence a member is
killed, and evicted before it comes back.
"""
MOVING: Final[tuple[Kind, ...]] = (*CHURN, "deploy", "scrape", "crash")
"""All kinds."""
PAUSE_SECONDS: Final = 0.8
"""Mean time between a fault and the next one; faults that last overlap."""
LASTING_SECONDS: Final = {
    "kill": (0.0, 3.0),
    "deploy": (0.0, 1.0),
    "loss": (0.0, 3.0),
    "absence": (0.0, 3.0),
    "stop": (0.2, 4.0),
    "partition": (0.5, 6.0),
}
"""How long each lasts: until the member is started again, or is evicted; goes on; or the halves meet."""


class Fault(NamedTuple):
    """One fault. `members` are who is killed or stopped, the two ends of a link, or one side of a partition."""

    kind: Kind
    begins: float
    """Seconds after the start."""
    lasts: float
    members: tuple[str, ...]


def plan(
    names: Sequence[str], seconds: float, seed: int, kinds: Sequence[Kind] = FIXED, pause: float = PAUSE_SECONDS
) -> Iterator[Fault]:
    """The faults of a run of fixed members, in the order in which they begin; all have ended when it ends."""
    draw = random.Random(seed)
    for kind, begins, lasts in _course(draw, kinds, seconds, pause):
        number = {"reset": 2, "partition": draw.randint(1, len(names) - 1)}.get(kind, 1)
        yield Fault(kind, begins, lasts, tuple(draw.sample(names, number)))


def open_plan(
    seconds: float, seed: int, kinds: Sequence[Kind] = CHURN, pause: float = PAUSE_SECONDS
) -> Iterator[Fault]:
    """The same where members come and go: who is concerned depends on who is there."""
    for kind, begins, lasts in _course(random.Random(seed), kinds, seconds, pause):
        yield Fault(kind, begins, lasts, ())


def _course(
    draw: random.Random, kinds: Sequence[Kind], seconds: float, pause: float
) -> Iterator[tuple[Kind, float, float]]:
    now = pause * draw.uniform(0.1, 1.9)
    # Each kind once at first, so that a short run has them all; a crash while the group is still whole.
    first = sorted(draw.sample(kinds, len(kinds)), key=lambda kind: kind == "crash")
    while now < seconds:
        kind = first.pop() if first else draw.choice(kinds)
        lasts = draw.uniform(*LASTING_SECONDS[kind]) if kind in LASTING_SECONDS else 0.0
        yield kind, now, min(lasts, seconds - now)
        now += pause * draw.uniform(0.1, 1.9)
