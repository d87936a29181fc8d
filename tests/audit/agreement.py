"""Faulty histories, and the comparison of the audit with the oracle."""

import random
from typing import Any

from causalcast.audit.broadcasts.findings.case import ViolationCase
from tests.audit.executions import Execution, mutate
from tests.audit.oracle import Contradiction, Oracle

Row = dict[str, Any]
WITH_CAUSE = {"causal-order", "fifo-order", "missing-cause"}
WITH_ROOT = WITH_CAUSE | {"undelivered"}


def history(seed: int) -> tuple[list[Row], tuple[str, ...]]:
    """Return a faulty history."""
    rng = random.Random(seed)
    rows = Execution(rng).run(rng.randint(4, 30))
    return mutate(rng, rows) if rows else ([], ())


def comparable(found: list[Any], rows: list[Row]) -> set[tuple[Any, ...]]:
    """Reduce findings of either side to what both say.

    Numbers run on across topics: which of several topics reports a lost number is no matter.
    """
    topics = any("topic" in row for row in rows)
    return {
        (
            f.kind,
            f.process,
            None if topics and f.kind == "absent-log" else f.message,
            f.cause if f.kind in WITH_CAUSE else None,
            f.root if f.kind in WITH_ROOT else None,
        )
        for f in found
    }


def compare(seed: int, cases: list[ViolationCase], rows: list[Row], crashed: tuple[str, ...]) -> None:
    try:
        faults = Oracle(rows, crashed).judge()
    except Contradiction:
        # No execution wrote such logs. Nothing can be said but that they are no proof.
        assert cases, seed
        return
    assert comparable(cases, rows) == comparable(list(faults), rows), seed


def marked(mark: str, rows: list[Row], crashed: tuple[str, ...]) -> tuple[list[Row], tuple[str, ...]]:
    """Put a mark before every name of a history."""
    found = []
    for row in rows:
        named = row | {key: mark + row[key] for key in ("process", "origin", "peer") if key in row}
        if row.get("context") is not None:
            named["context"] = [[mark + origin, counter] for origin, counter in row["context"]]
        found.append(named)
    return found, tuple(mark + process for process in crashed)


def spoil(rng: random.Random, rows: list[Row]) -> list[Row]:
    """Let processes miss deliveries, or have two of them the other way round; all go on as if nothing had been."""
    share, swaps = rng.choice([0.02, 0.1, 0.4, 0.9]), rng.choice([0.0, 0.0, 0.05, 0.3])
    logs: dict[str, list[Row]] = {}
    for row in sorted(rows, key=lambda row: row["seq"]):
        if row["event"] != "deliver" or rng.random() >= share:
            logs.setdefault(row["process"], []).append(row)
    found = []
    for log in logs.values():
        for i in [i for i, row in enumerate(log) if row["event"] == "deliver" and rng.random() < swaps]:
            j = rng.choice([k for k, row in enumerate(log) if row["event"] == "deliver"])
            log[i], log[j] = log[j], log[i]
        found += [row | {"seq": seq} for seq, row in enumerate(log, 1)]
    return found
