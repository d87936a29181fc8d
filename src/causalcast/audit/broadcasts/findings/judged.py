"""From logs, clock and replays to the result: what was found, what was measured, and what the verdict rests on."""

from collections.abc import Container, Iterable, Iterator
from dataclasses import dataclass, replace
from functools import partial
from typing import Final

import pyarrow as pa

from causalcast.audit.broadcasts.causality.clock import Clock, ClockWithFindings
from causalcast.audit.broadcasts.checks.overtaking import first_per_cause
from causalcast.audit.broadcasts.checks.replay import Replays
from causalcast.audit.broadcasts.checks.violations import KINDS, PROPERTY, STABLE_SKIPPED, ProcessViolations
from causalcast.audit.broadcasts.findings.case import ViolationCase
from causalcast.audit.broadcasts.findings.collection import Collection
from causalcast.audit.broadcasts.findings.coverage import Coverage
from causalcast.audit.broadcasts.findings.file import FindingsFile, as_table
from causalcast.audit.broadcasts.findings.notes import notes, summaries
from causalcast.audit.broadcasts.findings.witness import picture_of
from causalcast.audit.broadcasts.logs.faults import LogFinding
from causalcast.audit.broadcasts.logs.indices import LogIndex
from causalcast.audit.broadcasts.measures.entitlements import first_rows, total
from causalcast.audit.broadcasts.measures.sums import Measures, summary
from causalcast.audit.broadcasts.measures.timeline import summarise, transport
from causalcast.audit.engine.base import Keep, StageEngine, Tasks
from causalcast.audit.engine.depot import Stored, store
from causalcast.audit.events import LEAVE
from causalcast.audit.reading.quarantine import BadRows
from causalcast.audit.result import AuditResult, Finding

PICTURES: Final = 20
"""The most findings of a result that get a picture."""


@dataclass(frozen=True, slots=True)
class Judged:
    """A trace that was judged: its logs, its clock, its measures, and the processes with violations."""

    logs: dict[str, LogIndex]
    known: ClockWithFindings
    measures: Measures
    faulty: list[ProcessViolations]
    entitlements: pa.Table
    """The rows of `Entitlements.table`."""

    @classmethod
    def of(cls, logs: dict[str, LogIndex], known: ClockWithFindings, replays: Iterable[Replays]) -> Judged:
        """Add up the replays of all logs."""
        sums = Measures.of(known.clock.grid, known.clock.topics.measures())
        found: list[ProcessViolations] = []
        for some in replays:
            sums.add(some.sums)
            found += some.found
        return cls(logs, known, sums, sorted(found, key=lambda replay: replay.process), sums.entitlements.table())

    @property
    def coverage(self) -> Coverage:
        """The kinds of rows that the trace has."""
        logs = self.logs.values()
        return Coverage(
            broadcasts=any(log.broadcasts for log in logs),
            deliveries=any(log.deliveries for log in logs),
            tags=any(log.tags for log in logs),
            stables=any(log.stables for log in logs),
            stability_owed=self.known.clock.topics.stability_owed,
            gone=frozenset(
                mark.peer for log in logs for mark in log.turns if mark.peer is not None and mark.event != LEAVE
            ),
            undecided=total(self.entitlements).undecided,
            topics_apart=len(self.known.clock.topics) > 1 and not self.known.clock.rules.across_topics,
        )

    def without(self, properties: Container[str]) -> tuple[Judged, int]:
        """Return the judgement without the findings of some properties, and the number of findings that were dropped.

        A violation that only a dropped finding explained becomes a root.
        """
        findings = [finding for finding in self.known.findings if PROPERTY[finding.kind] not in properties]
        dropped = len(self.known.findings) - len(findings)
        faulty = [replace(replay, violations=[]) for replay in self.faulty]
        for replay, kept in zip(self.faulty, faulty, strict=True):
            for part in replay.violations:
                kind = KINDS[part.kind]
                explained_by = "P2" if kind == "missing-cause" else "P6" if part.reason == STABLE_SKIPPED else ""
                if PROPERTY[kind] in properties:
                    dropped += len(part)
                elif explained_by in properties:
                    kept.violations.append(replace(part, root=first_per_cause(part.cause, part.at)))
                else:
                    kept.violations.append(part)
        return replace(self, known=replace(self.known, findings=findings), faulty=faulty), dropped

    def collect(
        self, findings: Iterable[LogFinding] = (), file: FindingsFile | None = None, *, grouped: bool = False
    ) -> Collection:
        """Collect `findings` of the logs themselves, which go to `file` if there is one, and then all violations."""
        collection = Collection(self.known.clock, file, grouped=grouped)
        collection.add_log_findings(findings)
        for replay in self.faulty:
            collection.add(replay)
        return collection

    def spelled_out(self, engine: StageEngine, *, grouped: bool) -> Tasks:
        """Return kept tasks with the rows of all violations, as lists of tables, process by process.

        One loss makes a finding of every later delivery, so the engine's tasks write the sentences, and not the driver.
        """
        stage = partial(_rows_of, store(self.known.clock, engine.folder), grouped)
        return engine.run("Writing the findings", stage, list(enumerate(self.faulty))).kept

    def result(
        self, collection: Collection, bad: BadRows, crashed: frozenset[str], sources: tuple[str, ...]
    ) -> AuditResult:
        """Return the result, with pictures."""
        logs = self.logs
        known = self.known
        measures = self.measures
        latency = measures.latency
        grid = known.clock.grid
        owed = total(self.entitlements)
        said = notes(logs, known, crashed, bad, latency, owed)
        return AuditResult(
            verdict="fail" if collection.counts else "pass",
            events=sum(log.rows for log in logs.values()),
            processes=summaries(logs, known),
            messages=measures.messages,
            deliveries=sum(log.deliveries for log in logs.values()),
            quarantined=bad.count,
            counts=dict(sorted(collection.counts.items())),
            findings=tuple(_with_pictures(collection.sample(), known, logs)),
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
            entitlements=first_rows(self.entitlements),
            entitlement_rows=self.entitlements.num_rows,
            entitlement_total=owed,
        )


def _rows_of(clock: Stored[Clock], grouped: bool, task: tuple[int, ProcessViolations]) -> Iterator[Keep]:
    number, replay = task
    return (Keep(number, as_table(cases)) for cases in Collection(clock.get(), grouped=grouped).all_cases(replay))


def _with_pictures(
    cases: list[ViolationCase], known: ClockWithFindings, logs: dict[str, LogIndex]
) -> Iterator[Finding]:
    """Yield the findings. Up to `PICTURES` roots get a picture, with the first five of each kind preferred."""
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
        yield replace(finding, picture=picture_of(case, known, logs)) if i in drawn else finding
