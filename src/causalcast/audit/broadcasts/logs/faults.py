"""The logs themselves can be incomplete or damaged, whatever the system did.

Each of these is an `absent-log` finding. The rest of the logs is still judged:

* A sender's whole log. The sender's messages are ordered by their numbers. Agreement is still judged.
* A range of broadcasts. These messages are ordered between the neighbouring numbers. Tags and stability that depend on
  them are not judged.
* A range of `seq`. The order of the remaining rows is judged, but the process is not blamed for a missing message.
* *Quarantined* rows, which are malformed, incomplete or of a wrong type. They are listed with file, line and reason. If
  such a row names no process, any log in its file may lack its last rows, unless these logs visibly lack as many rows
  elsewhere.

Identical rows count once. Two different rows with the same process and `seq` are a `reused-identifier`, and so is one
broadcast with two different times. The `seq` of a `crash` row never conflicts, since an observer may have written that
row.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from typing import TYPE_CHECKING

from causalcast.audit.result import FindingKind

if TYPE_CHECKING:
    from causalcast.audit.broadcasts.logs.indices import LogIndex


@dataclass(frozen=True, slots=True)
class LogFinding:
    """A finding about the logs themselves; `number` is the message's number when one is meant."""

    kind: FindingKind
    process: str | None
    origin: str | None
    number: int | None
    topic: str
    detail: str
    root: bool = True


def findings_in(log: LogIndex) -> Iterator[LogFinding]:
    """Yield what one log alone shows: missing rows, rows that contradict each other, numbers used twice."""
    if log.missing:
        shown = ", ".join(f"{a}" if a == b else f"{a} to {b}" for a, b in log.missing[:5])
        more = "" if len(log.missing) <= 5 else f" and {len(log.missing) - 5} more ranges"
        detail = f"rows {shown}{more} of its log are missing ({log.missing_rows} in all)"
        yield LogFinding("absent-log", log.process, None, None, "", detail)
    if log.conflicts:
        shown = ", ".join(str(seq) for seq in log.conflicts[:5])
        detail = f"two different rows claim to be number {shown}: two logs were written under one name"
        yield LogFinding("reused-identifier", log.process, None, None, "", detail)
    for topic, index in log.odd_topics():
        for number in index.reused.tolist():
            detail = "its sender broadcast two messages under this number"
            yield LogFinding("reused-identifier", log.process, log.process, number, topic, detail)
        foreign = zip(index.foreign_origin.tolist(), index.foreign_counter.tolist(), strict=True)
        for origin, number in foreign:
            name = log.names[origin]
            detail = f"{log.process} broadcast under the name of {name}"
            yield LogFinding("reused-identifier", log.process, name, number, topic, detail)
