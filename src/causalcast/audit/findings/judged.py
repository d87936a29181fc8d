"""From logs, clock and replays to the result: what was found, what was measured, and what the verdict rests on."""

from __future__ import annotations

from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, Final

from causalcast.audit.findings.collection import Collection
from causalcast.audit.findings.file import FindingsFile
from causalcast.audit.findings.notes import notes, summaries
from causalcast.audit.findings.witness import Witness
from causalcast.audit.measures.sums import Measures, summary
from causalcast.audit.measures.timeline import summarise, transport
from causalcast.audit.result import AuditResult, Finding

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator
    from pathlib import Path

    from causalcast.audit.causality.clock import Known
    from causalcast.audit.checks.replay import Replays
    from causalcast.audit.checks.violations import Replay
    from causalcast.audit.findings.case import Case
    from causalcast.audit.ingest import BadRows
    from causalcast.audit.logs.digests import LogIndex
    from causalcast.audit.logs.faults import LogFinding

PICTURES: Final = 20
"""Findings of a result that get a picture."""


@dataclass(frozen=True, slots=True)
class Judged:
    """A trace that was judged: its logs, what is known of its messages, its measures, and who needed a closer look."""

    logs: dict[str, LogIndex]
    known: Known
    measures: Measures
    closely: list[Replay]

    @classmethod
    def of(cls, logs: dict[str, LogIndex], known: Known, replays: Iterable[Replays]) -> Judged:
        """Add up the replays of all logs."""
        sums = Measures.of(known.clock.grid, known.clock.topics.measures())
        found: list[Replay] = []
        for some in replays:
            sums.add(some.sums)
            found += some.found
        return cls(logs, known, sums, sorted(found, key=lambda replay: replay.process))

    def collect(self, findings: Iterable[LogFinding] = (), path: Path | None = None) -> Collection:
        """Collect all findings, those of the logs themselves first, and write them to `path` when there is one."""
        if path is None:
            return self._collected(findings, None)
        with FindingsFile(path) as file:
            return self._collected(findings, file)

    def _collected(self, findings: Iterable[LogFinding], file: FindingsFile | None) -> Collection:
        collection = Collection(self.known.clock, file)
        collection.add_log_findings(findings)
        for replay in self.closely:
            collection.add(replay)
        return collection

    def result(
        self, collection: Collection, bad: BadRows, crashed: frozenset[str], sources: tuple[str, ...]
    ) -> AuditResult:
        """Return the result, with pictures."""
        logs, known, measures = self.logs, self.known, self.measures
        latency, grid = measures.latency, known.clock.grid
        said = notes(logs, known, crashed, bad, latency, measures.excused, measures.unproven)
        return AuditResult(
            verdict="fail" if collection.counts else "pass",
            events=sum(log.rows for log in logs.values()),
            processes=summaries(logs, known),
            messages=measures.messages,
            deliveries=sum(log.deliveries for log in logs.values()),
            quarantined=bad.count,
            counts=dict(sorted(collection.counts.items())),
            findings=tuple(_with_pictures(collection.sample(), Witness(known.clock, logs))),
            quarantine=bad.rows,
            latency=latency.milliseconds(),
            stability_delay=measures.stability_delay.milliseconds(),
            payload_bytes=summary(measures.payload),
            overhead_bytes=summary(measures.overhead),
            notes=tuple(said),
            sources=sources,
            roots=dict(sorted(collection.roots.items())),
            suspects=collection.suspects,
            timeline=summarise(measures.timeline, measures.broadcasts, grid, logs),
            transport=transport(measures.timeline, logs.values(), latency.count),
        )


def _with_pictures(cases: list[Case], witness: Witness) -> Iterator[Finding]:
    drawn: set[int] = set()
    roots = [i for i, case in enumerate(cases) if case.root]
    per_kind: dict[str, int] = {}
    for i in roots:
        kind = cases[i].kind
        per_kind[kind] = per_kind.get(kind, 0) + 1
        if per_kind[kind] <= 5 and len(drawn) < PICTURES:
            drawn.add(i)
    drawn.update([i for i in roots if i not in drawn][: PICTURES - len(drawn)])
    for i, case in enumerate(cases):
        finding = case.finding()
        yield replace(finding, picture=witness.picture(case)) if i in drawn else finding
