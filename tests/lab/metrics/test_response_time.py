"""The response time and the unsent rows of a recorded workload, against a calculation from its table and the trace."""

import random
from collections import Counter, defaultdict
from statistics import fmean

import pytest

from causalcast import lab
from causalcast.lab import frames, measuring, reading
from causalcast.lab.deployed import hosts
from causalcast.lab.errors import MissingRowsError
from causalcast.lab.experiment import load
from causalcast.lab.reports import plots
from causalcast.lab.sweeps import summary, task
from tests.lab.scenes import FIVE, REGIONS, S, measured, runs_of, saved

ENGINES = pytest.mark.parametrize("measuring", [task.measure, hosts.measure], ids=["simulator", "hosts"])
PARTITION = '{ fault = "partition", groups = [["asia"]], at_ns = 6_000_000_000, for_ns = 2_000_000_000 }'
CRASH = '{ fault = "crash", process = "@1", at_ns = 7_100_000_000 }'
PLOT = '[[plots]]\nfigure = "1"\ntitle = "Reach"\nkind = "timeline"\nmetric = "reach_percent"\n'


def scene(stack="tcb-dynamic", fault=PARTITION, options="", run="", network=""):
    return f"""
[run]
stack = "{stack}"
nodes = 3
deployed = true
workload = {{ file = "talk.csv"{options} }}
faults = [{fault}]
until_ns = 25_000_000_000
{run}
[run.network]
{REGIONS}
{network}
[probes]
latency = {{}}
timeline = {{ every_ms = 2000 }}
"""


def write_talk(folder, smallest=10, every_s=0.125):
    """Write 60 rows, half of which answer a recent one. Returns each row's time by its size, which names it."""
    draw = random.Random(1)
    lines = ["id,time,sender,bytes,topic,after"]
    for row in range(60):
        after = draw.randrange(max(row - 4, 0), row) if row % 2 else ""
        lines.append(f"{row},{row * every_s},p{draw.randrange(3)},{smallest + row},{draw.choice('ab')},{after}")
    (folder / "talk.csv").write_text("\n".join(lines))
    return {smallest + row: round(row * every_s * S) for row in range(60)}


def expected(recorded, trace, speed=1):
    """Return the due time and the response time of each delivery, and the due time of each unsent row."""
    due = {size: 5 * S + time_ns // speed for size, time_ns in recorded.items()}
    arrivals = [(due[row.payload_bytes], row.time_ns) for row in trace.of("deliver") if row.process != row.origin]
    sent = {row.payload_bytes for row in trace.of("broadcast")}
    return [(due_ns, at_ns - due_ns) for due_ns, at_ns in arrivals], [due[size] for size in due.keys() - sent]


@ENGINES
@pytest.mark.parametrize("stack", FIVE)
def test_the_response_time_counts_from_the_time_in_the_table(tmp_path, stack, measuring):
    recorded = write_talk(tmp_path)
    text = scene(stack, options=", speed = 2", run='roles = "random"')
    found, trace = measured(*runs_of(tmp_path, text), measuring)
    responses, unsent = expected(recorded, trace, speed=2)
    assert (len(responses), unsent, found["unsent_rows"]) == (120, [], 0)
    assert found["response_time_ns"].counts == Counter(took for _, took in responses)
    assert found["latency_ns"].statistic("mean") == pytest.approx(trace.mean_latency() * S)
    assert found["response_time_ns"].sum > found["latency_ns"].sum
    periods = defaultdict(Counter)
    for due_ns, took in responses:
        periods[f"response_time_ns_at.{due_ns // (2 * S) * 2000}"][took] += 1
    assert {name: each.counts for name, each in found.items() if name.startswith("response_time_ns_at")} == periods


@ENGINES
def test_rows_that_are_never_sent_are_counted_in_their_period_and_named_below_each_figure(tmp_path, measuring):
    recorded = write_talk(tmp_path)
    text = scene(fault=CRASH) + PLOT
    (run,) = runs_of(tmp_path, text)
    found, trace = measured(run, measuring)
    _, unsent = expected(recorded, trace)
    assert found["unsent_rows"] == len(unsent) > 10
    assert found["unsent_percent"] == pytest.approx(100 * len(unsent) / 60)
    periods = Counter(f"unsent_rows_at.{due_ns // (2 * S) * 2000}" for due_ns in unsent)
    assert {name: rows for name, rows in found.items() if name.startswith("unsent_rows_at") and rows} == periods
    experiment = load(saved(tmp_path, text))
    kept = summary.summarize(experiment, [measuring(run)], [1], name="mine", command="", version="")
    notes = plots.legend_of(experiment.plots[0], kept, {"": []}).notes
    assert f"Rows never sent, in the worst run: {100 * len(unsent) / 60:.3g} %." in notes


def test_rows_after_the_end_of_the_run_are_unsent_whatever_the_probes(tmp_path):
    write_talk(tmp_path, every_s=0.9)
    found, _ = measured(*runs_of(tmp_path, scene(fault="").partition("[probes]")[0]))
    assert found["unsent_rows"] == 60 - 23


def test_backpressure_counts_as_response_time_and_what_it_still_holds_as_unsent(tmp_path):
    recorded = write_talk(tmp_path, smallest=2_000_000, every_s=0.001)
    rows = (f"{time_ns / S},p0,{size}" for size, time_ns in recorded.items())
    (tmp_path / "talk.csv").write_text("\n".join(["time,sender,bytes", *rows]))
    text = scene(fault="", network="bits_per_second = 8_000_000")
    found, trace = measured(*runs_of(tmp_path, text), hosts.measure)
    responses, unsent = expected(recorded, trace)
    assert found["unsent_rows"] == len(unsent) > 0
    assert found["response_time_ns"].counts == Counter(took for _, took in responses)
    assert found["response_time_ns"].max > 10 * S


def test_a_warm_up_leaves_out_the_same_deliveries_as_it_does_for_latency(tmp_path):
    write_talk(tmp_path)
    found, _ = measured(*runs_of(tmp_path, scene(run="warmup_ns = 8_000_000_000")))
    assert 0 < found["response_time_ns"].count == found["latency_ns"].count < 120
    assert found["unsent_rows"] == 0
    assert {int(name.partition(".")[2]) for name in found if "_at." in name} == {8000, 10_000, 12_000}


@pytest.mark.parametrize("on_hosts", [pytest.param(False, marks=pytest.mark.thorough), True])
def test_the_events_give_both_figures_with_sparks_own_operators(spark, tmp_path, on_hosts):
    recorded = write_talk(tmp_path)
    text = 'grid = { stack = ["pc", "vcube-ps"] }' + scene("$stack", CRASH, run='roles = "random"') + "reach = {}"
    lab.run(spark, saved(tmp_path, text), tmp_path, events=True, hosts=on_hosts)
    folder = tmp_path / ("hosts/mine" if on_hosts else "mine")
    events = lab.events(spark, folder)
    queries = [function(events, ["stack"]) for function in (frames.response_time, frames.unsent, frames.reach)]
    times, counts, reach = ({row.stack: row for row in query.collect()} for query in queries)
    total = 0
    for run in runs_of(tmp_path, text):
        found, trace = measured(run, hosts.measure if on_hosts else task.measure)
        responses, unsent = expected(recorded, trace)
        stack = run.parameters["stack"]
        assert times[stack]["count"] == len(responses)
        assert times[stack]["mean"] == pytest.approx(fmean(took for _, took in responses))
        assert (counts[stack].rows, counts[stack].unsent_rows) == (60, len(unsent))
        assert reach[stack]["mean"] == pytest.approx(found["reach_percent"].statistic("mean"))
        total += len(unsent)
    page = measuring.measure(reading.read_events(spark, [folder]), None, tmp_path / "page", lambda _: None)
    assert f"{total} of 120 rows were never sent. Reach and all times cover only the others." in page.notes
    assert (tmp_path / "page" / "response_time_ns.csv").exists()
    with pytest.raises(MissingRowsError, match="if the workload is a table or a trace"):
        frames.response_time(events.where("event != 'due'"))
