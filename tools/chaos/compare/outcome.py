"""What a player is asked, and what it answers."""

import gc
import types
from collections.abc import Iterable
from typing import Final, Literal, TypeAlias

from msgspec import Struct

from chaos.groups.plan import Plan

SLACK_S: Final = 2.0
"""A release may be so much slower or quicker than the other, since the pauses between dials are random."""
NO_RESULT: Final = "no result"
"""The failure of a trial that has crashed or hung."""

Kind: TypeAlias = Literal["groups", "buses", "web", "programs"]

_SHARED: Final = type, types.ModuleType, types.FunctionType, types.BuiltinFunctionType, types.FrameType
_SURROUNDINGS: Final = (
    "causalcast.testing", "causalcast.virtual", "chaos", "asyncio", "_asyncio", "_contextvars", "logging", "threading",
)  # fmt: skip


class Trial(Struct, frozen=True):
    """One run of a plan, or of a program."""

    kind: Kind
    plan: Plan | None = None
    program: str = ""
    timing: int = 0
    """Another number gives other delays of the network and other pauses between dials."""
    folder: str = ""
    """Both releases play with this folder, the older one first."""


class Outcome(Struct, frozen=True):
    """What the programs of one run have seen."""

    failures: dict[str, str] = {}
    """The oracle's verdict."""
    messages: dict[str, str] = {}
    """By a key that is the same on both releases, each message that was sent, in words."""
    got: dict[str, list[str]] = {}
    """By member, the keys of the messages that it has sent or got."""
    settled: dict[str, list[str]] = {}
    """Those of `got` for which the sender and this member had both been in and subscribed for `SLACK_S`."""
    errors: dict[str, list[float]] = {}
    waits: dict[str, float] = {}
    """See `History` for these two. Gaps and evictions count as errors."""
    told: dict[str, str] = {}
    """By a phrase such as "m1 is told by close", the warning or error with which a program has learned of trouble."""
    untold: list[str] = []
    """The phrases of that form which do not hold, although the trouble was there."""
    costs: dict[str, float] = {}
    """Counts of what the programs have used, such as writes to sockets."""
    sent: list[str] | None = None
    """In a plan of buses, the keys of all messages. Its steps follow each other, so a quicker run sends other ones."""
    circumstances: list[str] = []
    """The causes of intended changes that the run has had, by the plan and the oracle. See `intended`."""
    cpu_s: float = 0


def count_objects(roots: Iterable[object]) -> int:
    """Return how many objects the `roots` keep, apart from code, event loops and the simulation."""
    waiting = list(roots)
    seen = {id(each): each for each in waiting}
    while waiting:
        for each in gc.get_referents(waiting.pop()):
            is_foreign = isinstance(each, _SHARED) or str(type(each).__module__).startswith(_SURROUNDINGS)
            if id(each) not in seen and not is_foreign:
                seen[id(each)] = each
                waiting.append(each)
    return len(seen)
