"""What counts as a delivery and as a loss, in the probes and over the events, and what is refused before a run."""

import pytest
from pyspark.sql import functions as sql

from causalcast import lab
from causalcast.audit.pipeline import run_audit
from causalcast.lab import frames, measuring
from causalcast.lab.errors import ExperimentInvalidError
from causalcast.lab.experiment import load
from causalcast.lab.steps import SweepPlan
from causalcast.lab.sweeps import task
from tests.lab.scenes import FIVE, REGIONS, S, measured, runs_of, saved

TOPICS = """
[run]
stack = "STACK"
nodes = 9
deployed = true
until_ns = 20_000_000_000
[run.workload]
workload = "publications"
topics = 4
subscribers = 3
subscribers_only = true
messages = 6
interval = "exponential:100"
begin_ns = 5_000_000_000
[probes]
latency = {}
reach = {}
traffic = {}
cause_wait = {}
order = {}
redundancy = {}
"""
GAPS = """
[run]
stack = "STACK"
nodes = 6
workload = { workload = "broadcasts", messages = 14, interval = "constant:50000" }
faults = [{ fault = "partition", groups = [["@0", "@5"]], at_ns = 30_000_000_000, for_ns = 600_000_000_000 }]
until_ns = 900_000_000_000
[probes]
latency = { since_joining = true }
reach = {}
traffic = {}
"""


@pytest.mark.parametrize("stack", [*FIVE, "tcb", "cbcast"])
def test_only_a_subscribers_message_is_a_delivery(tmp_path, stack):
    found, _ = measured(*runs_of(tmp_path, TOPICS.replace("STACK", stack)))
    wanted = 2 * found["broadcasts"]
    assert found["deliveries"] == found["cause_wait_ns"].count == wanted > 0
    assert found["delivery_bytes"] == found["sent_bytes"].sum / wanted
    assert found["reach_percent"].counts == {100: found["broadcasts"]}
    assert found["out_of_order"] == 0


@pytest.mark.parametrize("stack", ["pc", "cptcast"])
def test_the_end_of_a_gap_starts_no_workload_and_excuses_no_loss(tmp_path, stack):
    found, rows = measured(*runs_of(tmp_path, GAPS.replace("STACK", stack)))
    assert rows.of("leave"), "no member has had a gap"
    assert found["broadcasts"] == 6 * 14
    assert found["deliveries"] == len(rows.of("deliver"))
    assert found["reach_percent"].statistic("mean") == pytest.approx(100 * found["deliveries"] / (6 * 14 * 5))
    assert found["reach_percent"].statistic("mean") < 90


BOTH = f"""
audit = false
[[together]]
stack = ["tcb-dynamic", "cptcast", "vcube-ps", "tcb", "pc"]
region = ["topics", "topics", "topics", "topics", "gaps"]
fault = ["pause", "pause", "pause", "pause", "partition"]
[run]
stack = "$stack"
nodes = 6
workload = "$region"
faults = "$fault"
until_ns = 900_000_000_000
[run.network]
{REGIONS}
[values.region.topics]
workload = "publications"
topics = 3
subscribers = 3
subscribers_only = true
messages = 4
interval = "exponential:500"
begin_ns = 5_000_000_000
[values.region.gaps]
workload = "broadcasts"
messages = 14
interval = "constant:50000"
[values.fault]
pause = [{{ fault = "pause", process = "us", at_ns = 6_000_000_000, for_ns = 300_000_000 }}]
partition = [{{ fault = "partition", groups = [["asia"]], at_ns = 30_000_000_000, for_ns = 600_000_000_000 }}]
[probes]
latency = {{}}
reach = {{}}
redundancy = {{}}
"""


def test_events_have_topics_subscriptions_regions_and_faults_and_agree_with_the_probes(spark, tmp_path):
    file = saved(tmp_path, BOTH)
    plan = SweepPlan(load(file), file, str(tmp_path), traces=True, events=True, all_probes=False)
    assert not plan.carry_out(spark).swept.failures
    events = lab.events(spark, plan.path).cache()
    probed = {run.parameters["stack"]: task.measure(run).measured for run in plan.runs}
    for function, metric in ((frames.latency, "latency_ns"), (frames.reach, "reach_percent")):
        found = {row.stack: (row["count"], pytest.approx(row.mean)) for row in function(events, ["stack"]).collect()}
        assert found == {stack: (each[metric].count, each[metric].statistic("mean")) for stack, each in probed.items()}
    copies = {row.stack: pytest.approx(row.mean) for row in frames.redundancy(events, ["stack"]).collect()}
    assert copies == {stack: each["rmr"] for stack, each in probed.items()}
    deliveries = events.where("event = 'deliver' and region = 'topics'").groupBy("stack")
    rows = deliveries.agg(sql.collect_set("subscribed"), sql.count_if(sql.col("topic").isNull())).collect()
    assert {stack: (sorted(wanted), without) for stack, wanted, without in rows} == {
        stack: ([True] if stack == "vcube-ps" else [False, True], 0) for stack in probed if stack != "pc"
    }
    # The parameters `region` and `fault` keep their names.
    places = dict(events.select("process", "event_region").distinct().collect())
    assert places == {f"p{number}": ("eu", "us", "asia")[number % 3] for number in range(6)}
    faults = events.where("event = 'fault' and stack = 'pc'").select("process", "event_fault", "time_ns", "until_ns")
    assert sorted(faults.collect()) == [(name, "partition", 30 * S, 630 * S) for name in ("p2", "p5")]
    links = frames.link_load(events, ["event_region", "run"])
    metrics = [measuring.DISTRIBUTIONS[0], measuring.LOAD]
    loads = measuring.distributions(events, ["event_region"], metrics, links=links).tables[measuring.LOAD]
    assert [(row["count"], row["min"] > 0) for row in loads] == [(2 * len(probed), True)] * 3
    labelled = tmp_path / "mine" / "traces" / f"{plan.runs[0].key}.parquet"
    assert run_audit([labelled], engine="local").verdict == "pass"
    events.unpersist()


PLAIN = f"""
repetitions = 3
[run]
stack = "tcb-dynamic"
nodes = 6
workload = {{ workload = "broadcasts", messages = 5, interval = "exponential:1000" }}
MORE
[run.network]
{REGIONS}
[probes]
latency = {{}}
"""


def partition(groups, at_s=1):
    return f'faults = [{{ fault = "partition", groups = {groups}, at_ns = {at_s * S}, for_ns = {3 * S} }}]'


@pytest.mark.parametrize(
    ("more", "says"),
    [
        (partition([]), "separates nobody"),
        (partition([[]]), "separates nobody"),
        (partition([["eu", "us", "asia"]]), "separates nobody"),
        (partition([["mars"]]), "'mars', which is no process"),
        (partition([["asia"]], 30), "begins at 30 s, but the workload sends its last message by"),
        (partition([["asia"]], 30) + f"\nuntil_ns = {20 * S}", "after the run ends"),
        ('faults = ["unix.csv"]', "Times count from the start of the run"),
        ('faults = ["empty.csv"]', "has no events"),
        (f"warmup_ns = {30 * S}", "the warm-up lasts until 30 s"),
    ],
)
def test_what_would_pass_as_a_calm_run_is_refused(tmp_path, more, says):
    (tmp_path / "unix.csv").write_text("time_s,process,event\n1767225600,p1,crash\n")
    (tmp_path / "empty.csv").write_text("time_s,process,event\n")
    with pytest.raises(ExperimentInvalidError, match=says):
        runs_of(tmp_path, PLAIN.replace("MORE", more))


def test_a_fault_after_the_last_message_is_allowed_in_a_run_that_is_told_to_go_on(tmp_path):
    assert len(runs_of(tmp_path, PLAIN.replace("MORE", partition([["asia"]], 30) + f"\nuntil_ns = {40 * S}"))) == 3


CRASH = f'{{ fault = "crash", process = "@0", at_ns = {8 * S} }}'
ISOLATED = f'{{ fault = "partition", groups = [["@1"]], at_ns = 0, for_ns = {10 * S} }}'
BURST = """
repetitions = 1
[run]
stack = "STACK"
nodes = 4
workload = { workload = "broadcasts", messages = 5, payload_bytes = 10000, interval = "constant:1" }
MORE
[probes]
latency = {}
"""


@pytest.mark.parametrize("stack", ["tcb-dynamic", "vcube-ps", "locamu"])
@pytest.mark.parametrize(
    "more",
    [
        f"faults = [{CRASH}]\nnetwork = {{ bits_per_second = 100_000 }}",
        f"faults = [{CRASH}]\nnetwork = {{ transmission_ns = {S} }}",
        f'faults = [{CRASH}]\nnetwork = {{ delay = "constant:9000" }}',
        f"faults = [{ISOLATED}, {CRASH}]",
    ],
    ids=["bandwidth", "transmission", "delay", "partition"],
)
def test_a_fault_is_allowed_while_messages_are_under_way(tmp_path, stack, more):
    (run,) = runs_of(tmp_path, BURST.replace("STACK", stack).replace("MORE", more))
    assert max(row.time_ns for row in measured(run)[1].of("deliver")) > 8 * S


def test_a_fault_is_allowed_before_a_probe_takes_its_sample(tmp_path):
    text = BURST.replace("STACK", "pc").replace("MORE", f"faults = [{CRASH}]") + "links = { at_ms = [9000] }"
    assert measured(*runs_of(tmp_path, text))[0]["members"] == 3


@pytest.mark.parametrize(
    "more",
    [
        f"faults = [{ISOLATED}, {CRASH.replace(str(8 * S), str(60 * S))}]",
        f"faults = [{CRASH.replace(str(8 * S), str(1767225600 * S))}]\nnetwork = {{ bits_per_second = 100_000 }}",
    ],
    ids=["after a partition", "at a Unix time"],
)
def test_a_fault_after_the_last_delivery_is_refused(tmp_path, more):
    with pytest.raises(ExperimentInvalidError, match="the fault 'crash' begins at"):
        runs_of(tmp_path, BURST.replace("STACK", "tcb-dynamic").replace("MORE", more))


def test_a_region_that_one_seed_leaves_empty_is_refused(tmp_path):
    text = PLAIN.replace("MORE", partition([["asia"]])).replace("nodes = 6", "nodes = 2")
    with pytest.raises(ExperimentInvalidError, match="'asia', where this run has no process"):
        runs_of(tmp_path, text.replace("{ names", '{ placement = "random", names'), seeds=range(1, 30))


def test_drawn_roles_leave_a_region_alone(tmp_path):
    for run in runs_of(tmp_path, PLAIN.replace("MORE", 'roles = "random"\n' + partition([["asia"]]))):
        waited = {(one, other) for one, other, _, took in measured(run)[1].latencies() if took > 0.5}
        assert waited
        assert all((one in {"p2", "p5"}) != (other in {"p2", "p5"}) for one, other in waited)
