"""The comparison figure by figure, and the rules that keep a check from passing or failing for nothing."""

import re

import pytest
from matplotlib.figure import Figure
from msgspec.structs import replace

from causalcast.lab.experiment import CellSelection, ExperimentAnswer, current_names, load
from causalcast.lab.model.references import MEASUREMENT
from causalcast.lab.reports import page, plots
from causalcast.lab.sweeps import summary
from causalcast.lab.verdicts.compare import compare
from causalcast.lab.verdicts.figures import figures
from tests.lab.made_results import experiment, results, size
from tests.lab.miniatures import BUNDLED

OTHER = CellSelection(where={"stack": "b"})


@pytest.fixture(scope="module")
def bundled():
    experiments = {name: load(name) for name in current_names()}
    return experiments, {name: summary.read(BUNDLED, name) for name in experiments}


def judged(answer, **cells):
    return compare({"made": experiment(answer)}, {"made": results(**cells)}, everything=False)


@pytest.mark.parametrize(
    ("check", "words"),
    [
        (size(expected=9, tolerance="abs 1"), "not stated, not stated, yes"),
        (size(over=OTHER, tolerance="<1"), "yes, not stated, not stated"),
        (size(over=OTHER, tolerance=">1"), "no, not stated, not stated"),
        (size(over=OTHER, tolerance="<0.5"), "yes, no, not stated"),
        (size(over=OTHER, relation="percent_less", expected=26, tolerance="abs 2"), "yes, no, not stated"),
        (size(over=OTHER, relation="percent_more", expected=26, tolerance="abs 2"), "no, no, not stated"),
        (size(over=OTHER, expected=1, tolerance="relative 15%"), "not stated, yes, not stated"),
        (size(over=CellSelection(where={"nodes": 8}), tolerance="<1"), "not stated, yes, not stated"),
    ],
)
def test_a_check_answers_the_question_that_it_asks(check, words):
    compared = judged(ExperimentAnswer("VPS-01", (check,)), a_4=[9.0], b_4=[10.0], a_8=[20.0])
    (figure,) = (each for each in figures(compared) if each.rows)
    assert (figure.name, ", ".join(each.word for each in figure.answers)) == ("Figure 5.6", words)


@pytest.mark.parametrize(("without_cause", "is_guess"), [(1.0, False), (9.0, True)])
def test_a_run_that_tests_a_cause_decides_only_whether_the_reason_is_a_guess(without_cause, is_guess):
    answer = ExperimentAnswer("TCB-07", (size(tolerance="<2"),), "It is b.", cause_checks=(size("b", tolerance="<2"),))
    (row,) = judged(answer, a_4=[5.0], b_4=[without_cause]).rows
    assert (row.outcome, row.guess) == ("differ", is_guess)
    assert judged(answer, a_4=[1.0], b_4=[without_cause]).rows[0].outcome == "agree"


@pytest.mark.parametrize(
    ("values", "outcome"), [([1.0, 1.1, 0.9], "agree"), ([-9.0, 9.0, 1.0], "differ"), ([1.0], "differ")]
)
def test_chance_does_not_pass_a_significant_check(values, outcome):
    answer = ExperimentAnswer("TCB-07", (size(tolerance=">0", significant=True),))
    assert judged(answer, a_4=values).rows[0].outcome == outcome


def test_an_experiment_that_extends_another_decides_only_if_it_has_results():
    base = experiment(ExperimentAnswer("TCB-07", (size(tolerance="<2"),)))
    both = {"a": replace(base, extends="b"), "b": base}
    kept = {"a": results(a_4=[1.0]), "b": results(a_4=[5.0])}
    compared = compare(both, kept, everything=False)
    assert [(row.experiment, row.outcome, row.base_outcome) for row in compared.rows] == [("a", "agree", "differ")]
    assert "1 of 1 published measurements. For 1 of these" in compared.agreement
    assert "Without the file of delays that we chose, we match 0." in compared.agreement
    assert compare(both, {"b": kept["b"]}, everything=False).rows[0].experiment == "b"


def test_a_bundled_reason_is_tested_only_by_an_experiment_in_which_the_difference_is_gone(bundled):
    experiments, kept = bundled
    tested = {(each.tested, each.id) for one in experiments.values() for each in one.answers if each.tested}
    assert tested
    for name in {name for name, _ in tested}:
        rows = compare({name: experiments[name]}, kept, everything=False).rows
        assert {each for by, each in tested if by == name} <= {row.id for row in rows if row.outcome == "agree"}


def test_each_bundled_row_is_in_at_most_one_figure_and_each_figure_is_drawn(bundled):
    experiments, kept = bundled
    compared = compare(experiments, kept, everything=True)
    printed = figures(compared)
    placed = [row.id for each in printed for row in each.rows]
    assert len(placed) == len(set(placed))
    of_figures = {row.id for row in compared.rows if row.kind == MEASUREMENT and re.search("Fig|Table", row.where)}
    assert of_figures <= set(placed)
    for figure in printed:
        assert any(figure.is_drawn_by(each, plot) for each in experiments.values() for plot in each.plots), figure.name


def test_a_histogram_has_bars_for_both_networks_and_the_published_heights(bundled, monkeypatch):
    drawn = []
    monkeypatch.setattr(Figure, "savefig", lambda figure, *_, **__: drawn.extend(figure.axes))
    experiments, kept = bundled
    measured = experiments["causal-aggregation-measured"]
    plot = next(each for each in measured.plots if each.figure == "4.3")
    picture = plots.picture_of(plot, measured, kept["causal-aggregation-measured"], kept["causal-aggregation"])
    assert len(drawn[0].patches) == 2 * len(plot.bins)
    assert "stated network" in picture.text
    assert "published, causal-aggregation: 0 → 27" in picture.text


def test_the_page_has_each_row_once_and_cpu_times_apart(bundled, monkeypatch):
    monkeypatch.setattr(plots, "image", lambda *_, **__: b"")
    experiments, kept = bundled
    compared = compare(experiments, kept, everything=True)
    html = page.to_html(compared, experiments, kept)
    assert len(re.findall('<tr id="', html)) == len(compared.rows)
    unfolded = html[: html.index("<details")]
    assert unfolded.count('href="#claim-') == html.count('id="claim-') == 33
    assert "<table" not in unfolded
    assert "<details open" not in html
    section = html[html.index('id="younes2023-figure-29"') : html.index('id="younes2023-figure-30"')]
    assert section.index('id="TCB-12"') < section.index("CPU times") < section.index('id="TCB-14"')
    assert set(re.findall('href="#(.*?)"', html)) <= set(re.findall(' id="(.*?)"', html))
