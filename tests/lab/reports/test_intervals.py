"""No interval of a share goes beyond 0 or 100 %, and none of an amount below 0, wherever it is shown."""

import csv

import pytest

from causalcast.lab import export
from causalcast.lab.experiment import CellSelection, Check, Experiment, Plot
from causalcast.lab.sweeps.summary import Summary, SummaryCell
from causalcast.lab.verdicts.estimate import estimate, interval, interval_of
from tests.lab.made_results import MACHINE

SHARES = (100, 100, 40)
LOW, HIGH = interval(SHARES)


@pytest.mark.parametrize(
    ("metric", "statistic", "ends"),
    [
        ("reach_percent", "mean", (0, 100)),
        ("reach_percent_at.3000", "mean", (0, 100)),
        ("reliability", "value", (0, 100)),
        ("latency_ns", "percent <=50", (0, 100)),
        ("reach_percent", "count", (0, HIGH)),
        ("latency_ns", "p16", (0, HIGH)),
        ("latency_ns_at.3000", "mean", (0, HIGH)),
        ("delivery_bytes", "value", (0, HIGH)),
        ("sends.PathMessage", "value", (0, HIGH)),
        ("own_wait_ms", "value", (0, HIGH)),
        ("own_gain", "value", (LOW, HIGH)),
        ("rmr", "value", (LOW, HIGH)),
    ],
)
def test_an_interval_ends_where_its_values_must(metric, statistic, ends):
    assert LOW < 0
    assert interval_of(metric, statistic, SHARES) == ends


def test_a_time_with_a_negative_value_is_a_difference():
    assert interval_of("skew_ns", "value", (-1, 30, 50)) == interval((-1, 30, 50))


@pytest.mark.parametrize(
    ("options", "is_cut"),
    [
        ({"scale": 1e-6}, True),
        ({"fold": "sum"}, True),
        ({"over": CellSelection(where={"nodes": 2})}, True),
        ({"over": CellSelection(where={"nodes": 2}), "relation": "difference"}, False),
        ({"over": CellSelection(where={"nodes": 2}), "relation": "percent_more"}, False),
    ],
)
def test_only_a_check_of_a_difference_of_times_reaches_below_zero(options, is_cut):
    times = {2: (1, 1, 1), 4: (2, 2, 90)}
    cells = tuple(SummaryCell({"nodes": nodes}, {"latency_ns": {"mean": each}}) for nodes, each in times.items())
    check = Check("latency_ns", "mean", where={"nodes": 4}, **options)
    low, _ = estimate(check, Summary("made", "", "", MACHINE, (1, 2, 3), 0, cells)).interval
    assert low == 0 if is_cut else low < 0


def test_a_scaled_figure_of_a_time_ends_at_zero_exactly(tmp_path):
    cells = tuple(SummaryCell({"nodes": n}, {"latency_ns": {"mean": (1.1e6, n, 46.3e6)}}) for n in range(1, 30))
    plot = Plot("1", "", "latency_ns", "nodes", "mean", scale=1e-6)
    found = Summary("made", "", "", MACHINE, (1, 2, 3), 0, cells)
    export.export(Experiment("", "", "", plots=(plot,)), None, found, (), (), tmp_path)
    for table in ("figure-1", "summary"):
        assert {float(row["low"]) for row in csv.DictReader((tmp_path / f"{table}.csv").read_text().splitlines())} == {
            0
        }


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
