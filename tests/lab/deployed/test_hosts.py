"""Runs on the production hosts in virtual time."""

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest

from causalcast import lab
from causalcast.lab import frames
from causalcast.lab.deployed import hosts
from causalcast.lab.sweeps import task
from tests.cli.command import assert_one_line
from tests.cli.in_process import invoke
from tests.lab.scenes import FIVE, REGIONS, S, measured, runs_of, saved

SCENE = f"""
[run]
stack = "STACK"
nodes = 6
deployed = true
roles = "random"
faults = [
    {{ fault = "partition", groups = [["asia"]], at_ns = 5_000_000_000, for_ns = 12_000_000_000 }},
    {{ fault = "pause", process = "@1", at_ns = 4_000_000_000, for_ns = 2_000_000_000 }},
    {{ fault = "crash", process = "@3", at_ns = 21_000_000_000 }},
]
until_ns = 50_000_000_000
[run.workload]
workload = "publications"
topics = 3
subscribers = 4
messages = 10
interval = "uniform:1000:3000"
begin_ns = 2_000_000_000
[run.network]
{REGIONS}
[probes]
latency = {{}}
reach = {{}}
"""
DIGEST = """
import hashlib, sys
from pathlib import Path
from causalcast.lab.deployed import hosts
from tests.lab.scenes import measured, runs_of
for text in sys.argv[2:]:
    (run,) = runs_of(Path(sys.argv[1]), text, engine="hosts")
    print(hashlib.sha256(repr(measured(run, hosts.measure)[1]).encode()).hexdigest())
"""


def on_hosts(folder, text, seed=1):
    return measured(*runs_of(folder, text, seeds=[seed], engine="hosts"), hosts.measure)


@pytest.mark.sampled(2)
@pytest.mark.parametrize("stack", FIVE)
def test_a_seed_repeats_a_run_whatever_is_measured(tmp_path, stack):
    text = SCENE.replace("STACK", stack)
    found, rows = on_hosts(tmp_path, text)
    assert found["deliveries"] > 100
    assert on_hosts(tmp_path, text + "traffic = {}\ncause_wait = {}")[1] == rows != on_hosts(tmp_path, text, 2)[1]


def test_a_seed_repeats_a_run_in_another_interpreter(tmp_path):
    line = [sys.executable, "-c", DIGEST, str(tmp_path), *(SCENE.replace("STACK", stack) for stack in FIVE)]
    options = {"cwd": Path(__file__).parents[3], "text": True, "timeout": 300}
    one, other = (subprocess.check_output(line, env=os.environ | {"PYTHONHASHSEED": each}, **options) for each in "12")
    assert one.split() == other.split()
    assert len(set(one.split())) == len(FIVE)


@pytest.mark.sampled(2)
@pytest.mark.parametrize("stack", FIVE)
def test_regions_partitions_pauses_and_crashes_take_effect(tmp_path, stack):
    (run,) = runs_of(tmp_path, SCENE.replace("STACK", stack), engine="hosts")
    layout = run.spec.layout(run.seed)
    _, rows = measured(run, hosts.measure)
    crossing = [
        (at, took)
        for one, other, at, took in rows.latencies()
        if (layout.places[one] == "asia") != (layout.places[other] == "asia")
    ]
    assert min(took for _, took in crossing) >= 0.08
    assert min(at + took for at, took in crossing if at > 5) >= 17
    _, paused, crashed = layout.faults
    assert not [row for row in rows if row.process == paused.process and 4.001 * S < row.time_ns < 6 * S]
    last = [row for row in rows if row.process == crashed.process][-1]
    assert (last.event, last.time_ns) == ("crash", pytest.approx(21 * S, abs=10**5))


EVICTION = """
[run]
stack = "tcb-dynamic"
nodes = 5
deployed = true
workload = { workload = "broadcasts", messages = 12, interval = "constant:10000" }
faults = [{ fault = "partition", groups = [["@4"]], at_ns = 15_000_000_000, for_ns = 80_000_000_000 }]
[probes]
latency = {}
reach = {}
"""


def test_a_sweep_on_hosts_has_events_and_counts_what_an_evicted_member_misses(spark, tmp_path):
    results = lab.run(spark, saved(tmp_path, EVICTION), tmp_path, events=True, hosts=True)
    (reach,) = results.where("metric = 'reach_percent'").collect()
    events = lab.events(spark, tmp_path / "hosts" / "mine")
    assert {row.peer for row in events.where("event = 'evict'").collect()} == {"p4"}
    assert reach.value == pytest.approx(frames.reach(events).first()["mean"])
    assert reach.value < 75
    assert reach.verdict == "lost"
    assert json.loads((tmp_path / "hosts" / "mine.json").read_text())["command"].endswith("--hosts")


LINE = f"""
[run]
stack = "STACK"
nodes = 6
[run.workload]
workload = "broadcasts"
messages = 20
payload_bytes = 100_000
interval = "constant:1"
begin_ns = 3_000_000_000
[run.network]
capacities = [{{ between = ["eu", "asia"], bits_per_second = 10_000_000 }}]
{REGIONS}
[probes]
latency = {{}}
"""


@pytest.mark.sampled(2)
@pytest.mark.parametrize("measuring", [task.measure, hosts.measure])
@pytest.mark.parametrize("uplink", ["", "bits_per_second = 100_000_000\n"])
def test_all_senders_share_a_line(tmp_path, measuring, uplink):
    text = LINE.replace("STACK", "tcb-dynamic").replace("capacities", f"{uplink}capacities")
    found, _ = measured(*runs_of(tmp_path, text), measuring)
    # Two members send 2 MB each to two members behind the line.
    assert found["latency_ns"].max / S == pytest.approx(8 * 8 / 10, rel=0.1)


def test_latency_counts_the_wait_for_room(tmp_path):
    text = LINE.replace("STACK", "pc").replace("messages = 20", "senders = 1\nmessages = 60")
    text = text.replace("bytes = 100_000", "bytes = 1_000_000")
    found, rows = on_hosts(tmp_path, text.replace("capacities", "bits_per_second = 100_000_000\n#"))
    assert found["deliveries"] == 60 * 5
    assert max(row.time_ns for row in rows.of("broadcast")) < 3.1 * S
    assert found["latency_ns"].max > 60 * 8 / 100 * S


@pytest.mark.parametrize(
    ("change", "says"),
    [
        (("[run.network]", "[run.network]\nloss = 0.1"), "run.network.loss"),
        (("[run.network]", "[run.network]\nconditions = [{ loss = 0.5 }]"), "a condition with loss"),
        (("at_ns = 21_000_000_000", "at_ns = 1, recover_after_ns = 0"), "a crash with recover_after_ns"),
        (('"crash"', '"leave"'), "the fault 'leave'"),
        (("reach = {}", "tables = {}"), "the probe tables"),
    ],
)
def test_what_hosts_would_ignore_is_refused_by_name(tmp_path, change, says):
    file = saved(tmp_path, SCENE.replace("STACK", "tcb-dynamic").replace(*change))
    assert_one_line(invoke("lab", "run", file, "--hosts", "--out", str(tmp_path)), 2, f"--hosts cannot have {says}")
