"""No interval of a share goes beyond 0 or 100 %, wherever it is shown."""

import csv

import pytest

from causalcast.lab import export
from causalcast.lab.experiment import Check, Experiment, Plot
from causalcast.lab.sweeps.summary import Summary, SummaryCell
from causalcast.lab.verdicts.estimate import estimate, interval, interval_of
from tests.lab.made_results import MACHINE

SHARES = (100, 100, 40)


@pytest.mark.parametrize(
    ("metric", "statistic", "is_share"),
    [
        ("reach_percent", "mean", True),
        ("reliability", "value", True),
        ("latency_ns", "percent <=50", True),
        ("reach_percent", "count", False),
        ("latency_ns", "mean", False),
    ],
)
def test_only_the_interval_of_a_share_is_cut(metric, statistic, is_share):
    assert interval_of(metric, statistic, SHARES) == ((0, 100) if is_share else interval(SHARES))


def test_a_percentage_that_exceeds_100_is_no_share():
    assert interval_of("growth_percent", "value", (90, 130)) == interval((90, 130))


def test_figures_tables_and_checks_have_the_same_interval(tmp_path):
    cell = SummaryCell({"crashes": 4}, {"reach_percent": {"mean": SHARES}})
    found = Summary("made", "", "", MACHINE, (1, 2, 3), 0, (cell,))
    plot = Plot("1", "", "reach_percent", "crashes", "mean")
    export.export(Experiment("", "", "", plots=(plot,)), None, found, (), (), tmp_path)
    for table in ("figure-1", "summary"):
        (row,) = csv.DictReader((tmp_path / f"{table}.csv").read_text().splitlines())
        assert (float(row["low"]), float(row["high"])) == (0, 100)
        assert "$80^{+20}_{-80}$" in (tmp_path / f"{table}.tex").read_text()
    assert estimate(Check("reach_percent", "mean"), found).interval == (0, 100)
