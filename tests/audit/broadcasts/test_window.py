"""Logs that grow: the window comes to the batch audit's verdict in any order of arrival, and stays small."""

import itertools
import random
from collections import Counter
from collections.abc import Iterator
from dataclasses import asdict, replace
from typing import Any

import msgspec
import pytest

from causalcast.audit.broadcasts.live.window import RowWindow
from causalcast.audit.broadcasts.logs.bundles import split
from causalcast.audit.errors import NothingJudged
from causalcast.audit.rules import AuditRules
from tests.audit.churn import Churn, timed
from tests.audit.executions import FAULTS, mutate
from tests.audit.local import judge, run_audit, table
from tests.audit.logs import log
from tests.audit.steady import Coming, Steady, Subscribing, Turning
from tests.effort import examples

Row = dict[str, Any]
SEEDS = examples(gate=14, full=60)
"""Traces of each kind."""


def arriving(rng: random.Random, rows: list[Row]) -> Iterator[list[Row]]:
    """Cut rows into steps anywhere. Some logs lag behind, and in some runs neighbouring rows change places."""
    logs: dict[str, list[Row]] = {}
    for row in sorted(rows, key=lambda row: row["seq"]):
        logs.setdefault(row["process"], []).append(row)
    timeline, jitter = [], rng.choice((0, 0, 0, 2))
    for own in logs.values():
        lag, at = rng.choice((0, 0, rng.randint(0, 12))), 0.0
        for place, row in enumerate(own):
            at = max(at, row.get("at", place * len(rows) / len(own)))
            timeline.append((at + lag + rng.uniform(0, jitter) if place else -1, row))
    ordered = [row for _, row in sorted(timeline, key=lambda item: item[0])]
    inner = range(len(logs), len(ordered))
    cuts = sorted(rng.sample(inner, min(len(inner), rng.randint(3, 12))))
    for first, end in zip([0, *cuts], [*cuts, len(ordered)], strict=True):
        yield [{name: value for name, value in row.items() if name != "at"} for row in ordered[first:end]]


def restarted(window: RowWindow) -> RowWindow:
    again = msgspec.msgpack.decode(msgspec.msgpack.encode(replace(window, logs={}, ahead={})), type=RowWindow)
    again.restore(window.all_rows())
    return again


def steady(rng: random.Random) -> tuple[list[Row], tuple[str, ...], AuditRules]:
    """At most one fault, so that no second one leaves the verdict to the batch audit."""
    execution, crashed = Steady(rng), []
    execution.joiner, execution.joined, execution.leaver = None, True, None
    rows = execution.run(rng.randint(8, 20))
    if rng.random() < 0.6:
        rows = rng.choice(FAULTS)(rng, rows, crashed)
    return rows, tuple(crashed), AuditRules(across_topics=rng.random() < 0.3)


def inverted(rng: random.Random) -> tuple[list[Row], tuple[str, ...], AuditRules]:
    """Two neighbouring deliveries change places, which is wrong unless they are concurrent."""
    execution = Steady(rng)
    execution.joiner, execution.joined, execution.leaver = None, True, None
    execution.tags = execution.stability = False
    rows = execution.run(rng.randint(8, 20))
    pairs = [(one, other) for one, other in itertools.pairwise(rows) if one["process"] == other["process"]]
    for one, other in rng.sample(both := [p for p in pairs if p[0]["event"] == p[1]["event"] == "deliver"], any(both)):
        one["seq"], other["seq"] = other["seq"], one["seq"]
    return rows, (), AuditRules(across_topics=rng.random() < 0.5)


def changing(rng: random.Random) -> tuple[list[Row], tuple[str, ...], AuditRules]:
    """Members come and go, and one delivery may be lost: each rule for loss judges that in its own way."""
    kind = rng.choice((Turning, Subscribing, Coming, None, None))
    rows = kind(rng).run(rng.randint(10, 20)) if kind else timed(rng, across=rng.random() < 0.5, drains=True)
    if rows and rng.random() < 0.5:
        rows = FAULTS[1](rng, rows, [])
    return rows, (), AuditRules(rng.random() < 0.3, rng.choice((None, 0, 2e-9)), rng.random() < 0.3)


def chaotic(rng: random.Random) -> tuple[list[Row], tuple[str, ...], AuditRules]:
    rows = Churn(rng).run(rng.randint(20, 80))
    return *(mutate(rng, rows) if rows and rng.random() < 0.6 else (rows, ())), AuditRules()


@pytest.mark.sampled(1)
@pytest.mark.parametrize("make", [steady, inverted, changing, chaotic])
def test_the_window_passes_only_what_the_batch_audit_passes_wherever_its_steps_fall(make: Any) -> None:
    """In every other case `watch` runs the batch audit, and so has its verdict."""
    seen: Counter[str] = Counter()
    for seed in range(SEEDS):
        rng = random.Random(seed)
        rows, crashed, rules = make(rng)
        if not rows:
            continue
        window, shown = RowWindow(crashed=frozenset(crashed), rules=rules, lag=rng.randint(0, 2)), []
        steps = list(arriving(rng, rows))
        for step in steps:
            shown += window.advance(split(table(step)))
            window = restarted(window) if rng.random() < 0.2 else window
        seen.update(forgot=bool(window.forgotten), shown=bool(shown))
        if window.open_questions or window.excused:
            continue
        assert not shown, seed
        try:
            whole = run_audit([row for step in steps for row in step], crashed=crashed, **asdict(rules))
        except NothingJudged:
            with pytest.raises(NothingJudged):
                window.coverage.refuse_empty("")
            continue
        assert (whole.counts, whole.not_judged) == ({}, window.coverage.not_judged()), seed
        seen.update(passed=1, passed_after_forgetting=bool(window.forgotten))

    print(seen)
    assert seen["forgot"]
    if make in (steady, inverted):
        assert seen["shown"]
        assert seen["passed_after_forgetting"]


@pytest.mark.parametrize("lag", [0, 1, 5])
def test_a_violation_counts_once_although_its_cause_is_dropped_before_its_effect_is_completed(lag: int) -> None:
    later = [f"deliver a:{number}" for number in range(4, 14)]
    a = log("a", *(f"broadcast a:{n}" for n in (1, 2, 3)), "deliver b:1", *(f"broadcast a:{n}" for n in range(4, 14)))
    b = log("b", "deliver a:1", "broadcast b:1", "deliver a:2", "deliver a:3", *later)
    c = log("c", "deliver b:1", "deliver a:1", "deliver a:2", "deliver a:3", *later)
    window = RowWindow(lag=lag)

    for step in (a[:4] + b[:4] + c[:3], c[3:4], *zip(a[4:], b[4:], c[4:], strict=True)):
        window.advance(split(table(step)))

    assert window.forgotten["", "a"] > 3
    assert window.total == {"causal-order": 1}
    assert window.open_questions


def test_rows_that_come_early_wait_for_those_before_them_but_not_for_ever() -> None:
    a, b = log("a", "broadcast a:1", "broadcast a:2"), log("b", "deliver a:1", "deliver a:2")
    window, holed = RowWindow(), RowWindow(lag=1)

    assert window.advance(split(table([*a, b[1]]))) == holed.advance(split(table([*a, b[1]]))) == []
    assert window.open_questions[0] == "b: rows are missing after row 0"
    assert (window := restarted(window)).advance(split(table(b[:1]))) == []
    assert window.open_questions == []
    assert [finding.kind for finding in holed.advance(())] == ["missing-cause"]
    assert holed.batch_reasons


@pytest.mark.sampled(1)
@pytest.mark.parametrize("lost", [None, 20])
def test_a_long_run_is_held_in_a_small_window_also_after_a_loss(lost: int | None) -> None:
    names = [f"p{i}" for i in range(4)]
    seqs = dict.fromkeys(names, 0)
    window, largest, shown = RowWindow(), 0, []
    for number in range(1, 101):
        rows: list[Row] = []
        for origin in names:
            for process in names:
                if (process, origin, number) == ("p0", "p1", lost):
                    continue
                seqs[process] += 1
                event = "broadcast" if process == origin else "deliver"
                rows.append(
                    {"process": process, "seq": seqs[process], "event": event, "origin": origin, "counter": number}
                )
        shown += window.advance(split(table(rows)))
        largest = max(largest, window.rows)

    assert window.rows_read == 100 * 16 - bool(lost)
    assert largest <= (8 + bool(lost)) * 16
    assert [(each.kind, each.cause) for each in shown] == [("missing-cause", "p1:20")] * bool(lost)
    assert bool(window.total) == bool(window.batch_reasons) == bool(lost)


def test_what_no_later_row_explains_is_shown_at_once() -> None:
    rows: list[Row] = []
    for process, events in (
        ("a", ("deliver a:1", "broadcast a:1", "leave a:0")),
        ("b", ("deliver a:1", "deliver a:1")),
    ):
        for seq, text in enumerate(events, start=1):
            event, _, number = text.replace(" a:", " ").partition(" ")
            rows.append({"process": process, "seq": seq, "event": event, "origin": "a", "counter": int(number)})
    window = RowWindow()

    shown = [window.advance(split(table(part))) for part in (rows[3:], rows[:2], rows[2:3])]

    assert [[(f.kind, f.process, f.message) for f in step] for step in shown] == [
        [("duplicate", "b", "a:1")],
        [("not-broadcast", "a", "a:1")],
        [],
    ]
    assert window.total == {"duplicate": 1, "not-broadcast": 1}
    assert {case.kind for case in judge(rows)} == {"duplicate", "not-broadcast"}
