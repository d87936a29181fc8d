"""Clock checks: traces that carry vector clocks of their own, or name the causes of their events.

The audit derives its order from logs and never trusts a clock. Here the clocks themselves are judged:

- *well-formed*: whole numbers, with an entry of the own process;
- *gap-free*: own entries count 1, 2, 3, ... in each process;
- *equal to the order the events imply*: a clock contains that of the event before it, and of each event that it
  names; where sends and receptions are logged, a reception contains its send and learns nothing else. A clock that
  passes names exactly the events that happened before.

In a log that has only some events (`gaps`), a clock must contain that of every logged event that it covers.

What carries no clocks but names its causes (spans) is checked for causes that are absent, identifiers that are
given twice, and causes that form a cycle.

The engine moves each clock once, and once more for each entry by which it grew; sorting makes it n log n. The cycle is
looked for on the driver, which keeps the causes as pairs of numbers.
"""

import contextlib
import io
import json
from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Any, Final, cast

import msgspec
import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from causalcast.audit.broadcasts.carried import stages
from causalcast.audit.engine.base import Keep, Output, StageEngine, partition_of
from causalcast.audit.graph import cycle
from causalcast.audit.reading.storage import look_of, named_errors, open_file
from causalcast.audit.result import AuditResult, Finding, FindingKind, ProcessSummary, Quarantined
from causalcast.trace.importers.items import CLOCKS_FILE, MAX_TEXT, REJECTED_FILE, ClockedEvent

MAX_QUARANTINED: Final = 1000
BYTES_PER_TASK: Final = 16 * 2**20
"""Bytes of the files with clocks for each task, and for each partition."""
_EVENTS: Final = pa.schema(
    {
        "process": pa.string(),
        "file": pa.string(),
        "line": pa.int64(),
        "clock": pa.map_(pa.string(), pa.int64()),
        "sends": pa.string(),
        "receives": pa.list_(pa.string()),
        "gaps": pa.bool_(),
        "exact": pa.bool_(),
        "execution": pa.string(),
    }
)
_EXCUSED: Final = "excused"
"""Counted like a kind of violation: causes that are not logged, in logs that may have gaps."""
_PROPERTY: Final = {"absent-log": "trace", "unlogged-send": "trace", "reused-identifier": "trace"}


@dataclass(slots=True)
class ClockCheckResult:
    """The findings, counts and notes of the clock checks, which `add_carried` adds to an audit's result."""

    events: dict[str, int] = field(default_factory=dict)
    """Events per process."""
    counts: Counter[str] = field(default_factory=Counter)
    findings: list[Finding] = field(default_factory=list)
    quarantine: list[Quarantined] = field(default_factory=list)
    quarantined: int = 0
    notes: list[str] = field(default_factory=list)


def check_carried(engine: StageEngine, imports: Sequence[str], *, gaps: bool = False) -> ClockCheckResult:
    """Check the clocked events in the files of imports, and count the lines that the importers rejected."""
    carried = ClockCheckResult()
    if paths := [path for path in imports if path.endswith(CLOCKS_FILE)]:
        _check(engine, paths, gaps, carried)
    for path in imports:
        if path.endswith(REJECTED_FILE):
            _set_aside(path, carried)
    carried.findings.sort(key=lambda finding: (not finding.root, finding.kind))
    return carried


def _check(engine: StageEngine, paths: Sequence[str], gaps: bool, carried: ClockCheckResult) -> None:
    """Run the three stages on the files of clocked events, and add what they find to `carried`."""
    spans = [(path, at) for path in paths for at in range(0, (look_of(path) or [0])[0], BYTES_PER_TASK)]
    read: Output[int] = engine.run("Reading the carried clocks", partial(_read, gaps, len(spans)), spans)
    if broken := sum(read.results):
        detail = f"{broken} lines of {', '.join(paths)} are not what an import writes; import again"
        carried.counts["absent-log"] += broken
        carried.findings.append(Finding("trace", "absent-log", None, None, None, detail))
    logs: Output[Any] = engine.run("Checking the clocks of each log", partial(_check_logs, len(spans)), read.kept)
    known = [log for some, _ in logs.results for log in some]
    for log in sorted(known, key=lambda log: log["process"]):
        carried.events[log["process"]] = carried.events.get(log["process"], 0) + log["events"]
    across: list[Any] = engine.run("Comparing the logs", _compare, logs.kept).results
    described: Counter[str] = Counter()
    for row in (row for _, rows in (*logs.results, *across) for row in rows):
        if row["row"] == stages.COUNT:
            carried.counts[row["kind"]] += row["number"]
        elif described[row["kind"]] < stages.SAMPLE:
            described[row["kind"]] += 1
            carried.findings.append(row.get("finding") or _clock_finding(row))
    missing, repeated = (carried.counts.pop(kind, 0) for kind in (stages.MISSING, stages.REPEATED))
    if clocked := [log for log in known if log["clocked"]]:
        carried.notes.extend(_clock_notes(clocked, carried, missing, repeated))
    if number := sum(log["events"] for log in known if not log["clocked"]):
        _cycle([edge for edges, _ in across for edge in edges], carried)
        carried.notes.append(
            f"Causes: {number} events name what they follow (parents and links). Judged: each of these is logged once, "
            "and none follows itself. Not judged: order within a process, time stamps, and whether a cause was left "
            "out."
        )
    if excused := carried.counts.pop(_EXCUSED, 0):
        carried.notes.append(f"Causes: {excused} are not logged, which --gaps allows.")


def _read(gaps: bool, partitions: int, span: tuple[str, int]) -> Iterator[int | Keep]:
    """Keep, by log, the events whose lines begin in a span of a file; yield the number of other lines."""
    path, at = span
    with named_errors(path), io.BufferedReader(cast("Any", open_file(path))) as file:
        if at:
            file.seek(at - 1)
            file.readline()
        data = file.read(max(0, at + BYTES_PER_TASK - file.tell()))
        data += file.readline() if data and not data.endswith(b"\n") else b""
    lines = [line for line in data.split(b"\n") if line.strip()]
    events = []
    for line in lines:
        with contextlib.suppress(ValueError, msgspec.MsgspecError):
            event = msgspec.json.decode(line, type=ClockedEvent)
            if max(map(abs, (event.line, *(event.clock or {}).values()))) < 2**63:
                events.append(msgspec.structs.asdict(event) | ({"gaps": True} if gaps else {}))
    yield len(lines) - len(events)
    yield from _kept("logs", pa.Table.from_pylist(events, _EVENTS), "process", partitions)


def _kept(purpose: str, table: pa.Table, column: str, partitions: int) -> Iterator[Keep]:
    """Keep rows so that those with the same value in `column` meet in one task."""
    keys = np.array([partition_of(name, partitions) for name in table[column].to_pylist()])
    for key in np.unique(keys).tolist():
        yield Keep(f"{purpose} {key}", (purpose, table.filter(keys == key)))


def _check_logs(partitions: int, task: list[tuple[str, pa.Table]]) -> Iterator[Any]:
    """Yield the sizes of some logs with their own violations; keep what must be compared with other logs."""
    events = pa.concat_tables(table for _, table in task)
    clocked = events["clock"].is_valid()
    logs = events.append_column("clocked", clocked).group_by(["execution", "process", "clocked"], use_threads=False)
    sizes = logs.aggregate([("file", "count"), ("receives", "count")])
    rows = pa.Table.from_batches(stages.check_logs(iter(events.filter(clocked).to_batches())), stages.ROWS)

    def only(*kinds: str) -> pa.Table:
        return rows.filter(pc.is_in(rows["row"], pa.array(kinds)))

    renamed = {"file_count": "events", "receives_count": "told"}
    sizes = sizes.rename_columns([renamed.get(name, name) for name in sizes.column_names])
    yield sizes.to_pylist(), only(stages.BREACH, stages.COUNT).to_pylist()
    yield from _kept("answer", only(stages.LOG, stages.ASK), "target", partitions)
    yield from _kept("pair", only(stages.SEND, stages.RECEIVE), "target", partitions)
    if mentions := list(_mentions(events.filter(pc.invert(clocked)))):
        yield from _kept("causes", pa.Table.from_pylist(mentions), "name", partitions)


def _compare(task: list[tuple[str, pa.Table]]) -> Iterator[tuple[list[tuple[str, str]], list[Any]]]:
    """Yield the edges of the graph of causes, and the violations, of one partition."""
    purpose = task[0][0]
    rows = pa.concat_tables(table for _, table in task)
    if purpose == "causes":
        mentions = rows.to_pylist()
        yield [(row["effect"], row["name"]) for row in mentions if row["effect"]], list(_causes(mentions))
    else:
        stage = stages.answer if purpose == "answer" else stages.pair
        yield [], [row for batch in stage(iter(rows.to_batches())) for row in batch.to_pylist()]


def add_carried(result: AuditResult, carried: ClockCheckResult) -> AuditResult:
    """Return the result of an audit with the findings of the clock checks."""
    if not result.events:
        summaries = (ProcessSummary(name, count, 0, 0, 0, "member") for name, count in carried.events.items())
        result = replace(result, events=sum(carried.events.values()), processes=(*summaries, *result.processes))
    counts = Counter(result.counts) + carried.counts
    roots = [finding for finding in carried.findings if finding.root]
    others = [finding for finding in carried.findings if not finding.root]
    old = [finding for finding in result.findings if finding.root]
    rest = [finding for finding in result.findings if not finding.root]
    return replace(
        result,
        verdict="fail" if counts else "pass",
        counts=dict(sorted(counts.items())),
        findings=(*old, *roots, *rest, *others),
        quarantined=result.quarantined + carried.quarantined,
        roots=dict(sorted((Counter(result.roots) + carried.counts).items())),
        quarantine=(*result.quarantine, *carried.quarantine)[:MAX_QUARANTINED],
        notes=(*result.notes, *carried.notes),
    )


# ----------------------------------------------------------------------------------- events with clocks


def _clock_finding(row: Any) -> Finding:
    """Return a violation that a stage has described as a finding."""
    where = f"{row['file']}:{row['line']}"
    execution = f" in execution {row['execution']}" if row["execution"] else ""
    return Finding(
        property=_PROPERTY.get(row["kind"], "clocks"),
        kind=row["kind"],
        process=row["process"],
        message=f"{row['process']}:{row['own']}",
        cause=row["cause"],
        detail=f"{row['detail']} ({where}{execution})",
    )


def _clock_notes(logs: list[Any], carried: ClockCheckResult, missing: int, repeated: int) -> Iterator[str]:
    """Yield the notes on what the checks of the clocks covered, and what they found."""
    executions = len({row["execution"] for row in logs})
    among = f" in {executions} executions" if executions > 1 else ""
    wrong = {kind: carried.counts[kind] for kind in ("clock-malformed", "clock-order")} | {"clock-gap": repeated}
    verdict = "well-formed, gap-free and equal to the implied order"
    if broken := [kind for kind, number in wrong.items() if number]:
        verdict = f"not valid ({', '.join(broken)})"
    elif missing:
        verdict = "well-formed and in order; the events that are missing from the logs were not judged"
    yield f"Clocks: {sum(row['events'] for row in logs)} vectors of {len(logs)} logs{among} are {verdict}."
    if not any(row["told"] for row in logs):
        yield (
            "Clocks: no event says what it received, so the order is the one that the vectors imply among themselves: "
            "each contains the one before it and all that it names."
        )
    if carried.counts["unlogged-send"]:
        yield (
            f"Clocks: {carried.counts['unlogged-send']} receptions have no logged send. That is a fault of the log and "
            "not of the order; their clocks were checked against the events they name."
        )


# ------------------------------------------------------------------------- events that name their causes


def _mentions(events: pa.Table) -> Iterator[dict[str, Any]]:
    """Yield a row for each event's own identifier, and for each that it names as a cause."""
    for event in events.to_pylist():
        where = {"process": event["process"], "gaps": event["gaps"], "at": f"{event['file']}:{event['line']}"}
        if event["sends"] is not None:
            yield where | {"name": event["sends"], "own": True, "effect": ""}
        for name in event["receives"] or ():
            yield where | {"name": name, "own": False, "effect": event["sends"] or ""}


def _causes(mentions: list[dict[str, Any]]) -> Iterator[dict[str, Any]]:
    """Yield the violations among all mentions of some identifiers."""
    named: dict[str, list[dict[str, Any]]] = {}
    for row in mentions:
        named.setdefault(row["name"], []).append(row)
    counts: Counter[FindingKind] = Counter()
    excused = 0
    for name, rows in named.items():
        own = [row for row in rows if row["own"]]
        if not own and all(row["gaps"] for row in rows):
            excused += 1
            continue
        if len(own) == 1:
            continue
        kind: FindingKind = "reused-identifier" if own else "unlogged-send"
        counts[kind] += 1
        said = f"{name} is named as a cause {len(rows)} times and is not logged; {stages.ON_PURPOSE}"
        said = f"{len(own)} events have the identifier {name}" if own else said
        if counts[kind] <= stages.SAMPLE:
            first = (own or rows)[0]
            finding = Finding("trace", kind, first["process"], name, None, f"{said} ({first['at']})")
            yield {"row": stages.BREACH, "kind": kind, "finding": finding}
    yield {"row": stages.COUNT, "kind": _EXCUSED, "number": excused}
    yield from ({"row": stages.COUNT, "kind": kind, "number": number} for kind, number in counts.items())


def _cycle(edges: list[tuple[str, str]], carried: ClockCheckResult) -> None:
    """Add a finding if the causes form a cycle. Each edge is an effect and its cause."""
    names: dict[str, int] = {}
    after, before = (
        np.array([names.setdefault(edge[end], len(names)) for edge in edges], dtype=np.int64) for end in (0, 1)
    )
    found = cycle(len(names), before, after)
    if not found:
        return
    known = list(names)
    path = " -> ".join(known[node] for node in [*found, found[0]][:10])
    detail = f"an event is its own cause: {path}"
    carried.counts["clock-order"] += 1
    carried.findings.append(Finding("clocks", "clock-order", None, known[found[0]], known[found[-1]], detail))


# -------------------------------------------------------------------------------------- rejected rows


def _set_aside(path: str, carried: ClockCheckResult) -> None:
    """Add the rows that an import rejected to the quarantine. They may have been any events, so the audit fails."""
    number = 0
    first = ""
    with named_errors(path), io.TextIOWrapper(open_file(path), encoding="utf-8", errors="replace") as lines:
        for line in lines:
            number += 1
            if number > MAX_QUARANTINED:
                continue
            try:
                row = json.loads(line)
                item = Quarantined(row["file"], int(row["line"]), row["reason"], row["text"])
            except ValueError, KeyError, TypeError:
                item = Quarantined(str(path), number, "not what an import writes", line[:MAX_TEXT])
            carried.quarantine.append(item)
            first = first or f"{item.file}:{item.line}: {item.reason}"
    if number:
        carried.quarantined += number
        carried.counts["absent-log"] += 1
        detail = f"{number} rows could not be imported; the first: {first}"
        carried.findings.append(Finding("trace", "absent-log", None, None, None, detail))
