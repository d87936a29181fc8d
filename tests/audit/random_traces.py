"""A trace of several random histories."""

import random
from typing import Any

from tests.audit.churn import Churn
from tests.audit.executions import mutate

Row = dict[str, Any]


def trace(seed: int) -> tuple[list[Row], tuple[str, ...]]:
    """Return a run, correct or faulty, with times, sizes, sends and receptions, its rows shuffled."""
    rng = random.Random(seed)
    rows = Churn(rng).run(rng.randint(5, 60))
    crashed: tuple[str, ...] = ()
    if rng.random() < 0.6 and rows:
        rows, crashed = mutate(rng, rows)
    if rng.random() < 0.5:
        rows = [row | {"seq": 3 * row["seq"]} for row in rows]
        for row in [row for row in rows if row["event"] == "deliver"]:
            rows.append(row | {"event": "receive", "seq": row["seq"] - 1})
            rows.append(row | {"event": "send", "seq": row["seq"] - 2})
    for row in rows:
        if rng.random() < 0.8:
            row["time_ns"] = row["seq"] * 1_000 + len(row["process"])
        if row["event"] in ("broadcast", "deliver") and rng.random() < 0.5:
            row["payload_bytes"] = 7 if rng.random() < 0.99 else 8
    rng.shuffle(rows)
    return rows, crashed
