"""What a verdict covers: the properties that a trace has rows for, and the processes that should have a log."""

from collections.abc import Collection, Iterator
from dataclasses import dataclass, replace
from typing import Final

from causalcast.audit.broadcasts.logs.faults import LogFinding
from causalcast.audit.errors import NothingJudged
from causalcast.model.properties import ACROSS_TOPICS

PROPERTIES: Final = ("P1", "P2", "P3", "P4", "P5", "P6")


@dataclass(frozen=True, slots=True)
class Coverage:
    """The kinds of rows that a trace has. `gone` are the processes that crashed or were evicted, with a log or not."""

    broadcasts: bool = False
    deliveries: bool = False
    tags: bool = False
    stables: bool = False
    stability_owed: bool = True
    gone: frozenset[str] = frozenset()
    undecided: int = 0
    """The number of missing deliveries that may have been required."""
    topics_apart: bool = False
    """Whether there are several topics, and each was judged by itself."""

    def after(self, earlier: Coverage) -> Coverage:
        """Return this coverage of a window, widened by the `earlier` coverage of the rows that were pruned."""
        kinds = ("broadcasts", "deliveries", "tags", "stables", "topics_apart")
        return replace(self, **{kind: getattr(self, kind) or getattr(earlier, kind) for kind in kinds})

    def not_judged(self) -> dict[str, str]:
        """Return the properties that no row speaks of, each with the reason."""
        found: dict[str, str] = {}
        if not self.deliveries:
            found |= dict.fromkeys(("P1", "P3") if self.broadcasts else ("P1", "P2", "P3"), "no row is a delivery")
        if self.undecided:
            number = "1 missing delivery was" if self.undecided == 1 else f"{self.undecided:,} missing deliveries were"
            found["P2"] = f"the logs do not show whether {number} owed"
        if not self.tags:
            found["P4"] = "no broadcast carries a tag"
        if not self.stables:
            found |= dict.fromkeys(("P5", "P6"), "no process reports stability")
        elif not self.stability_owed:
            found["P6"] = "a crashed member was not evicted, so nothing need become stable"
        if self.topics_apart:
            found[ACROSS_TOPICS] = "each topic was judged by itself, since --across-topics was not given"
        return found

    def refuse_empty(self, where: str) -> None:
        """Raise `NothingJudged` unless there is a broadcast and a delivery."""
        if lacking := [name for name, has in (("broadcast", self.broadcasts), ("deliver", self.deliveries)) if not has]:
            raise NothingJudged(
                f"{where}: nothing was judged, since no row has the event {' or '.join(lacking)}. Are all logs there, "
                "and are these the application's events? send and receive are those of single links"
            )

    def refuse_unjudged(self, where: str, wanted: Collection[str]) -> None:
        """Raise `NothingJudged` if properties are `wanted` and no row speaks of any of them."""
        reasons = replace(self, undecided=0).not_judged()
        if wanted and all(name in reasons for name in wanted):
            raise NothingJudged(
                f"{where}: nothing was judged, since only {', '.join(sorted(wanted))} was asked for and "
                f"{reasons[min(wanted)]}: ask for other properties too"
            )


def absent_logs(
    logged: Collection[str],
    origins: Collection[str],
    peers: Collection[str],
    gone: Collection[str],
    expected: int | Collection[str] | None,
) -> Iterator[LogFinding]:
    """Yield a finding for each process that should have a log and has none. The `origins` are reported elsewhere.

    These are the `expected` processes; unless the user names or counts them, the `peers` that are not `gone`.
    """
    if isinstance(expected, int):
        if len(logged) < expected:
            detail = f"{expected} processes were expected, and the trace has the logs of {len(logged)}"
            yield LogFinding("absent-log", None, None, None, "", detail)
        return
    names = set(expected or ())
    why = "it is one of the expected processes"
    if expected is None:
        names = set(peers).difference(gone)
        why = "others name it as a peer (if it is no member, give --processes)"
    for name in sorted(names.difference(logged, origins)):
        yield LogFinding("absent-log", name, None, None, "", f"{name} has no log, although {why}")
