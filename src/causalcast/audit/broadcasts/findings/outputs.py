"""The audit of a broadcast produces the files in its output directory, and the object that `--json` prints.

The JSON object, which `--out` also writes to `audit.json`, has these keys:

* `verdict`, `doubts`, `not_judged`, `notes`, `guess`, `version`: the result. `not_judged` maps each property to its
  reason.
* `events`, `processes`, `messages`, `deliveries`: the size of the input.
* `quarantined`, `quarantine`: the rows that could not be used.
* `counts`, `roots`: the totals of findings and of roots, by kind.
* `suspects`: the ten processes with the most roots.
* `findings`: up to 200 findings, each with `property`, `kind`, `process`, `message`, `cause`, `detail`, `root`,
  `culprit` and `explains`. A mapping adds `file` and `line`.
* `lost`: the lost messages, with a mapping.
* `entitlements`, `entitlement_total`: the required and the excused deliveries.
* `latency`, `stability_delay`, `payload_bytes`, `overhead_bytes`, `transport`: the measurements of the report.

A row of `entitlements` has `process`, `topic`, `owed`, `delivered`, `missing`, `excused` by excuse, and `undecided`.
The JSON has up to 1,000 such rows, those with missing messages first.

`--out` also writes complete Parquet tables: `findings`, `quarantine`, `processes`, `entitlements`, `metrics` and
`timeline`. All files are written atomically, and the directory may lie among the traces.
"""

import json
from dataclasses import asdict
from pathlib import Path
from typing import Any, Final

import pyarrow as pa
import pyarrow.parquet as pq

from causalcast.audit.result import AuditResult, Distribution, Entitlement, Finding, Transport
from causalcast.support.version import __version__
from causalcast.support.whole_files import put_in_place

FINDINGS: Final = "findings.parquet"
ENTITLEMENTS: Final = "entitlements.parquet"
JSON_FINDINGS: Final = 200


def unfinished(path: Path) -> Path:
    """Return the name under which a file is written. It is renamed once whole, so no reader meets half a file."""
    return path.with_name(f".{path.name}.tmp")


def write_whole(path: Path, data: bytes) -> None:
    """Write a file whole or not at all. The draft has a fixed name, so the next run replaces that of a killed one."""
    unfinished(path).write_bytes(data)
    put_in_place(unfinished(path), path)


def to_json(result: AuditResult) -> dict[str, Any]:
    """Return the object that `causalcast audit --json` prints; the module's docstring has its fields."""
    return {
        "verdict": result.verdict,
        "guess": guess_json(result),
        "doubts": list(result.doubts),
        "not_judged": result.not_judged,
        "events": result.events,
        "processes": len(result.processes),
        "messages": result.messages,
        "deliveries": result.deliveries,
        "quarantined": result.quarantined,
        "findings": [_finding_json(finding) for finding in result.findings[:JSON_FINDINGS]],
        "lost": lost_json(result, "process"),
        "counts": result.counts,
        "roots": result.roots,
        **entitlements_json(result),
        "suspects": dict(result.suspects),
        "quarantine": [
            {"file": row.file, "line": row.line, "reason": row.reason} for row in result.quarantine[:JSON_FINDINGS]
        ],
        "latency": _distribution_json(result.latency),
        "stability_delay": _distribution_json(result.stability_delay),
        "payload_bytes": _distribution_json(result.payload_bytes),
        "overhead_bytes": _distribution_json(result.overhead_bytes),
        "transport": _transport_json(result.transport),
        "notes": list(result.notes),
        "version": __version__,
    }


def guess_json(result: AuditResult) -> dict[str, Any] | None:
    """Return the mapping that was guessed, with its lines and doubts, or `None` if the user gave one."""
    return None if result.guess is None else asdict(result.guess) | {"doubts": list(result.guess.doubts)}


def lost_json(result: AuditResult, receiver: str) -> list[dict[str, Any]]:
    """Return the lost messages, with whom each was owed to under the key `receiver`."""
    return [
        {
            receiver: each.receiver,
            "topic": each.topic or None,
            "message": each.message,
            "count": each.count,
            "file": each.file,
            "line": each.line,
        }
        for each in result.lost
    ]


def entitlements_json(result: AuditResult) -> dict[str, Any]:
    """Return the fields that say what was owed, delivered and excused."""
    rows = [{"process": row.process, "topic": row.topic or None} | _counts_json(row) for row in result.entitlements]
    return {
        "entitlements": rows,
        "entitlement_total": {"rows": result.entitlement_rows} | _counts_json(result.entitlement_total),
    }


def _counts_json(row: Entitlement) -> dict[str, Any]:
    return {name: getattr(row, name) for name in ("owed", "delivered", "missing", "excused", "undecided")}


def _finding_json(finding: Finding) -> dict[str, Any]:
    return {
        "property": finding.property,
        "kind": finding.kind,
        "process": finding.process,
        "message": finding.message,
        "cause": finding.cause,
        "detail": finding.detail,
        "root": finding.root,
        "culprit": finding.culprit,
        "explains": finding.explains,
        "file": finding.file,
        "line": finding.line,
    }


def _distribution_json(distribution: Distribution) -> dict[str, Any]:
    names = ("unit", "count", "mean", "p50", "p90", "p99", "maximum")
    return {name: getattr(distribution, name) for name in names}


def _transport_json(transport: Transport | None) -> dict[str, Any] | None:
    if transport is None:
        return None
    names = ("sends", "receives", "redundant", "redundancy")
    return {name: getattr(transport, name) for name in names} | {"wait": _distribution_json(transport.wait)}


def write_quarantine(result: AuditResult, out: Path) -> None:
    """Write the rows that were set aside."""
    quarantine = {
        "file": pa.array([row.file for row in result.quarantine], pa.string()),
        "line": pa.array([row.line for row in result.quarantine], pa.int64()),
        "reason": pa.array([row.reason for row in result.quarantine], pa.string()),
        "text": pa.array([row.text for row in result.quarantine], pa.string()),
    }
    write_table(pa.table(quarantine), out / "quarantine.parquet")


def write_outputs(result: AuditResult, out: Path) -> None:
    """Write all but the findings, each file whole or not at all, `audit.json` last."""
    write_quarantine(result, out)
    names = ("process", "events", "broadcasts", "deliveries", "stables", "fate")
    columns = {name: [getattr(process, name) for process in result.processes] for name in names}
    write_table(pa.table(columns), out / "processes.parquet")
    measured = {
        "measure": ["latency", "stability_delay", "payload_bytes", "overhead_bytes"],
        **{
            name: [
                getattr(d, name)
                for d in (result.latency, result.stability_delay, result.payload_bytes, result.overhead_bytes)
            ]
            for name in ("unit", "count", "mean", "p50", "p90", "p99", "maximum")
        },
    }
    write_table(pa.table(measured), out / "metrics.parquet")
    if result.timeline is not None:
        starts = range(len(next(iter(result.timeline.columns.values()), ())))
        times = [result.timeline.start_ns + i * result.timeline.width_ns for i in starts]
        write_table(pa.table({"start_ns": times, **result.timeline.columns}), out / "timeline.parquet")
    else:
        (out / "timeline.parquet").unlink(missing_ok=True)
    text = json.dumps(to_json(result), indent=2, ensure_ascii=False) + "\n"
    write_whole(out / "audit.json", text.encode())


def write_table(table: pa.Table, path: Path) -> None:
    """Write a Parquet file whole or not at all."""
    pq.write_table(table, unfinished(path))
    put_in_place(unfinished(path), path)
