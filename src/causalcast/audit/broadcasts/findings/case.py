"""One violation, with the rows that its picture is drawn from."""

from dataclasses import dataclass
from typing import Any

from causalcast.audit.broadcasts.checks.violations import KINDS, PROPERTY
from causalcast.audit.result import Finding, FindingKind


@dataclass(frozen=True, slots=True)
class ViolationCase:
    """One violation, with the rows from which its picture is drawn.

    `row`, `cause_row` and `effect_row` are rows of the topic's clock, or -1. `at`, `cause_at` and `effect_at` are rows
    of the process's log, or 0. The *effect* of an undelivered message is the first message that was delivered without
    it.
    """

    kind: FindingKind
    process: str | None
    topic: str
    message: str | None
    cause: str | None
    row: int
    cause_row: int
    at: int
    cause_at: int
    root: bool
    detail: str
    effect_row: int = -1
    effect_at: int = 0
    culprit: str | None = None
    explains: int = 0
    cause_topic: str | None = None
    """The topic of `cause_row`, in a violation of the order across topics."""

    @property
    def order(self) -> tuple[Any, ...]:
        """The key by which findings are sorted: roots first, then by kind, process and row."""
        location = (self.process or "", self.at, self.message or "", self.cause or "")
        return (not self.root, KINDS.index(self.kind), *location)

    def finding(self) -> Finding:
        """Return the finding, without its picture."""
        return Finding(
            property=PROPERTY[self.kind],
            kind=self.kind,
            process=self.process,
            message=self.message,
            cause=self.cause,
            detail=self.detail,
            root=self.root,
            culprit=self.culprit,
            explains=self.explains,
        )
