"""The comparison that ends a sweep: its rows, its paired ratios, and the engines side by side."""

import csv
import json
import math
import random
import re

import pytest
from msgspec.structs import replace

from causalcast.lab import export
from causalcast.lab.errors import ExperimentInvalidError
from causalcast.lab.experiment import load
from causalcast.lab.reports import plots
from causalcast.lab.reports.overview_table import ratio_text, readable
from causalcast.lab.sweeps import grid, summary, task
from causalcast.lab.sweeps.summary import SummaryCell
from causalcast.lab.verdicts.estimate import interval
from causalcast.lab.verdicts.ratios import bases_of, paired_ratio
from tests.cli.command import assert_one_line
from tests.cli.in_process import invoke
from tests.lab.scenes import runs_of, saved

SCENE = """
repetitions = 3
grid = { stack = ["tcb", "cbcast", "vcube-ps"], nodes = [4, 8] }
[run]
stack = "$stack"
nodes = "$nodes"
workload = { workload = "broadcasts", messages = 3, interval = "exponential:100", begin_ns = 1_000_000_000 }
network = { delay = "uniform:10:50" }
[probes]
latency = {}
reach = {}
traffic = {}
[[plots]]
figure = "all"
title = "Latency"
kind = "cdf"
metric = "latency_ns"
"""
RATIOS = """
[[plots]]
figure = "ratios"
title = "Latency"
metric = "latency_ns"
statistic = "mean"
x = "nodes"
series = ["stack"]
baseline = { stack = "tcb" }
"""


@pytest.fixture(scope="module")
def records(tmp_path_factory):
    return [task.measure(run) for run in runs_of(tmp_path_factory.mktemp("runs"), SCENE)]


def swept(folder, records, text=SCENE):
    """Return the experiment's file and its summary, which is written into `folder`."""
    file = saved(folder, text)
    found = summary.summarize(load(file), records, [1, 2, 3], name="mine", command="causalcast lab run", version="1")
    summary.write(found, folder)
    return file, found


def shown(file, folder, *options):
    done = invoke("lab", "show", file, "--results", str(folder), *options)
    assert done.returncode == 0, done
    return done


def test_pairing_tells_apart_what_overlapping_intervals_cannot():
    bases, values = [10, 20, 40], [11, 22.2, 43.6]
    assert interval(values)[0] < interval(bases)[1]
    ratio = paired_ratio(values, bases)
    # By hand: the logarithms of 1.1, 1.11 and 1.09 have the mean 0.095283 and the deviation 0.009091, and t is 4.303.
    assert (ratio.value, *ratio.interval) == pytest.approx((1.09997, 1.07540, 1.12510), abs=1e-5)
    assert ratio.is_significant
    assert paired_ratio(bases, values).interval == pytest.approx((1 / ratio.interval[1], 1 / ratio.interval[0]))
    assert not paired_ratio(values[::-1], bases).is_significant


def test_equal_protocols_are_told_apart_in_one_sweep_of_twenty():
    draw = random.Random(1)
    told_apart = 0
    for _ in range(2000):
        scenes = [draw.lognormvariate(0, 1) for _ in range(4)]
        one, other = ([scene * draw.lognormvariate(0, 0.1) for scene in scenes] for _ in range(2))
        told_apart += paired_ratio(one, other).is_significant
    assert 70 < told_apart < 130


@pytest.mark.parametrize(
    ("values", "bases", "text"),
    [
        ([2, None, 8], [1, 5, 4, 9], "2.00 [2.00, 2.00]"),
        ([3], [2], "1.50"),
        ([5, 5], [5, 5], "1.00 [1.00, 1.00] ≈"),
        ([1.003, 1.0031], [1, 1], "1.003 [1.002, 1.004]"),
        ([1, 3], [1, 1], "1.73 [0.0016, 1,861] ≈"),
        ([0, 1], [1, 1], "-"),
        ([None], [1], "-"),
    ],
)
def test_a_ratio_uses_the_seeds_of_both_sides_and_shows_what_they_tell(values, bases, text):
    assert ratio_text(paired_ratio(values, bases)) == text


@pytest.mark.parametrize(
    ("value", "unit", "text"),
    [(31_400_000, "ns", "31.4 ms"), (999_700_000, "ns", "1.00 s"), (1530.0, "B", "1.53 kB"), (99.999, "%", "99.99 %")],
)
def test_units_are_readable_and_no_loss_is_rounded_away(value, unit, text):
    assert readable(value, unit) == text


def test_a_parameter_that_only_accompanies_the_protocol_does_not_divide_the_settings():
    cells = [
        SummaryCell({"stack": stack, "fanout": fanout, "label": f"{stack} of {nodes}", "nodes": nodes}, {})
        for stack, fanout in (("a", 3), ("b", 4))
        for nodes in (4, 8)
    ]
    assert list(bases_of(cells, {"stack": "a"}).values()) == [cells[0], cells[1], cells[0], cells[1]]


def test_show_has_a_row_for_each_protocol_whatever_the_plots_and_the_full_table_on_request(tmp_path, records):
    file, _ = swept(tmp_path, records)
    text = shown(file, tmp_path).stdout
    ratio = r"\d\.\d+ \[\d\.\d+, \d\.\d+\]"
    assert len(re.findall(rf"(?m)^VCube-PS +not judged +100 % +[\d.]+ ms +{ratio}.* \d+ B +{ratio}", text)) == 2
    assert re.search(rf"nodes 8:\nTCB .* baseline .* baseline\nCBCAST .* ms +{ratio} ≈", text), text
    assert "≈ The seeds cannot tell this figure from that of TCB" in text
    assert "p98" not in text
    assert "p98" in shown(file, tmp_path, "--full").stdout
    assert re.search(r"(?m)^CBCAST .* baseline$", shown(file, tmp_path, "--baseline", "cbcast").stdout)
    assert_one_line(invoke("lab", "show", file, "--results", str(tmp_path), "--baseline", "pc"), 2, "'pc'", "cbcast")


def test_a_row_has_its_failed_runs_its_response_time_and_its_unsent_rows(tmp_path, records):
    file, found = swept(tmp_path, records)
    stalled = {"unsent_rows": {"value": (71,)}, "unsent_percent": {"value": (88.75,)}}
    stalled["response_time_ns"] = {"mean": (3.12e9,)}
    verdicts = {1: "pass", 2: "lost", 3: "lost"}
    cells = [replace(cell, measured=cell.measured | stalled, verdicts=verdicts) for cell in found.cells]
    summary.write(replace(found, cells=cells), tmp_path)
    text = shown(file, tmp_path).stdout
    assert re.search(r"CBCAST +lost 2/3 +100 % +71 \(88.75 %\) +3.12 s +1.00 ", text), text
    assert "is of one seed, which cannot tell two protocols apart" in text


def test_an_earlier_summary_that_has_only_quantiles_shows_the_median(tmp_path, records):
    file, found = swept(tmp_path, records)
    cells = [
        replace(cell, measured={"latency_ns": {"p50": cell.measured["latency_ns"]["p50"]}}) for cell in found.cells
    ]
    summary.write(replace(found, cells=cells), tmp_path)
    assert "Latency is the median time" in shown(file, tmp_path).stdout


def test_json_the_plot_and_the_export_have_the_ratio_that_the_runs_give(tmp_path, records):
    file, found = swept(tmp_path, records, SCENE + RATIOS)
    means = {
        (each.parameters["stack"], each.seed): each.measured["latency_ns"].statistic("mean")
        for each in records
        if each.parameters["nodes"] == 8
    }
    expected = math.prod(means["vcube-ps", seed] / means["tcb", seed] for seed in (1, 2, 3)) ** (1 / 3)
    said = json.loads(shown(file, tmp_path, "--json").stdout)
    assert said.items() >= json.loads((tmp_path / "mine.json").read_text()).items()
    ratio = said["comparison"]["rows"][-1]["figures"]["latency_ns"]["ratio"]
    assert ratio["value"] == pytest.approx(expected, rel=1e-5)
    export.export(load(file), None, found, (), (), tmp_path / "paper")
    plotted, exported = (
        list(csv.DictReader((tmp_path / "paper" / name).read_text().splitlines()))
        for name in ("figure-ratios.csv", "ratios.csv")
    )
    exported = [row for row in exported if row["metric"] == "latency_ns"]
    for row, name in ((plotted[-1], "mean"), (exported[-1], "ratio")):
        assert [float(row[each]) for each in (name, "low", "high")] == pytest.approx(
            [ratio["value"], *ratio["interval"]]
        )
    assert "$\\approx$" in (tmp_path / "paper" / "ratios.tex").read_text()


@pytest.mark.parametrize(
    ("text", "says"),
    [
        ('baseline = { stack = "pc" }' + SCENE, "baseline.stack: 'pc' is none of its values"),
        ('baseline = { system = "pc" }' + SCENE, "no parameter is called 'system'"),
        ('baseline = { stack = "tcb", nodes = 4 }' + SCENE, "name one parameter"),
        (SCENE + 'baseline = { stack = "tcb" }', "a line plot of ratios"),
    ],
)
def test_a_baseline_that_cannot_be_is_refused(tmp_path, text, says):
    with pytest.raises(ExperimentInvalidError, match=says):
        load(saved(tmp_path, text))


def test_wide_intervals_leave_a_logarithmic_figure_readable(tmp_path, records):
    file, found = swept(tmp_path, records, SCENE + "log_x = true" + RATIOS + "log_y = true")
    scattered = {"latency_ns": dict.fromkeys(found.cells[-1].measured["latency_ns"], (1e7, 9e8))}
    found = replace(found, cells=(*found.cells[:-1], replace(found.cells[-1], measured=scattered)))
    drawn = []
    for plot in load(file).plots:
        lines = plots.lines_of(plot, found)
        drawn.append(plots.image(plot, lines, (), "svg", plots.legend_of(plot, found, lines), paper=False).decode())
    assert re.search(r"No band, since an interval reaches 0: [^<]*VCube-PS", drawn[0])
    assert ">1</text>" in drawn[1], "the axis of the ratios has its numbers"


def on_hosts(found, factor):
    """Return the first seed of a summary as that of `--hosts`, with more or fewer bytes on CBCAST."""
    cells = []
    for cell in found.cells:
        measured = {name: {each: values[:1] for each, values in kept.items()} for name, kept in cell.measured.items()}
        if cell.parameters["stack"] == "cbcast":
            measured["delivery_bytes"] = {"value": (measured["delivery_bytes"]["value"][0] * factor,)}
        cells.append(replace(cell, measured=measured))
    return replace(found, command="causalcast lab run --hosts", seeds=(1,), cells=cells)


@pytest.mark.parametrize(("factor", "marks"), [(1.49, 0), (1.51, 2), (0.66, 2)])
def test_engines_stand_side_by_side_and_a_difference_of_over_a_half_is_marked(tmp_path, records, factor, marks):
    file, found = swept(tmp_path, records)
    summary.write(on_hosts(found, factor), tmp_path / "hosts")
    for folder in (tmp_path, tmp_path / "hosts"):
        text = shown(file, folder).stdout
        assert re.search(r"metric +simulator +hosts", text)
        assert len(re.findall(r"(?m)^delivery_bytes .* !$", text)) == len(re.findall(r"(?m) !$", text)) == marks
    rows = json.loads(shown(file, tmp_path, "--json").stdout)["engines"]
    assert all(row["means"]["hosts"] == row["means"]["simulator"] for row in rows if row["metric"] == "latency_ns")


@pytest.mark.parametrize(("change", "says"), [({"digest": "other"}, "other settings"), ({"failed": 1}, "have failed")])
def test_results_of_other_settings_or_with_failed_runs_are_not_set_beside(tmp_path, records, change, says):
    file, found = swept(tmp_path, records)
    summary.write(replace(on_hosts(found, 1), **change), tmp_path / "hosts")
    done = shown(file, tmp_path)
    assert "side by side" not in done.stdout
    assert says in done.stderr


def test_a_quick_sweep_is_shown_and_not_taken_for_an_outdated_one(tmp_path, records):
    text = "quick = { grid = { nodes = [4] } }" + SCENE
    file, found = swept(tmp_path, [each for each in records if each.parameters["nodes"] == 4], text)
    digest = grid.experiment_digest(runs_of(tmp_path, text, quick=True))
    summary.write(replace(found, command="causalcast lab run --quick", digest=digest), tmp_path / "quick")
    done = shown(file, tmp_path, "--quick")
    assert "By causalcast lab run --quick" in done.stdout
    assert not done.stderr
