"""Traces whose verdict is known from elsewhere."""

from pathlib import Path

import pytest

from causalcast.audit.broadcasts.findings.outputs import to_json
from tests.audit.foreign_traces import shiviz_reliable_broadcast, synthetic, write_jsonl
from tests.audit.local import judge, run_audit
from tests.outside import PUBLIC_DATA
from tests.trace.public_logs import EXCERPTS

SYNTHETIC = PUBLIC_DATA / "synthetic"

VERDICTS: dict[str, list[tuple[str, str | None, str | None, str | None]]] = {
    "ok": [],
    "m_causal": [("causal-order", "p3", "p2:5", "p7:3")],
    "m_dup": [("duplicate", "p4", "p1:5", None)],
    "m_gap": [("undelivered", "p4", "p1:5", None)],
    "m_latejoin": [],
    "m_nosend": [("absent-log", "p2", "p2:11", None)],
    "m_selfdeliver": [],
}


SMALL_TRACES = {
    "in order": ("0 S 0 1; 1 D 0 1; 1 S 1 1; 0 D 1 1; 2 D 0 1; 2 D 1 1", []),
    "overtaken": ("0 S 0 1; 1 D 0 1; 1 S 1 1; 0 D 1 1; 2 D 1 1; 2 D 0 1", [("causal-order", "p2", "p1:1", "p0:1")]),
    "twice": ("0 S 0 1; 1 D 0 1; 1 D 0 1", [("duplicate", "p1", "p0:1", None)]),
    "gap": ("0 S 0 1; 0 S 0 2; 1 D 0 2", [("undelivered", "p1", "p0:1", None)]),
    "own delivery": ("0 S 0 1; 0 D 0 1; 1 D 0 1", []),
}


@pytest.mark.parametrize("name", SMALL_TRACES)
def test_small_traces_have_their_verdict(name: str, tmp_path: Path) -> None:
    lines, verdict = SMALL_TRACES[name]
    (tmp_path / "trace.txt").write_text(lines.replace("; ", "\n"))

    cases = judge(synthetic(tmp_path / "trace.txt"))

    assert [(c.kind, c.process, c.message, c.cause) for c in cases if c.root] == verdict


@pytest.mark.parametrize("name", VERDICTS)
@pytest.mark.outside
def test_synthetic_traces_have_their_verdict(name: str) -> None:
    rows = synthetic(SYNTHETIC / f"{name}.txt", late=[6] if name == "m_latejoin" else [])

    cases = judge(rows)

    assert [(c.kind, c.process, c.message, c.cause) for c in cases if c.root] == VERDICTS[name]


@pytest.mark.outside
def test_what_follows_from_one_missing_message_is_no_root() -> None:
    cases = judge(synthetic(SYNTHETIC / "m_gap.txt"))

    assert {(c.kind, c.process, c.cause) for c in cases if not c.root} == {("missing-cause", "p4", "p1:5")}


@pytest.mark.outside
def test_a_late_joiner_that_is_not_known_as_one_is_held_to_everything() -> None:
    cases = judge(synthetic(SYNTHETIC / "m_latejoin.txt"))

    assert {c.process for c in cases} == {"p6"}


@pytest.mark.parametrize("name", ["shiviz_reliable-broadcast", "shiviz_simple-reliable-broadcast"])
def test_a_real_run_with_late_self_delivery_and_a_crash_passes(name: str) -> None:
    rows = shiviz_reliable_broadcast(EXCERPTS / f"{name}.log")

    assert rows
    assert judge(rows) == []


def test_an_unexcused_crash_is_undelivered() -> None:
    rows = shiviz_reliable_broadcast(EXCERPTS / "shiviz_reliable-broadcast.log")
    rows = [row if row["event"] != "crash" else row | {"event": "recover"} for row in rows]

    assert {(c.kind, c.process) for c in judge(rows)} == {("undelivered", "node1")}
    assert judge(rows, crashed=["node1"]) == []


@pytest.mark.outside
def test_the_whole_pipeline_agrees_on_a_known_trace(tmp_path: Path) -> None:
    trace = write_jsonl(synthetic(SYNTHETIC / "m_causal.txt"), tmp_path / "trace.jsonl")

    answer = to_json(run_audit([trace]))

    assert answer["verdict"] == "fail"
    assert answer["counts"] == {"causal-order": 1}
    assert (answer["events"], answer["processes"], answer["messages"]) == (4000, 10, 400)
    finding = answer["findings"][0]
    assert (finding["property"], finding["kind"], finding["process"]) == ("P3", "causal-order", "p3")
    assert (finding["message"], finding["cause"]) == ("p2:5", "p7:3")
