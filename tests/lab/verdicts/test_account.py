"""The account of the cited works: claims, published values in figures, and the page."""

import re
from importlib.resources import files
from pathlib import Path
from typing import Any

import msgspec
import pytest
from matplotlib.figure import Figure

from causalcast.lab.experiment import CellSelection, Check, ExperimentAnswer, Plot, current_names, load, matches
from causalcast.lab.model.references import FORMULA, MEASUREMENT, references
from causalcast.lab.reports import page, plots
from causalcast.lab.sweeps import summary, task
from causalcast.lab.sweeps.grid import cells, runs
from causalcast.lab.sweeps.summary import read
from causalcast.lab.verdicts.claims import CONTRADICTED, HOLDS, OTHER_READING, UNEXPLAINED, claims
from causalcast.lab.verdicts.compare import compare
from causalcast.lab.verdicts.estimate import estimate
from tests.lab.made_results import experiment, results, size
from tests.lab.miniatures import BUNDLED
from tests.lab.tiny import write_tiny

PLOT = Plot("1", "t", "size", "nodes", "mean", series=("stack",), log_y=True)


@pytest.fixture(scope="module")
def compared():
    experiments = {name: load(name) for name in current_names()}
    kept = {name: found for name in experiments if (found := summary.read(BUNDLED, name))}
    return compare(experiments, kept, everything=True)


def test_only_one_measurement_agrees_that_is_off_by_more_than_a_fifth(compared) -> None:
    """The range of our runs may still cover a value that was published from one run.

    The exception is a count of a few among 1,024 members, and both the manual and its claim name it.
    """
    assert {row.kind for row in compared.rows} == {MEASUREMENT, FORMULA}
    assert [
        row.id
        for row in compared.rows
        for check in row.checks
        if (row.kind, row.outcome, check.spread) == (MEASUREMENT, "agree", None)
        and isinstance(check.expected, int | float)
        and abs(check.measured - check.expected) > abs(check.expected) / 5
    ] == ["VCA-25"]


def test_formulas_are_counted_apart_from_measurements() -> None:
    limits = {"TCB-00": "<2", "TCB-07": "<2", "TCB-11": "<1"}
    answers = [ExperimentAnswer(name, (size(tolerance=limit),)) for name, limit in limits.items()]
    found = compare({"made": experiment(*answers)}, {"made": results(a_4=[1.0])}, everything=True)
    assert found.agreement == (
        "We match 1 of 2 published measurements. For 1 of these matches we made only one run. "
        "We match 1 of 1 formulas and worked examples."
    )


def test_the_bundled_results_decide_every_claim_and_every_difference_has_a_reason(compared) -> None:
    listed = files("causalcast.lab").joinpath("data/claims.toml").read_text(encoding="utf-8")
    assert len(claims(compared)) == listed.count("\n[[")
    assert [row.id for row in compared.rows if row.verdict in {"missed", "unanswered"}] == []


def test_a_claim_is_explained_exactly_if_it_does_not_simply_hold(compared) -> None:
    for claim in claims(compared):
        assert bool(claim.reading) == (claim.verdict == OTHER_READING), claim.says
        assert bool(claim.found or claim.inference) == (claim.verdict != HOLDS), claim.says
        assert bool(claim.inference) == ("Our inference: " in claim.explanation), claim.says


def test_a_reading_that_removes_a_difference_is_a_bundled_run(compared) -> None:
    rows = [row for claim in claims(compared) if claim.verdict == OTHER_READING for row in claim.differing]
    assert rows
    for row in rows:
        assert row.cause_checks, row.id
        assert all(check.holds for check in row.cause_checks), row.id


def test_no_claim_simply_holds_on_a_file_that_the_work_does_not_mention(compared) -> None:
    rows = [row for claim in claims(compared) if claim.verdict == HOLDS for row in claim.rows]
    assert {row.base_outcome for row in rows if load(row.experiment).needs} <= {"agree"}


@pytest.mark.parametrize(("work", "nodes"), [("Dias 2020", 10_000), ("Santos 2019", 511), ("Younes 2023", 128)])
def test_a_measurement_that_judges_a_claim_includes_the_works_largest_size(compared, work: str, nodes: int) -> None:
    """The thesis's checker of TCB has no stated size."""
    rows = [row for claim in claims(compared) if claim.work.cited_as == work for row in claim.judged]
    for row in (row for row in rows if row.kind == MEASUREMENT and row.id != "TCB-47"):
        described = load(row.experiment)
        (answer,) = (answer for answer in described.answers if answer.id == row.id)
        for check in answer.checks:
            assert nodes in {cell["nodes"] for cell in cells(described) if matches(cell, check.where)}, row.id


def test_a_cpu_time_decides_no_claim_but_a_ratio_of_two_does(compared) -> None:
    left_out = [(row.id, check.says) for row in compared.rows for check in row.checks if not check.comparable]
    assert left_out == [("TCB-44", "median ms more than classical vectors")]
    assert all(check.comparable for claim in claims(compared) for row in claim.judged for check in row.checks)
    (sooner,) = (claim for claim in claims(compared) if "30 times sooner" in claim.says)
    assert [row.id for row in sooner.differing] == ["TCB-37", "TCB-40"]


AGREES = {"checks": (size(tolerance="<2"),)}
GUESSED = {"checks": (size(tolerance="<1"),), "explained": "A reason."}
TESTED = GUESSED | {"cause_checks": (size(tolerance="<2"),)}
REFUTED = GUESSED | {"cause_checks": (size(tolerance="<1"),)}
MISTAKEN = GUESSED | {"mistake": True}
SMALLER = AGREES | {"not_comparable": "Too small."}


@pytest.mark.parametrize(
    ("one", "other", "verdict"),
    [
        (AGREES, AGREES, HOLDS),
        (AGREES, TESTED, OTHER_READING),
        (TESTED, MISTAKEN, CONTRADICTED),
        (AGREES, GUESSED, UNEXPLAINED),
        (TESTED, REFUTED, UNEXPLAINED),
        (MISTAKEN, GUESSED, UNEXPLAINED),
        (AGREES, SMALLER, "not comparable"),
    ],
)
def test_a_claim_follows_its_values(one: dict, other: dict, verdict: str) -> None:
    answers = [ExperimentAnswer("TCB-11", **one), ExperimentAnswer("TCB-19", **other)]
    compared = compare({"made": experiment(*answers)}, {"made": results(a_4=[1.0])}, everything=True)
    assert [claim.verdict for claim in claims(compared)] == [verdict]


def test_the_page_shows_a_value_with_and_without_its_cause_even_if_it_is_not_comparable() -> None:
    cause = size("b", tolerance="<9", says="without the cause")
    answer = ExperimentAnswer("TCB-07", **GUESSED, not_comparable="Too short.", cause_checks=(cause,))
    described = {"made": experiment(answer)}
    kept = {"made": results(a_4=[17.0], b_4=[5.5])}
    text = re.sub("<.*?>", "", page.to_html(compare(described, kept, everything=False), described, kept))
    assert ": 17, against" in text
    assert "without the cause: 5.5, against" in text


@pytest.mark.parametrize("limit", ["<2", "<1"])
def test_a_run_that_is_not_comparable_counts_neither_way(limit: str) -> None:
    answers = [
        ExperimentAnswer(name, (size(tolerance=limit),), not_comparable="Too short.") for name in ("TCB-11", "TCB-19")
    ]
    compared = compare({"made": experiment(*answers)}, {"made": results(a_4=[1.0])}, everything=False)
    assert [(row.outcome, row.measured, row.account) for row in compared.rows] == [
        ("not comparable", 1.0, "Too short.")
    ] * 2
    assert "0 of 0 published measurements" in compared.agreement
    assert [claim.verdict for claim in claims(compared)] == ["not comparable"]


def test_values_bounds_and_ratios_are_marked_on_their_lines(monkeypatch: pytest.MonkeyPatch) -> None:
    checks = (
        size(nodes=None, fold="max", scale=0.1, expected=3, tolerance="abs 1"),
        size("b", tolerance="<7"),
        size(over=CellSelection(where={"stack": "b"}), relation="percent_less", expected=25, tolerance="abs 1"),
        size(over=CellSelection(where={"stack": "b"}), tolerance="<1"),
    )
    monkeypatch.setitem(references(), "TCB-07", references()["TCB-07"]._replace(expected="3, below 7, 25 % less"))
    marks = plots.marks_of(
        PLOT, experiment(ExperimentAnswer("TCB-07", checks)), results(a_4=[1.0], a_8=[20.0], b_4=[8.0])
    )
    assert [(mark.line, mark.x, mark.y, mark.label) for mark in marks] == [
        ("a", 8, 30, "published"),
        ("b", 4, 7, "published bound"),
        ("a", 4, 6, "published ratio or gap"),
    ]


def test_no_line_is_dropped_in_silence(monkeypatch: pytest.MonkeyPatch) -> None:
    drawn: list[Any] = []
    monkeypatch.setattr(Figure, "savefig", lambda figure, *_, **__: drawn.extend(figure.axes))
    described = msgspec.structs.replace(experiment(), plots=(PLOT,))
    (picture,) = plots.pictures(described, results(a_4=[0.0], a_8=[0.0], b_4=[10.0], b_8=[900.0], c_4=[None]))
    low, high = drawn[0].get_ylim()
    assert low < 0
    assert high > 900
    assert [text.get_text() for text in drawn[0].figure.texts] == ["No value: c."]
    assert picture.text.endswith("No value: c.")


def test_the_page_marks_an_older_model_keeps_numbers_whole_and_text_text() -> None:
    described = experiment(ExperimentAnswer("TCB-07", (size(tolerance="<9"),), "<b>It</b> takes 2-3 ms, or -7.4 %."))
    kept = {"made": msgspec.structs.replace(results(a_4=[106_068.5]), older="Links were slower.")}
    html = page.to_html(compare({"made": described}, kept, everything=False), {"made": described}, kept)
    assert "Made by an older model.</b> Links were slower." in html
    assert "A guess, not tested: &lt;b&gt;It" in html
    assert {"2-3 ms", "-7.4 %", "106,068"} <= set(re.findall('<span class="whole">(.*?)</span>', html))
    assert set(re.findall('href="#(.*?)"', html)) <= set(re.findall(' id="(.*?)"', html))


def test_dear_cells_are_run_with_the_first_seeds_only(tmp_path: Path) -> None:
    path = write_tiny(tmp_path, ("[run]", "[[fewer]]\nwhere = { nodes = 4 }\nrepetitions = 1\n[run]"))
    described = load(path)
    records = map(task.measure, runs(described, path, all_probes=False))
    found = summary.summarize(described, records, [1, 2], name="tiny", command="", version="")
    assert {(cell.parameters["nodes"], len(cell.measured["entries"]["median"])) for cell in found.cells} == {
        (3, 2),
        (4, 1),
    }
    assert not summary.repeat(described, found, found).different


@pytest.mark.parametrize(
    ("links", "timeout_ms", "is_slowest"),
    [
        ("10 to 30 ms", 30, True),
        ("10 to 30 ms", 100, True),
        ("10 to 30 ms", 500, False),
        *(("two sites", timeout_ms, False) for timeout_ms in (10, 30, 100, 500)),
    ],
)
def test_cptcast_is_the_slowest_only_where_the_manual_says(links: str, timeout_ms: int, is_slowest: bool) -> None:
    kept = read(BUNDLED, "cptcast-timeout")
    where = {"links": links, "stack": "cptcast", "timeout_ms": timeout_ms}
    others = ({"stack": "plumtree"}, {"stack": "prc", "timeout_ms": 0})
    ratios = [
        estimate(Check("latency_ns", "mean", where=where, over=CellSelection(where=each)), kept) for each in others
    ]
    assert all(ratio.interval[0] > 1 for ratio in ratios) == is_slowest
