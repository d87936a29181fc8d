"""Logs that hold only some events: the order of what is there is judged, and only wrong clocks are called not valid."""

import itertools
from pathlib import Path

from hypothesis import given, settings
from hypothesis import strategies as st
from msgspec.structs import replace

from causalcast.trace.importers import ClockedEvent, write_import
from tests.audit.carried import breaches, executions
from tests.audit.local import run_audit
from tests.effort import examples

KEPT = st.lists(st.booleans(), min_size=14, max_size=14)


@settings(max_examples=examples(gate=20, full=100), deadline=None)
@given(executions(), KEPT)
def test_any_part_of_a_true_log_is_in_order(events: list[ClockedEvent], kept: list[bool]) -> None:
    some = list(itertools.compress(events, kept))

    assert not breaches(replace(event, gaps=True) for event in some)
    assert "clock-order" not in breaches(some)


@settings(max_examples=examples(gate=40, full=200), deadline=None)
@given(st.lists(st.tuples(st.sampled_from("pqr"), st.tuples(*[st.integers(1, 4)] * 3)), min_size=2, max_size=3))
def test_the_check_agrees_with_comparing_all_pairs(given: list[tuple[str, tuple[int, ...]]]) -> None:
    events = [(name, dict(zip("pqr", counts, strict=True))) for name, counts in given]
    valid = all(
        all(first[name] <= second[name] for name in "pqr") and first[other] < second[other]
        for (one, first), (other, second) in itertools.permutations(events, 2)
        if first[one] <= second[one]
    )

    assert (not breaches(ClockedEvent(name, "log", 1, clock, gaps=True) for name, clock in events)) == valid


def test_missing_events_name_the_option_and_leave_the_clocks_valid(tmp_path: Path) -> None:
    late, orphan = ClockedEvent("a", "log", 1, {"a": 3, "b": 2}), ClockedEvent("c", "log", 2, None, "child", ("lost",))
    write_import([late, orphan], tmp_path / "some")
    write_import([late, late], tmp_path / "twice")

    strict, lenient = (run_audit([tmp_path / "some"], gaps=gaps) for gaps in (False, True))

    assert (strict.counts, lenient.counts) == ({"absent-log": 1, "clock-gap": 1, "unlogged-send": 1}, {})
    assert all("--gaps" in finding.detail for finding in strict.findings)
    assert not any("not valid" in note or "gap-free" in note for note in (*strict.notes, *lenient.notes))
    assert any("not valid (clock-gap)" in note for note in run_audit([tmp_path / "twice"], gaps=True).notes)
