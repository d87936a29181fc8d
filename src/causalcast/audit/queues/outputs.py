"""The audit of a queue produces tables, their files, and the object that `--json` prints.

The JSON object has the attributes of the `AuditResult` and of its `queue`: `verdict`, `guess`, `compared`, `doubts`,
`incidents`, `clues` (a list for each incident), `logs` (up to 1,000), `promise`, `events`, `processes`, `messages`,
`groups` (up to 200), `counts`, `findings` (50 of each kind), `lost` (up to 10,000), `undecided_counts`, `undecided`,
`not_judged`, `edges`, `quarantined`, `quarantine`, `notes` and `version`.

`--out` writes that object as `audit.json`, and these complete tables as Parquet files:

* `findings` has a row for each case whose `status` is `violated` or `undecided`. Columns: `kind`, `status`, `reason`,
  `group`, `topic`, `key`, `message`, `other`, `count`, `micros`, `evidence`.
* `excused` has a row for each missing message that is `not-judged` or `allowed`. Columns: the same. `reason` is
  `start`, `end`, `retry` or `waiting`.
* `groups` has a row for each group and topic. Columns: `published`, `handled`, `redelivered`, `dead_lettered`, `lost`,
  `not_judged`, `unpublished`.
* `lag` has a row for each group and sixtieth of the logs' time. Columns: `micros`, `handled`, and `mean_ms` and
  `max_ms` from a message's first line to its acknowledgement.

`other` is the second message of a pair, or the last offset of a gap of `count` messages. `micros` counts microseconds
since 1970. `evidence` lists lines with `micros`, `file`, `line`, `event`, `process` and `id`, where 0 means unknown.
"""

import json
from collections.abc import Iterable
from dataclasses import asdict
from pathlib import Path
from typing import Any, Final

import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.parquet as pq

from causalcast.audit.broadcasts.findings.outputs import (
    JSON_FINDINGS,
    guess_json,
    lost_json,
    unfinished,
    write_quarantine,
    write_whole,
)
from causalcast.audit.queues.checks import CASES, REPORTED
from causalcast.audit.queues.database import SqlDatabase
from causalcast.audit.result import AuditResult, Finding, QueueFinding
from causalcast.support.version import __version__
from causalcast.support.whole_files import put_in_place

SUMMARIES: Final = {"groups": "FROM totals", "lag": "FROM lag"}
"""The query of each table that a user gets besides the cases, as a Parquet file or a DataFrame."""


def write_outputs(database: SqlDatabase, cases: Iterable[pa.Table], result: AuditResult, out: Path) -> None:
    """Write the tables and then `audit.json`. Each file is written whole or not at all."""
    paths = {name: out / f"{name}.parquet" for name in ("findings", "excused", *SUMMARIES)}
    with (
        pq.ParquetWriter(unfinished(paths["findings"]), CASES, compression="zstd") as findings,
        pq.ParquetWriter(unfinished(paths["excused"]), CASES, compression="zstd") as excused,
    ):
        for table in cases:
            is_reported = pc.is_in(table["status"], pa.array(REPORTED))
            findings.write_table(table.filter(is_reported))
            excused.write_table(table.filter(pc.invert(is_reported)))
    for name, query in SUMMARIES.items():
        pq.write_table(database.table(query), unfinished(paths[name]), compression="zstd")
    for path in paths.values():
        put_in_place(unfinished(path), path)
    write_quarantine(result, out)
    write_whole(out / "audit.json", (json.dumps(to_json(result), indent=2, ensure_ascii=False) + "\n").encode())


def to_json(result: AuditResult) -> dict[str, Any]:
    """Return the object that `causalcast audit --json` prints; the module's docstring has its fields."""
    queue = result.queue
    assert queue is not None
    return {
        "verdict": result.verdict,
        "guess": guess_json(result),
        "compared": queue.compared,
        "doubts": list(queue.doubts),
        "incidents": list(queue.incidents),
        "clues": [[asdict(clue) for clue in scene.clues] for scene in queue.scenes[: len(queue.incidents)]],
        "logs": [asdict(each) for each in queue.logs],
        "promise": {"delivery": queue.delivery, "order": queue.order},
        "events": result.events,
        "processes": len(result.processes),
        "messages": result.messages,
        "groups": [asdict(group) for group in queue.groups],
        "counts": result.counts,
        "findings": _findings_json(result.findings),
        "lost": lost_json(result, "group"),
        "undecided_counts": queue.undecided_counts,
        "undecided": _findings_json(queue.undecided),
        "not_judged": result.not_judged,
        "edges": queue.edges,
        "quarantined": result.quarantined,
        "quarantine": [
            {"file": row.file, "line": row.line, "reason": row.reason} for row in result.quarantine[:JSON_FINDINGS]
        ],
        "notes": list(result.notes),
        "version": __version__,
    }


def _findings_json(findings: Iterable[Finding]) -> list[dict[str, Any]]:
    return [
        {
            "kind": each.kind,
            "group": each.group,
            "topic": each.topic,
            "key": each.key,
            "message": each.message,
            "detail": each.detail,
            "file": each.file,
            "line": each.line,
            "evidence": [asdict(line) for line in each.evidence],
        }
        for each in findings
        if isinstance(each, QueueFinding)
    ]
