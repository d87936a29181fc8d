"""What a replay finds, as columns: kinds, reasons, and the result of one process."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Final

from causalcast.audit.result import FindingKind

if TYPE_CHECKING:
    from causalcast.audit.arrays import Bools, Ints

KINDS: Final[tuple[FindingKind, ...]] = (
    "causal-order",
    "fifo-order",
    "missing-cause",
    "undelivered",
    "duplicate",
    "not-broadcast",
    "altered",
    "stable-order",
    "unstable",
    "tag-mismatch",
    "reused-identifier",
    "absent-log",
)
PROPERTY: Final[dict[FindingKind, str]] = {
    "causal-order": "P3",
    "fifo-order": "P3",
    "missing-cause": "P3",
    "undelivered": "P2",
    "duplicate": "P1",
    "not-broadcast": "P1",
    "altered": "P1",
    "stable-order": "P5",
    "unstable": "P6",
    "tag-mismatch": "P4",
    "reused-identifier": "P1",
    "absent-log": "trace",
}
"""The property that a kind violates; `trace` for what is wrong with the logs and not with the system."""
CODE: Final = {kind: code for code, kind in enumerate(KINDS)}

NO_REASON: Final = 0
EARLY_DELIVERY: Final = 1
TWICE_STABLE: Final = 2
STABLE_UNDELIVERED: Final = 3
STABLE_BEFORE_DELIVERY: Final = 4
STABLE_OUT_OF_ORDER: Final = 5
STABLE_SKIPPED: Final = 6
CONCURRENT_AFTER_STABLE: Final = 7
TAG_OVER: Final = 8
TAG_UNDER: Final = 9
TAG_UNKNOWN: Final = 10


@dataclass(frozen=True, slots=True)
class Violations:
    """Violations of one kind in one topic, as columns of equal length.

    `message` and `cause` are rows of the topic's clock (-1: none); an unknown message has -1 and its `origin` (index
    into the names of its `ProcessViolations`) and `counter`. `at` and `cause_at` are rows of the process's log (0:
    none).
    """

    topic: str
    kind: int
    reason: int
    message: Ints
    cause: Ints
    at: Ints
    cause_at: Ints
    root: Bools
    origin: Ints | None = None
    counter: Ints | None = None
    because: Ints | None = None
    """For each absent message, the first absent message in its past, or -1. `None` for other kinds."""
    message_topic: str | None = None
    """For violations of the order across topics, the topic of `message`; `topic` is then that of the cause."""

    def __len__(self) -> int:
        return int(self.message.size)


@dataclass(slots=True)
class ProcessViolations:
    """The violations of one process."""

    process: str
    names: Sequence[str]
    """The names of the log's body. The origins of unknown messages are indices into this list."""
    violations: list[Violations] = field(default_factory=list)
