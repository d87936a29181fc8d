"""A simulated broker that knows the truth, and how often the audit of its logs agrees with it.

    python -m benchmarks.queue_runs [RUNS]

A run has one group, whose pods own partitions and are replaced in rebalances. Attempts fail and are retried, lags have
a long tail, clocks differ, and each log is cut at slightly different times. One fault is planted, or none. Nothing here
shares a rule with the audit.
"""

from __future__ import annotations

import random
import sys
from collections import Counter
from dataclasses import dataclass
from typing import Any, Final

import pyarrow as pa

from benchmarks.report import Case, write
from causalcast.audit import AuditResult, run_audit

FAULTS: Final = ("burst", "partition", "stuck", "stopped")
"""Messages vanish for a while; one partition's do; one partition's do for good; the whole group stops."""
MAPPING: Final[dict[str, Any]] = {
    "fields": {name: name for name in ("process", "event", "id", "time", "topic", "partition")},
    "events": {event: event for event in ("published", "received", "acknowledged", "retried")},
    "promise": {"delivery": "at-least-once"},
}
PARTITIONS: Final = 4
_START: Final = 1_700_000_000 // 86_400 * 86_400
_BEFORE: Final = 300
"""Seconds for which the queue runs before the logs begin."""


@dataclass(frozen=True, slots=True)
class PlantedRun:
    """The logs of a run. The `fault` began `since` so many seconds after midnight, on `partition` if on only one."""

    logs: pa.Table
    fault: str | None
    since: float
    partition: int | None
    lost: int


def simulate(seed: int, fault: str | None) -> PlantedRun:
    chance = random.Random(seed)
    seconds = chance.choice([600, 1200, 3600])
    rate = chance.uniform(600, 1500) / seconds
    slow_share = chance.choice([0, 0.01, 0.03])
    failing_share = chance.choice([0, 0.02])
    slowest = chance.uniform(10, seconds / 12)
    pods = chance.randint(1, 3)
    rebalances = sorted(chance.uniform(0, seconds) for _ in range(chance.randrange(3)))
    since = chance.uniform(0.25, 0.6) * seconds
    until = since + 80 / rate if fault in ("burst", "partition") else seconds + _BEFORE
    partition = chance.randrange(PARTITIONS) if fault in ("partition", "stuck") else None
    quirks: dict[str, tuple[float, float, float]] = {}
    rows: list[dict[str, Any]] = []
    lost = []

    def log(process: str, event: str, time: float, message: dict[str, Any]) -> None:
        drawn = (chance.uniform(-0.4, 0.4), chance.uniform(0, 3), seconds - chance.uniform(0, 3))
        skew, opens, closes = quirks.setdefault(process, drawn)
        if opens <= time <= closes:
            rows.append(message | {"process": process, "event": event, "time": round((_START + time + skew) * 1000)})

    now = float(-_BEFORE)
    while (now := now + chance.expovariate(rate)) < seconds:
        message: dict[str, Any] = {"id": f"m{now:.6f}", "topic": "orders", "partition": chance.randrange(PARTITIONS)}
        log("shop", "published", now, message)
        if fault and since <= now < until and partition in (None, message["partition"]):
            lost.append(now)
            continue
        time = now + (chance.uniform(1, slowest) if chance.random() < slow_share else chance.expovariate(10))
        time = max([time, *(moment + 5 for moment in rebalances if moment <= time < moment + 5)])
        while True:
            generation = sum(moment <= time for moment in rebalances)
            pod = f"pod-{generation + (message['partition'] + generation) % pods}"
            log(pod, "received", time, message)
            time += chance.expovariate(20)
            if chance.random() >= failing_share:
                log(pod, "acknowledged", time, message)
                break
            log(pod, "retried", time, message)
            time += 3
    logs = pa.Table.from_pylist(sorted(rows, key=lambda row: row["time"]))
    return PlantedRun(logs, fault, min(lost, default=since), partition, len(lost))


def is_explained(run: PlantedRun, result: AuditResult) -> bool:
    """Return whether the first sentence of a report names the planted partition, or a time within 30 s of the fault."""
    assert result.queue is not None
    sentence = next(iter((*result.queue.incidents, *result.queue.doubts)), "")
    moments = range(round(run.since) - 30, round(run.since) + 31)
    names = [f"{moment // 3600:02d}:{moment // 60 % 60:02d}:{moment % 60:02d}" for moment in moments]
    return f"partition {run.partition}" in sentence or any(name in sentence for name in names)


def main() -> None:
    runs = int(sys.argv[1]) if sys.argv[1:] else 1000
    figures = {"healthy": Counter[str](), "faulty": Counter[str]()}
    for seed in range(runs):
        run = simulate(seed, None if seed % 2 else FAULTS[seed // 2 % len(FAULTS)])
        result = run_audit(run.logs, mapping=MAPPING, engine="local")
        figures["faulty" if run.fault else "healthy"].update({"runs": 1, result.verdict: 1})
        if run.fault:
            figures["faulty"]["explained"] += is_explained(run, result)
        if (result.verdict == "pass") == bool(run.fault):
            print(f"seed {seed}, fault {run.fault}: {result.verdict}", file=sys.stderr)
    columns = ("runs", "pass", "inconclusive", "fail", "explained")
    write("queue_verdicts", [Case(name, {each: counts[each] for each in columns}) for name, counts in figures.items()])


if __name__ == "__main__":
    main()
