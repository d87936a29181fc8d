"""Many logs and topics at once come to what each of them comes to alone, odd or not."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any
from unittest import mock

import numpy as np

from causalcast.audit.broadcasts.causality import many_topics as plain
from causalcast.audit.broadcasts.causality.clock import build_clock
from causalcast.audit.broadcasts.checks import replay
from causalcast.audit.broadcasts.checks.replay import replay_logs
from causalcast.audit.broadcasts.checks.violations import ProcessViolations
from causalcast.audit.broadcasts.logs.bundles import bundle
from causalcast.audit.broadcasts.logs.indexing import index_logs
from causalcast.audit.broadcasts.logs.indices import LogBody, LogIndex
from causalcast.audit.broadcasts.measures.sums import Measures
from tests.audit.local import judge, table
from tests.audit.random_traces import Row, trace

if TYPE_CHECKING:
    import pytest


def together(rows: list[Row]) -> list[tuple[LogIndex, LogBody]]:
    """Index all logs by one call."""
    whole = bundle(table(rows))
    groups = np.arange(whole.process.size)
    log = np.repeat(groups, np.diff(whole.starts))
    indices, bodies = index_logs([whole.owner(group) for group in groups.tolist()], whole.parts(groups), log)
    return [(indices.log(place), bodies.log(place)) for place in groups.tolist()]


def one_by_one(rows: list[Row]) -> list[tuple[LogIndex, LogBody]]:
    processes = sorted({row["process"] for row in rows})
    return [together([row for row in rows if row["process"] == process])[0] for process in processes]


def told(result: ProcessViolations, names: Any) -> list[Any]:
    """Return all that a replay says, with names for codes."""
    return [
        (
            *(part.topic, part.kind, part.reason, part.message.tolist(), part.cause.tolist(), part.at.tolist()),
            *(part.cause_at.tolist(), part.root.tolist()),
            None if part.origin is None else [names[code] for code in part.origin.tolist()],
            None if part.counter is None else part.counter.tolist(),
            None if part.because is None else part.because.tolist(),
        )
        for part in result.violations
    ]


def judged(indexed: list[tuple[LogIndex, LogBody]], crashed: tuple[str, ...], **how: Any) -> tuple[Any, ...]:
    clock = build_clock([index for index, _ in indexed], crashed).clock
    found, sums = {}, Measures()
    for bodies in {id(body.source): body.source for _, body in indexed}.values():
        replays = replay_logs(bodies, clock, **how)
        found |= {replay.process: told(replay, replay.names) for replay in replays.found}
        sums.add(replays.sums)
    line = sums.timeline
    spreads = [(s.keys.tolist(), s.numbers.tolist()) for s in (line.latency, line.stability, line.buffered)]
    return (
        found,
        spreads,
        (sums.latency, sums.stability_delay, line.wait),
        line.counts.tolist(),
        sums.entitlements.table().to_pylist(),
    )


def test_logs_are_indexed_and_judged_together_as_one_by_one() -> None:
    faulty = 0
    for seed in range(60):
        rows, crashed = trace(seed)
        if not rows:
            continue
        alone, all_at_once = one_by_one(rows), together(rows)
        expected = judged(alone, crashed)
        assert judged(all_at_once, crashed) == expected, seed
        faulty += bool(expected[0])
    assert faulty > 8


def test_what_is_found_clean_is_clean_when_it_is_looked_at_closely(monkeypatch: pytest.MonkeyPatch) -> None:
    screened, views = 0, mock.Mock(wraps=replay.ProcessView)
    monkeypatch.setattr(replay, "ProcessView", views)
    for seed in range(1_000, 1_060):
        rows, crashed = trace(seed)
        if not rows:
            continue
        indexed = together(rows)
        looked_at: list[object] = []
        closely = judged(indexed, crashed, inspect=looked_at.append)
        views.reset_mock()
        assert judged(indexed, crashed) == closely, seed
        screened += len(looked_at) > views.call_count
    assert screened > 8


def test_clocks_made_side_by_side_are_those_made_one_by_one(limits) -> None:
    small, made = plain.SMALL, 0
    for seed in range(2_000, 2_060):
        rows, crashed = trace(seed)
        if not rows:
            continue
        indices = [index for index, _ in together(rows)]
        limits(plain, SMALL=small)
        quick = build_clock(indices, crashed)
        limits(plain, SMALL=-1)
        slow = build_clock(indices, crashed)
        assert quick.findings == slow.findings, seed
        assert quick.absent == slow.absent
        assert list(quick.clock.topics) == list(slow.clock.topics)
        assert not slow.clock.flat[0].topics
        made += len(quick.clock.flat[0].topics)
        for name, topic in quick.clock.topics.items():
            other = slow.clock.topics[name]
            for field in (f for f in topic.__dataclass_fields__ if f != "predecessors"):
                mine, theirs = getattr(topic, field), getattr(other, field)
                assert np.array_equal(mine, theirs) if isinstance(mine, np.ndarray) else mine == theirs, (seed, field)
    assert made > 20


def test_an_index_keeps_no_subscription_of_a_log_that_is_not_asked_for() -> None:
    rows = [
        {"process": "a", "seq": 1, "event": "broadcast", "origin": "a", "counter": 1},
        {"process": "b", "seq": 1, "event": "subscribe", "topic": "t"},
    ]
    first, second = together(rows)

    assert build_clock([first[0], second[0]]).clock.subscriptions.used
    assert not build_clock([first[0]]).clock.subscriptions.used


def test_a_stable_report_of_what_nobody_broadcast_is_judged_with_a_time_too() -> None:
    rows = [{"process": "a", "seq": 1, "event": "stable", "origin": "b", "counter": 1, "time_ns": 5}]
    rows.append({"process": "b", "seq": 1, "event": "join", "time_ns": 5})

    assert "stable-order" in [case.kind for case in judge(rows)]
