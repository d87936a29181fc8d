"""Small logs, as rows and as lines."""

import json
from typing import Any

Row = dict[str, Any]


def log(process: str, *events: str) -> list[Row]:
    """Write a log as `broadcast a:1` or `leave`, one row each."""
    rows: list[Row] = []
    for seq, text in enumerate(events, start=1):
        event, _, dot = text.partition(" ")
        row: Row = {"process": process, "seq": seq, "event": event}
        if dot:
            origin, _, counter = dot.partition(":")
            row |= {"origin": origin, "counter": int(counter)}
        rows.append(row)
    return rows


def lines(rows: list[Row]) -> list[str]:
    return [json.dumps(row) for row in rows]


PAIR = [
    *log("a", "broadcast a:1", "deliver b:1", "broadcast a:2"),
    *log("b", "deliver a:1", "broadcast b:1", "deliver a:2"),
]
