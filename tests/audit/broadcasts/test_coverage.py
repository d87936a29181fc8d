"""A pass means that everything was judged: in `audit`, in `watch`, and as an assertion."""

from __future__ import annotations

import json
import runpy
from dataclasses import make_dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Any

import pandas as pd
import pytest

from causalcast import __version__
from causalcast.audit import assert_causal
from causalcast.trace import TraceEvent
from tests.audit.local import run_audit
from tests.audit.logs import PAIR, log

if TYPE_CHECKING:
    from tests.audit.conftest import Command

THIRD = log("c", "deliver b:1", "deliver a:1", "deliver a:2")
SENT = {"process": "a", "seq": 4, "event": "send", "origin": "a", "counter": 2, "peer": "tokyo"}


@pytest.mark.parametrize(
    "rows", [log("a", "send a:1") + log("b", "receive a:1"), log("a", "broadcast a:1"), log("a", "join")]
)
def test_no_pass_without_a_broadcast_and_a_delivery(command: Command, rows: list[dict[str, Any]]) -> None:
    status, text = command(rows)

    assert status == 2
    assert "are these the application's events?" in text
    with pytest.raises(AssertionError, match="nothing was judged"):
        assert_causal(rows)


def test_properties_and_files_that_were_not_judged_are_named(command: Command, tmp_path: Path) -> None:
    rows = [PAIR[0] | {"context": []}, *PAIR[1:]]
    (tmp_path / "readme.txt").write_text("of last night")

    status, text = command(rows)
    answer = json.loads(command(rows, "--json")[1])

    assert status == 0
    assert "P5 and P6 were not judged" in text
    assert "readme.txt was not read" in text
    assert (list(answer["not_judged"]), answer["version"]) == (["P5", "P6"], __version__)


def test_the_report_names_them_and_the_version(tmp_path: Path) -> None:
    run_audit(PAIR, out=tmp_path, report=True)

    page = (tmp_path / "report.html").read_text()
    assert "Not judged: P4, P5, P6." in page
    assert __version__ in page


@pytest.mark.parametrize(
    ("more", "options", "expected"),
    [
        ([SENT], [], 1),
        ([SENT], ["--crashed", "tokyo"], 0),
        ([SENT], ["--processes", "a, b"], 0),
        ([SENT], ["--processes", "2"], 0),
        ([SENT], ["--processes", "3"], 1),
        ([SENT, {"process": "a", "seq": 5, "event": "evict", "peer": "tokyo"}], [], 0),
        ([], ["--processes", "a,b", "--processes", "tokyo"], 1),
    ],
)
def test_a_process_without_a_log_is_named(command: Command, more: list[Any], options: list[str], expected: int) -> None:
    status, text = command([*PAIR, *more], *options)

    assert (status, "1 absent-log" in text) == (expected, bool(expected))
    assert "No log: tokyo" in text


@pytest.mark.parametrize("value", ["0", "-1", ","])
def test_processes_that_are_none_are_refused(command: Command, value: str) -> None:
    assert command(PAIR, "--processes", value)[0] == 2


def test_a_process_is_excused_only_while_it_is_named_as_crashed(command: Command) -> None:
    rows = [*PAIR, *log("c", "deliver a:1")]

    assert [command(rows, *options)[0] for options in ([], ["--crashed", "c"], [])] == [1, 0, 1]


def test_a_restart_under_one_name_blames_nobody_else() -> None:
    first, second = ([row | {"time_ns": at} for row in log("p", "broadcast p:1", "broadcast p:2")] for at in (1, 9))
    twice = log("q", *["deliver p:1", "deliver p:2"] * 2)

    assert {(f.kind, f.process) for f in run_audit(first + second + twice).findings} == {("reused-identifier", "p")}
    assert run_audit(first + first + twice).counts == {"duplicate": 2}


def test_only_the_properties_asked_for_count() -> None:
    rows = [*PAIR, *log("c", "deliver b:1")]

    assert run_audit(rows, properties=["P1", "P3"]).roots == {"missing-cause": 1}
    assert assert_causal(rows, properties=["P1"]).not_judged["P3"] == "not asked for"
    with pytest.raises(AssertionError, match="nothing was judged, since only P4 was asked for and no broadcast"):
        assert_causal(rows, properties=["P4"])


@pytest.mark.parametrize(
    "form",
    [
        iter,
        pd.DataFrame,
        lambda rows: [TraceEvent(**row) for row in rows],
        lambda rows: pd.DataFrame(rows).itertuples(),
        lambda rows: [make_dataclass("Row", row)(**row) for row in rows],
    ],
)
@pytest.mark.parametrize("tag", [{}, {"context": [["b", 1]]}])
def test_the_assertion_fails_with_the_first_findings(form: Any, tag: dict[str, Any]) -> None:
    rows = [*PAIR[:2], PAIR[2] | tag, *PAIR[3:]]

    assert ("P4" in assert_causal(form(rows)).not_judged) != bool(tag)
    with pytest.raises(AssertionError, match=r"found 1 causal-order\s+causal-order \(P3\): c delivered b:1"):
        assert_causal(form([*rows, *THIRD]))


def test_the_example_for_pytest_passes() -> None:
    example = runpy.run_path(str(Path(__file__).parents[3] / "examples" / "audit" / "in_pytest.py"))
    example["test_a_question_comes_before_its_answer"]()
