"""A simulated broker that knows the truth, and how often the audit of its logs agrees with it.

    python -m benchmarks.queue_runs [RUNS]

A run has one or two groups, whose pods own partitions and are replaced in rebalances. Attempts fail and are retried,
lags have a long tail, clocks differ, and each log is cut at slightly different times. One fault is planted in the first
group, or none. Nothing here shares a rule with the audit.
"""

import math
import random
import re
import sys
from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any, Final

import pyarrow as pa

from benchmarks.report import Case, write
from causalcast.audit import AuditResult, run_audit

FAULTS: Final = ("burst", "partition", "stuck", "stopped", "crash", "dead")
"""Messages vanish for a while; one partition's do; one partition's do for good; the whole group stops; a pod dies, and
its heirs skip what it had fetched; a pod dies, and has no heir."""
GROUPS: Final = ("billing", "mail")
MAPPING: Final[dict[str, Any]] = {
    "fields": {name: name for name in ("process", "event", "id", "time", "topic", "partition", "group")},
    "events": {event: event for event in ("published", "received", "acknowledged", "retried")},
    "promise": {"delivery": "at-least-once"},
}
PARTITIONS: Final = 4
LEAST_LOST: Final = 10
_START: Final = 1_700_000_000 // 86_400 * 86_400
_BEFORE: Final = 300
"""Seconds for which the queue runs before the logs begin."""


@dataclass(frozen=True, slots=True)
class PlantedRun:
    """The logs of a run. The `fault` began `since` seconds after midnight, maybe on a `partition` or `pod`."""

    logs: pa.Table
    fault: str | None
    since: float
    partition: int | None
    pod: str | None
    lost: int


@dataclass(frozen=True, slots=True)
class _SimulatedGroup:
    """A group's pods, the times of its rebalances, and how its messages fare."""

    name: str
    pods: int
    rebalances: list[float]
    slow_share: float
    slowest: float
    failing_share: float

    @classmethod
    def draw(cls, name: str, chance: random.Random, seconds: int) -> _SimulatedGroup:
        rebalances = [chance.uniform(0, seconds) for _ in range(chance.randrange(3))]
        lags = (chance.choice([0, 0.01, 0.03]), chance.uniform(10, seconds / 12))
        return cls(name, chance.randint(1, 3), rebalances, *lags, chance.choice([0, 0.02]))

    def owner(self, partition: int, time: float) -> str:
        generation = sum(moment <= time for moment in self.rebalances)
        return f"{self.name}-{generation + (partition + generation) % self.pods}"

    def attempts(self, chance: random.Random, partition: int, published: float) -> Iterator[tuple[str, str, float]]:
        """Yield the pod, the event and the time of each line about a message."""
        is_slow = chance.random() < self.slow_share
        time = published + (chance.uniform(1, self.slowest) if is_slow else chance.expovariate(10))
        time = max([time, *(moment + 5 for moment in self.rebalances if moment <= time < moment + 5)])
        while True:
            pod = self.owner(partition, time)
            yield pod, "received", time
            time += chance.expovariate(20)
            if chance.random() >= self.failing_share:
                yield pod, "acknowledged", time
                return
            yield pod, "retried", time
            time += 3


def simulate(seed: int, fault: str | None, groups: int = 1) -> PlantedRun:
    """Return a run of some 600 to 1,500 messages, in which a fault costs at least `LEAST_LOST` of them."""
    chance = random.Random(seed)
    seconds = chance.choice([600, 1200, 3600])
    rate = chance.uniform(600, 1500) / seconds
    faulty, *others = (_SimulatedGroup.draw(name, chance, seconds) for name in GROUPS[:groups])
    since = chance.uniform(0.15, 0.75) * seconds
    most_lost = chance.randint(LEAST_LOST, 25) if fault in ("burst", "partition", "crash") else math.inf
    partition = chance.randrange(PARTITIONS) if fault in ("partition", "stuck") else None
    dead = faulty.owner(chance.randrange(PARTITIONS), since) if fault in ("crash", "dead") else None
    quirks: dict[str, tuple[float, float, float]] = {}
    rows: list[dict[str, Any]] = []
    lost: list[float] = []

    def log(process: str, event: str, time: float, message: dict[str, Any]) -> None:
        drawn = (chance.uniform(-0.4, 0.4), chance.uniform(0, 3), seconds - chance.uniform(0, 3))
        skew, opens, closes = quirks.setdefault(process, drawn)
        if opens <= time <= closes:
            rows.append(message | {"process": process, "event": event, "time": round((_START + time + skew) * 1000)})

    now = float(-_BEFORE)
    while (now := now + chance.expovariate(rate)) < seconds:
        number = chance.randrange(PARTITIONS)
        message: dict[str, Any] = {"id": f"m{now:.6f}", "topic": "orders", "partition": number, "group": None}
        log("shop", "published", now, message)
        is_struck = partition in (None, number) and dead in (None, faulty.owner(number, since))
        is_lost = fault is not None and is_struck and now >= since and len(lost) < most_lost
        if is_lost:
            lost.append(now)
        for group in others if is_lost else (faulty, *others):
            for pod, event, time in group.attempts(chance, number, now):
                has_died = pod == dead and time >= since
                is_silent = group is faulty and time >= since and (fault == "stopped" or (fault == "dead" and has_died))
                if not is_silent:
                    log(f"{pod}b" if has_died else pod, event, time, message | {"group": group.name})
    assert fault is None or len(lost) >= LEAST_LOST
    logs = pa.Table.from_pylist(sorted(rows, key=lambda row: row["time"]))
    return PlantedRun(logs, fault, min(lost, default=since), partition, dead, len(lost))


def is_explained(run: PlantedRun, result: AuditResult) -> bool:
    """Return whether a report's first incident has the planted partition or pod, or begins within 30 s of the fault."""
    assert result.queue is not None
    scene = next(iter(result.queue.scenes), None)
    if scene is None or scene.group != GROUPS[0]:
        return False
    moments = range(round(run.since) - 30, round(run.since) + 31)
    times = "|".join(f"{moment // 3600:02d}:{moment // 60 % 60:02d}:{moment % 60:02d}" for moment in moments)
    named = rf"on partition {run.partition}\b|\b{run.pod}\b|(since|from) (\S+ )?({times})"
    return re.search(named, scene.sentence) is not None


def main() -> None:
    runs = int(sys.argv[1]) if sys.argv[1:] else 1000
    figures = {"healthy": Counter[str](), "faulty": Counter[str]()}
    for seed in range(runs):
        run = simulate(seed, None if seed % 2 else FAULTS[seed // 2 % len(FAULTS)], groups=2 if seed % 5 == 0 else 1)
        result = run_audit(run.logs, mapping=MAPPING, engine="local")
        figures["faulty" if run.fault else "healthy"].update({"runs": 1, result.verdict: 1})
        if run.fault:
            figures["faulty"]["explained"] += is_explained(run, result)
        if not (is_explained(run, result) if run.fault else result.verdict == "pass"):
            assert result.queue is not None
            said = (*result.queue.incidents, *result.queue.doubts)[:2]
            print(f"seed {seed}, fault {run.fault} since {run.since:.0f} s: {result.verdict} {said}", file=sys.stderr)
    columns = ("runs", "pass", "inconclusive", "fail", "explained")
    write("queue_verdicts", [Case(name, {each: counts[each] for each in columns}) for name, counts in figures.items()])


if __name__ == "__main__":
    main()
