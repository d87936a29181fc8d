"""The metrics over DataFrames equal the probes, and an experiment's figure from its events equals its bundled one."""

import csv
import json
import re
from pathlib import Path

import pytest
from pyspark.sql import functions as sql

from causalcast import lab
from causalcast.lab import frames, measuring, reading
from causalcast.lab.errors import MissingRowsError, ResultsUnusableError
from causalcast.lab.experiment import load
from causalcast.lab.steps import SweepPlan
from causalcast.lab.sweeps import summary, task
from causalcast.lab.verdicts.estimate import interval
from causalcast.simulation import simulate
from causalcast.spark.session import columns_for
from causalcast.trace import JsonLinesWriter, TraceEvent
from tests.audit.conftest import afar
from tests.cli.command import assert_one_line
from tests.cli.in_process import invoke
from tests.lab.miniatures import BUNDLED
from tests.lab.tiny import write_tiny

__all__ = ["afar"]

SYSTEMS = """
title = "The five systems"
source = "ours"
shows = "That probes and DataFrames agree."

[[together]]
system = [
    "tcb-dynamic", "pc", "cptcast", "vcube-ps", "locamu(routed=true)", "causal-aggregation-off", "causal-aggregation",
]
work = ["broadcasts", "broadcasts", "broadcasts", "topic", "topic", "broadcasts", "broadcasts"]
trouble = ["none", "none", "none", "none", "none", "crash", "none"]

[run]
stack = "$system"
nodes = 8
workload = "$work"
faults = "$trouble"
network = { delay = "uniform:5:80" }
until_ns = 40_000_000_000

[values.work]
broadcasts = { workload = "broadcasts", messages = 4, interval = "exponential:40", begin_ns = 30_000_000_000 }
topic = { workload = "publications", topics = 1, messages = 4, subscribers = 6, subscribers_only = true, preset = true }

[values.trouble]
none = []
crash = [{ fault = "crash", process = "@2", at_ns = 30_050_000_000 }]

[probes]
latency = {}
reach = {}
redundancy = {}
traffic = {}
metadata = {}
cause_wait = {}
"""


FUNCTIONS = {
    "latency_ns": frames.latency,
    "reach_percent": frames.reach,
    "rmr": frames.redundancy,
    "metadata_bytes": frames.metadata,
    "cause_wait_ns": frames.cause_wait,
    "stability_delay_ns": frames.stability_delay,
}


@pytest.fixture(scope="module")
def five(spark, tmp_path_factory):
    """The folder of a sweep with events, and by system what its probes measure in a run without them."""
    folder = tmp_path_factory.mktemp("five [systems]")
    file = str(folder / "five.toml")
    Path(file).write_text(SYSTEMS)
    plan = SweepPlan(load(file), file, str(folder), events=True, all_probes=False)
    assert not plan.carry_out(spark).swept.failures
    return folder / "five", {run.parameters["system"]: task.measure(run).measured for run in plan.runs}


@pytest.fixture
def remote(afar):
    with columns_for(afar):
        yield afar


@pytest.mark.parametrize("metric", FUNCTIONS)
def test_a_distribution_equals_its_probe_on_all_five_systems_through_connect(remote, five, metric):
    folder, probed = five
    rows = {row.system: row for row in FUNCTIONS[metric](lab.events(remote, folder), ["system"]).collect()}
    for system, measured in probed.items():
        probe = measured[metric]
        if metric == "rmr":
            assert rows[system]["mean"] == pytest.approx(probe), system
        elif probe.count:
            expected = {name: probe.statistic(name) for name in frames.STATISTICS}
            assert {name: rows[system][name] for name in frames.STATISTICS} == pytest.approx(expected), system
        else:
            assert system not in rows
    assert any(row["max"] > row["min"] for row in rows.values()), "nothing is shown by values that are all equal"


def test_the_load_of_nodes_and_links_equals_the_traffic(remote, five):
    folder, probed = five
    events = lab.events(remote, folder)
    nodes = frames.node_load(events, ["system"]).collect()
    links = frames.link_load(events, ["system"]).collect()
    for system, measured in probed.items():
        total = (measured["sends"], measured["sent_bytes"].sum)
        for rows, columns in ((nodes, "frames_out bytes_out"), (nodes, "frames_in bytes_in"), (links, "frames bytes")):
            assert tuple(sum(row[name] for row in rows if row.system == system) for name in columns.split()) == total
        busiest = max(row.bytes_out for row in nodes if row.system == system)
        assert busiest / measured["broadcasts"] == pytest.approx(measured["busiest_bytes"])


def test_results_have_a_row_for_each_run_and_metric_and_events_change_none(remote, five):
    folder, probed = five
    rows = lab.results(remote, folder).collect()
    found = {(row.system, row.metric): row for row in rows}
    assert len(rows) == len(found) == sum(map(len, probed.values()))
    for system, measured in probed.items():
        latency = found[system, "latency_ns"]
        assert dict(zip(latency["values"], latency.counts, strict=True)) == measured["latency_ns"].counts
        assert (latency.seed, latency.value) == (1, pytest.approx(measured["latency_ns"].statistic("mean")))
        assert (found[system, "sends"].value, found[system, "ended"].text) == (measured["sends"], measured["ended"])


def test_a_column_that_differs_between_the_rows_of_a_message_is_that_of_the_measured_row(spark, five):
    events = lab.events(spark, five[0]).where("system = 'tcb-dynamic'")
    for metric, kind in (("cause_wait_ns", "deliver"), ("rmr", "broadcast")):
        rows = FUNCTIONS[metric](events, ["event", "process"]).collect()
        assert {row.event for row in rows} == {kind}
        assert len(rows) == 8
        if metric == "cause_wait_ns":
            assert sum(row["sum"] for row in rows) == five[1]["tcb-dynamic"][metric].sum


def test_the_manuals_question_takes_ten_lines(spark, five, capsys):
    page = (Path(__file__).parents[2] / "docs/research/lab.md").read_text(encoding="utf-8")
    program = re.search(r"## Measuring on Spark.*?```py\n(.*?)```", page, re.DOTALL)[1]
    assert len([line for line in program.splitlines() if line]) <= 10
    program = program.replace("build/lab/cptcast-senders", str(five[0])).replace('"stack"', '"system"')
    exec(program.replace("SparkSession.builder.getOrCreate()", "session"), {"session": spark})
    assert "cptcast" in capsys.readouterr().out


@pytest.mark.parametrize(
    "name",
    [
        "tcb-checker",
        *(
            pytest.param(name, marks=pytest.mark.thorough)
            for name in ("pc-broadcast-causal-order", "cptcast-senders", "vcube-ps-one-publisher", "locamu-routing")
        ),
    ],
)
def test_an_experiment_of_each_work_gets_its_bundled_figure_from_its_events(spark, tmp_path, name):
    lab.run(spark, name, tmp_path, quick=True, seeds=[1], events=True)
    events = reading.read_events(spark, [tmp_path / name])
    measured = measuring.measure(events, None, tmp_path / "out", print)
    found = measuring.summary_of(measured, events.sweep)
    kept = {repr(cell.parameters): cell.measured for cell in summary.read(BUNDLED, name).cells}
    pairs = [
        (values[0], kept[repr(cell.parameters)][metric][statistic][0])
        for cell in found.cells
        for metric, statistics in cell.measured.items()
        for statistic, values in statistics.items()
    ]
    assert pairs
    assert [ours for ours, _ in pairs] == pytest.approx([bundled for _, bundled in pairs], rel=1e-5)
    assert measured.figures


@pytest.mark.usefixtures("spark")
def test_from_a_sweep_to_tables_and_figures(tmp_path, request):
    file = write_tiny(
        tmp_path, ('metric = "entries"\nstatistic = "median"', 'metric = "latency_ns"\nstatistic = "mean"')
    )
    running = ("lab", "run", file, "--named-probes", "--out", str(tmp_path))
    assert invoke(*running, "--seeds", "7", "--quick", "--events").returncode == 0  # its events must not count
    assert invoke(*running, "--seeds", "1,2", "--quick", "--events", "--traces").returncode == 0
    request.getfixturevalue("afar")
    done = invoke("measure", str(tmp_path / "tiny"), "--out", str(tmp_path / "out"), "--json")
    report = json.loads(done.stdout)
    assert (report["by"], report["missing"]) == (["stack"], {})
    assert [(row["stack"], row["count"]) for row in report["metrics"]["latency_ns"]] == [("cbcast", 36), ("tcb", 36)]
    (cell, _) = summary.read(tmp_path / "quick", "tiny").cells
    assert cell.parameters["stack"] == "tcb"
    tcb = report["metrics"]["latency_ns"][1]
    assert (tcb["seeds"], tcb["seed_low"], tcb["seed_high"]) == pytest.approx(
        (2, *interval(cell.measured["latency_ns"]["mean"])), rel=1e-3
    )
    with (tmp_path / "out/link_load.csv").open() as table:
        assert len(list(csv.DictReader(table))) == 2 * 2 * 6
    assert (tmp_path / "out/figure-1-30a.svg").exists()
    assert (tmp_path / "out/measure.html").read_text().count("<img") == 8


@pytest.mark.parametrize("warmup", ["", "warmup_ns = 1"])
def test_the_page_has_every_figure_or_says_why_not_and_judges_order(spark, tmp_path, warmup):
    more = """order = {}
        [[plots]]
        figure = "all"
        title = "Distribution"
        kind = "cdf"
        metric = "latency_ns"
        [[plots]]
        figure = "empty"
        title = "Beyond the quick part"
        kind = "cdf"
        metric = "latency_ns"
        where = { nodes = 4 }
    """
    file = write_tiny(tmp_path, ("latency = {}", f"latency = {{}}\n{more}"), ("[run]", f"[run]\n{warmup}"))
    lab.run(spark, file, tmp_path, quick=True, events=True)
    assert invoke("measure", str(tmp_path / "tiny"), "--out", str(tmp_path)).returncode == 0
    page = (tmp_path / "measure.html").read_text()
    assert re.findall(r"<figcaption>Figure (\w+)", page) == ["all", "30a"]
    assert "Figure empty, since" in page
    assert "Causal order held in 2 of 2 runs." in page


def test_the_messages_of_a_frame_share_its_metadata_and_it_stays_one_frame(spark, tmp_path):
    sent = [("b", 90), ("b", 0), ("b", 0), ("b", 40), ("c", 100), ("c", 0)]
    with JsonLinesWriter(tmp_path / "all.jsonl") as writer:
        for seq, (peer, overhead) in enumerate(sent, 1):
            writer.write(TraceEvent("a", seq, "send", "a", seq, None, peer, 10, 5, overhead))
    events = lab.events(spark, tmp_path)
    assert [row["mean"] for row in sorted(frames.metadata(events, ["counter"]).collect())] == [30, 30, 30, 40, 50, 50]
    assert sum(row.frames for row in frames.link_load(events).collect()) == 3


def test_a_metric_whose_rows_are_missing_says_which_option_writes_them(spark, tmp_path):
    with JsonLinesWriter(tmp_path / "all.jsonl") as writer:
        simulate("cbcast", nodes=3, trace=writer)
    with (tmp_path / "all.jsonl").open("a") as file:
        file.write('{"process": "torn')
    events = lab.events(spark, tmp_path)
    for metric in (frames.redundancy, frames.metadata, frames.cause_wait, frames.node_load, frames.link_load):
        with pytest.raises(MissingRowsError, match="--link-trace"):
            metric(events)
    with pytest.raises(MissingRowsError, match="stack with stability"):
        frames.stability_delay(events)
    assert events.where(sql.col("event").isNull()).count() == 1
    assert events.where(sql.size("context") > 0).first().context[0].counter >= 1


def test_members_that_leave_after_the_last_delivery_were_its_audience(spark, tmp_path):
    rows = [
        ("a", 1, "broadcast", 10), ("b", 1, "deliver", 20), ("early", 1, "leave", 15),
        ("a", 2, "leave", 30), ("b", 2, "leave", 30), ("deaf", 1, "leave", 30),
    ]  # fmt: skip
    with JsonLinesWriter(tmp_path / "all.jsonl") as writer:
        for process, seq, event, time_ns in rows:
            writer.write(TraceEvent(process, seq, event, "a", 1, time_ns=time_ns))
    assert frames.reach(lab.events(spark, tmp_path)).first()["mean"] == 50


def test_a_folder_without_events_and_a_later_schema_are_refused(tmp_path):
    assert_one_line(invoke("measure", str(tmp_path)), 2, "has no events", "lab run --events")
    assert_one_line(invoke("lab", "run", "tcb-formulas", "--events", "--out", str(tmp_path)), 2, "needs a [run]")
    (tmp_path / "a.jsonl").write_text('{"process": "a", "seq": 1, "event": "join", "schema": 2}\n')
    with pytest.raises(ResultsUnusableError, match="schema 2"):
        reading.find_events([tmp_path])
