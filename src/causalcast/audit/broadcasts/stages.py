"""The checks of a broadcast, from rows to a judgement. The batch audit, `watch` and the benchmarks all call `judge`.

There are three steps:
- *Indexing* sorts each log, and splits it in two. The small *index* goes to the driver, and has the broadcasts with
  their immediate dependencies. The large *body* stays with the engine, and has the deliveries.
- The driver builds the *clock* from all indices. The clock says which message happens before which. It is a
  matrix of messages by senders for each topic, and one more across topics if that order is asked for.
- The *replay* checks each body against the clock: logs without faults in bulk, and the others one by one.

No step grows with the square of the number of messages.

No timestamp decides order: happens-before comes from the order of each log's rows alone.
"""

from collections import Counter
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path
from typing import Final

import numpy as np
from numpy.typing import NDArray

from causalcast.audit.broadcasts.causality.across_topics import AcrossTopics, Numbering
from causalcast.audit.broadcasts.causality.clock import Clock, ClockWithFindings, build_clock
from causalcast.audit.broadcasts.checks.replay import Replays, replay_logs
from causalcast.audit.broadcasts.checks.view import ProcessView
from causalcast.audit.broadcasts.findings.judged import Judged
from causalcast.audit.broadcasts.logs import bundle_file
from causalcast.audit.broadcasts.logs.bundles import Bundle
from causalcast.audit.broadcasts.logs.faults import LogFinding
from causalcast.audit.broadcasts.logs.indexing import index_logs
from causalcast.audit.broadcasts.logs.indices import Bodies, Indices, LogIndex
from causalcast.audit.columns import merge
from causalcast.audit.engine.base import Keep, LocalEngine, Output, StageEngine, Tasks
from causalcast.audit.engine.depot import Stored, store
from causalcast.audit.rules import DEFAULT_RULES, AuditRules
from causalcast.spark.progress import step

TOGETHER: Final = 1_000_000
"""The most rows that one call indexes or replays. A longer log gets a call of its own."""


@dataclass(frozen=True, slots=True)
class BundlePart:
    """Some groups of a bundle, which is in memory or in a file. `paths` has the trace file of each piece."""

    source: Bundle | Path
    groups: NDArray[np.int64]
    paths: Mapping[int, str] = field(default_factory=dict)

    def bundle(self) -> Bundle:
        """Return the whole bundle, loading it if it is in a file."""
        return self.source if isinstance(self.source, Bundle) else bundle_file.load(self.source)


def judge(
    rows: Bundle | Tasks,
    engine: StageEngine | None = None,
    *,
    crashed: Collection[str] = (),
    incomplete: Callable[[Mapping[str, LogIndex]], Collection[str]] = lambda _: (),
    rules: AuditRules = DEFAULT_RULES,
    pruned: bool = False,
    inspect: Callable[[ProcessView], None] | None = None,
) -> Judged:
    """Check the rows of a trace against P1 to P6.

    Args:
        rows: a bundle, or tasks that are lists of `BundlePart`, with all rows of a process in one task.
        engine: runs the stages; by default this process.
        crashed: processes whose obligations end with their logs.
        incomplete: returns the processes that may have lost rows to the quarantine.
        rules: what the user states about the system.
        pruned: whether rows were removed on purpose, so that their absence is no hole.
        inspect: called with each process in each topic once it is judged; for the local engine only.
    """
    engine = engine or LocalEngine()
    tasks = [[BundlePart(rows, np.arange(rows.process.size))]] if isinstance(rows, Bundle) else rows
    indexed: Output[Indices] = engine.run("Putting each log in order", _index, tasks)
    logs = dict(sorted((name, some.log(i)) for some in indexed.results for i, name in enumerate(some.processes)))
    if pruned:
        logs = {name: replace(log, missing=(), missing_rows=0) for name, log in logs.items()}
    messages = sum(log.broadcasts for log in logs.values())
    with step(engine.say, f"Ordering the messages ({messages:,})"):
        known = build_clock(list(logs.values()), crashed, incomplete(logs), engine, rules)
    has_several_topics = len(known.clock.topics) > 1
    if rules.across_topics and has_several_topics and messages:
        known = _ordered_across(known, engine, indexed.kept)
    replay = partial(_replay, store(known.clock, engine.folder), inspect)
    deliveries = sum(log.deliveries for log in logs.values())
    return Judged.of(
        logs, known, engine.run(f"Replaying the deliveries ({deliveries:,})", replay, indexed.kept).results
    )


def _ordered_across(known: ClockWithFindings, engine: StageEngine, bodies: Tasks) -> ClockWithFindings:
    """Add the order across topics to the clock."""
    numbering = Numbering.of(known.clock.topics)
    stage = partial(_index_across, store(numbering, engine.folder))
    indexed: list[Indices] = engine.run("Following causes across topics", stage, bodies).results
    # These logs have only broadcasts and deliveries, so gaps in their rows mean nothing.
    logs = {
        name: replace(some.log(i), missing=(), missing_rows=0, conflicts=())
        for some in indexed
        for i, name in enumerate(some.processes)
    }
    with step(engine.say, "Ordering the messages across topics"):
        merged = build_clock(list(logs.values()), engine=engine)
    findings = known.findings
    if not any(finding.kind == "not-broadcast" for finding in findings):
        detail = "by way of other topics, a broadcast of it follows from itself: the logs contradict"
        senders = sorted({finding.process or "" for finding in merged.findings if finding.kind == "not-broadcast"})
        findings = [*findings, *(LogFinding("not-broadcast", name, None, None, "", detail) for name in senders)]
    clock = replace(known.clock, across=AcrossTopics(numbering, merged.clock.topics[""]))
    return replace(known, clock=clock, findings=findings, logs_across=logs)


def by_process(parts: Sequence[BundlePart], most: int) -> list[list[BundlePart]]:
    """Regroup parts into tasks of whole logs: at most `most` rows each, or one log."""
    sizes: Counter[str] = Counter()
    owners: list[list[str]] = []
    for part in parts:
        bundle = part.bundle()
        owners.append([bundle.names[code] for code in bundle.process[part.groups].tolist()])
        for process, size in zip(owners[-1], np.diff(bundle.starts)[part.groups].tolist(), strict=True):
            sizes[process] += size
    tasks: list[list[BundlePart]] = []
    task_of = {}
    rows = 0
    for process, size in sorted(sizes.items()):
        if not tasks or rows + size > most:
            tasks.append([])
            rows = 0
        task_of[process] = len(tasks) - 1
        rows += size
    for part, names in zip(parts, owners, strict=True):
        task = np.array([task_of[name] for name in names], dtype=np.int64)
        for number in np.unique(task).tolist():
            tasks[number].append(replace(part, groups=part.groups[task == number]))
    return tasks


def _index(parts: Sequence[BundlePart]) -> Iterator[Indices | Keep]:
    """The stage that indexes whole logs: indices go to the driver, and bodies are kept for the replay."""
    for task in by_process([replace(part, source=part.bundle()) for part in parts], TOGETHER):
        processes: dict[str, int] = {}
        owners = []
        for part in task:
            bundle = part.bundle()
            log = [processes.setdefault(bundle.owner(group), len(processes)) for group in part.groups.tolist()]
            owners.append(np.repeat(log, np.diff(bundle.starts)[part.groups]))
        rows = merge([part.bundle().parts(part.groups) for part in task])
        indices, bodies = index_logs(list(processes), rows, np.concatenate(owners))
        yield indices
        yield Keep(min(processes), bodies)


def _index_across(numbering: Stored[Numbering], task: list[Bodies]) -> Iterator[Indices]:
    return filter(None, map(numbering.get().indexed, task))


def _replay(
    clock: Stored[Clock], inspect: Callable[[ProcessView], None] | None, task: list[Bodies]
) -> Iterator[Replays]:
    for bodies in task:
        yield replay_logs(bodies, clock.get(), inspect)
