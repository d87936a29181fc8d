"""The timeline of latency and reach, and the example that draws it."""

import json
import math
import runpy
import sys
from pathlib import Path

import pytest

from causalcast.lab.errors import ExperimentInvalidError
from causalcast.lab.experiment import load
from causalcast.lab.reports import plots, timelines
from causalcast.lab.sweeps import summary, task
from tests.cli.in_process import invoke
from tests.lab.scenes import runs_of, saved

EXAMPLE = Path(__file__).parents[3] / "examples" / "regions"
SCENE = """
[run]
stack = "cbcast"
nodes = 3
workload = { workload = "broadcasts", senders = 1, messages = 8, interval = "constant:1000" }
network = { delay = "constant:10" }
faults = [
    { fault = "partition", groups = [["@0"]], at_ns = 2_500_000_000, for_ns = 3_000_000_000 },
    { fault = "crash", process = "@2", at_ns = 7_500_000_000 },
]
[probes]
timeline = { every_ms = 2000 }
traffic = {}
[[plots]]
figure = "1"
title = "Latency"
kind = "timeline"
metric = "latency_ns"
scale = 1e-9
"""


def test_a_timeline_has_latency_by_the_time_of_sending_and_the_faults(tmp_path):
    experiment = load(saved(tmp_path, SCENE))
    records = map(task.measure, runs_of(tmp_path, SCENE))
    found = summary.summarize(experiment, records, [1], name="mine", command="", version="")
    assert found.cells[0].measured["broadcasts"] == {"value": (8,)}
    (plot,) = experiment.plots
    lines = plots.lines_of(plot, found)
    expected = {0: 0.01, 2: (0.01 + 2.51) / 2, 4: (1.51 + 0.51) / 2, 6: 0.01, 8: 0.01}
    assert {point.x: point.y for point in lines[""]} == pytest.approx(expected)
    legend = plots.legend_of(plot, found, lines)
    assert legend.faults == [("crash", 7.5, 7.5), ("partition", 2.5, 5.5)]
    drawn = plots.image(plot, lines, (), "svg", legend, paper=False).decode()
    assert all(text in drawn for text in ("partition", "crash", "time of sending (s)"))


def test_a_line_is_interrupted_where_nothing_has_arrived():
    points = timelines.centred([(0, 1), (2, 1), (8, 1)], timelines.period_s([0, 2, 8]))
    assert [None if math.isnan(x) else x for x, _ in points] == [1, 3, None, 9]


@pytest.mark.parametrize(
    ("change", "says"),
    [
        (("timeline = { every_ms = 2000 }", "latency = {}"), "needs `timeline"),
        (('"latency_ns"', '"sends"'), "not 'sends'"),
    ],
)
def test_a_timeline_that_cannot_be_drawn_is_refused(tmp_path, change, says):
    with pytest.raises(ExperimentInvalidError, match=says):
        load(saved(tmp_path, SCENE.replace(*change)))


def test_the_examples_messages_are_those_of_its_script(tmp_path, monkeypatch):
    monkeypatch.setattr(sys, "argv", ["", str(tmp_path / "made.csv")])
    runpy.run_path(str(EXAMPLE / "make_messages.py"), run_name="__main__")
    assert (tmp_path / "made.csv").read_text() == (EXAMPLE / "messages.csv").read_text()


@pytest.mark.usefixtures("spark")
@pytest.mark.thorough
def test_the_example_draws_and_exports_the_timeline_of_all_five(tmp_path):
    file = str(EXAMPLE / "chat.toml")
    done = invoke("lab", "run", file, "--hosts", "--quick", "--seeds", "1", "--json", "--out", str(tmp_path))
    assert done.returncode == 0, done
    said = json.loads(done.stdout)
    assert said["figures"][0].endswith("figure-timeline.svg")
    assert said["order"] == ["Causal order held in 15 of 15 runs. They lost, repeated and altered nothing."]
    times = {(row["name"], row["setting"]): row["figures"]["response_time_ns"] for row in said["comparison"]["rows"]}
    flood = [times["PC-broadcast", f"network healthy, speed {speed}"]["ratio"]["value"] for speed in (1, 8)]
    assert flood[1] > 2 * flood[0], "the flood saturates first"
    paper = tmp_path / "paper"
    done = invoke("lab", "export", file, "--quick", "--results", str(tmp_path / "hosts"), "--out", str(paper))
    assert done.returncode == 0, done
    rows = [line.split(",") for line in (paper / "figure-timeline.csv").read_text().splitlines()[1:]]
    calm, partitioned = ([float(row[3]) for row in rows if float(row[1]) == second] for second in (7, 11))
    assert len(calm) == len(partitioned) == 5
    assert max(calm) < 1 < min(partitioned)
    assert (paper / "source" / "messages.csv").exists()
