"""The simulator predicts what the production hosts do under each kind of fault, or refuses the run."""

from collections import Counter
from statistics import fmean

import pytest

from causalcast.lab.deployed import hosts
from causalcast.lab.errors import ExperimentInvalidError
from causalcast.lab.sweeps import observe, task
from causalcast.protocols.locamu.process import LoCaMuProcess
from causalcast.protocols.overlay.cptcast import CPTCast
from causalcast.protocols.overlay.safelinks import SafeLinks
from causalcast.protocols.stacks import StackProcess
from causalcast.protocols.tcb.ordering import TCBOrdering
from causalcast.runtime import limits
from tests.lab.scenes import FIVE, Rows, S, measured, runs_of

FAULTS = {
    "crash": 'fault = "crash", process = "@1"',
    "pause": 'fault = "pause", process = "@1", for_ns = {0}',
    "partition": 'fault = "partition", groups = [["@4", "@5"]], for_ns = {0}',
    "cut": 'fault = "cut", sender = "@0", receiver = "@1", for_ns = {0}',
    "flap": 'fault = "flap", one = "@0", other = "@1", down_ns = {0}, up_ns = {0}, times = 3',
}
SCENE = """
[run]
stack = "{stack}"
nodes = 6
deployed = true
workload = {{ workload = "broadcasts", messages = 24, interval = "{interval}", begin_ns = 3_000_000_000 }}
network = {{ delay = "constant:20" }}
faults = [{{ {fault}, at_ns = 6_100_000_000 }}]
until_ns = {until_ns}
[probes]
latency = {{}}
reach = {{}}
"""


def scene(stack, kind, seconds):
    mean_ms = max(1000, 50 * seconds)
    interval = f"uniform:{mean_ms // 2}:{mean_ms * 3 // 2}"
    until_ns = (24 * mean_ms // 1000 + 40) * S
    return SCENE.format(stack=stack, fault=FAULTS[kind].format(seconds * S), interval=interval, until_ns=until_ns)


def figures(runs, measuring):
    """The mean latency, that among the members which no fault names, and the reach."""
    found = [measured(run, measuring) for run in runs]
    return (
        fmean(rows.mean_latency() for _, rows in found),
        fmean(rows.mean_latency(lambda one, other, _: {one, other} <= {"p0", "p2", "p3"}) for _, rows in found),
        fmean(metrics["reach_percent"].statistic("mean") for metrics, _ in found),
    )


def disagreement(folder, stack, kind, seconds):
    """Return the figures of both engines if they differ by more than the manual says."""
    runs = runs_of(folder, scene(stack, kind, seconds), seeds=[1, 2, 3], engine="hosts")
    simulated, hosted = figures(runs, task.measure), figures(runs, hosts.measure)
    ratios = [max(pair) / min(pair) for pair in zip(simulated, hosted, strict=True)]
    return None if ratios[0] < 1.5 and ratios[1] < 2.5 and ratios[2] < 1.02 else (simulated, hosted)


@pytest.mark.sampled(12)
@pytest.mark.parametrize("stack", FIVE)
@pytest.mark.parametrize(
    ("kind", "seconds"),
    [("crash", 0), ("pause", 3), ("pause", 20), ("partition", 3), ("partition", 20), ("cut", 8), ("flap", 2)],
)
def test_the_simulator_agrees_with_the_hosts(tmp_path, stack, kind, seconds):
    assert runs_of(tmp_path, scene(stack, kind, seconds))
    assert disagreement(tmp_path, stack, kind, seconds) is None


@pytest.mark.sampled(2)
@pytest.mark.parametrize(
    ("stack", "kind", "seconds"),
    [("tcb-dynamic", "partition", 100), ("tcb-dynamic", "pause", 100), ("pc", "pause", 400), ("vcube-ps", "cut", 100)],
)
def test_the_simulator_refuses_what_it_would_get_wrong(tmp_path, stack, kind, seconds):
    with pytest.raises(ExperimentInvalidError, match=f"cannot model a {kind} of {seconds} s .* --hosts"):
        runs_of(tmp_path, scene(stack, kind, seconds))
    assert runs_of(tmp_path, scene(stack, kind, seconds).replace("deployed = true", ""))
    assert disagreement(tmp_path, stack, kind, seconds)


def test_the_longest_partition_that_is_simulated_evicts_nobody(tmp_path):
    assert runs_of(tmp_path, scene("tcb-dynamic", "partition", 58))
    assert disagreement(tmp_path, "tcb-dynamic", "partition", 58) is None


def test_a_simulator_that_suspects_nobody_is_noticed(tmp_path, monkeypatch):
    monkeypatch.setattr(observe, "PERIOD_NS", 3600 * S)
    assert disagreement(tmp_path, "vcube-ps", "partition", 20)


def test_the_simulator_has_the_timeouts_of_the_hosts():
    assert (observe.PERIOD_NS, observe.SESSION_TIMEOUT_NS) == (limits.SUSPECT_S * S, limits.SILENCE_S * S)


BURSTS = """
[run]
stack = "STACK"
nodes = 6
deployed = true
warmup_ns = 2_900_000_000
until_ns = 14_000_000_000
network = { delay = "constant:20" }
[run.workload]
workload = "broadcasts"
senders = 2
messages = 200
burst = 40
interval = "constant:1000"
payload_bytes = 100
begin_ns = 3_000_000_000
[probes]
traffic = {}
cause_wait = {}
"""
FAST_PATHS = {
    "tcb-dynamic": [(TCBOrdering, "follow"), (TCBOrdering, "receive_span")],
    "pc": [(SafeLinks, "receive_run")],
    "cptcast": [(SafeLinks, "receive_run"), (CPTCast, "receive_acks")],
    "vcube-ps": [],
    "locamu": [(LoCaMuProcess, "continue_run")],
}


def traffic(run, measuring):
    """The metrics of a run, and by link and message the copies that are sent and those that are received."""
    rows = Rows()
    metrics = measuring(run, None, rows).measured
    sent = Counter((row.process, row.peer, row.origin, row.counter) for row in rows.of("send") if row.origin)
    received = Counter((row.peer, row.process, row.origin, row.counter) for row in rows.of("receive") if row.origin)
    return metrics, sent, received


@pytest.mark.parametrize("stack", FIVE)
def test_the_hosts_count_the_copies_and_bytes_of_bursts_on_their_fast_paths(tmp_path, monkeypatch, stack):
    (run,) = runs_of(tmp_path, BURSTS.replace("STACK", stack), engine="hosts")
    simulated, simulated_copies, _ = traffic(run, task.measure)
    used = set()
    for kind, name in FAST_PATHS[stack]:

        def spy(*arguments, name=name, method=getattr(kind, name)):  # noqa: B008 - each spy has its own method
            used.add(name)
            return method(*arguments)

        monkeypatch.setattr(kind, name, spy)
    hosted, sent, received = traffic(run, hosts.measure)
    assert used == {name for _, name in FAST_PATHS[stack]}
    assert sent == received
    assert sent.total() == pytest.approx(simulated_copies.total(), rel=0.15)
    assert hosted["delivery_bytes"] == pytest.approx(simulated["delivery_bytes"], rel=0.15)
    assert hosted["sends"] == pytest.approx(simulated["sends"], rel=0.25)
    assert (hosted["cause_wait_ns"].statistic("count"), hosted["waited_percent"]) == (2 * 200 * 5, 0)


def test_a_burst_waits_for_its_causes_as_its_messages_would_one_by_one(tmp_path, monkeypatch):
    slow_link = 'links = [{ sender = "@0", receiver = "@2", delay = "constant:700" }], delay'
    text = BURSTS.replace("STACK", "tcb-dynamic").replace("constant:1000", "uniform:0:900").replace("delay", slow_link)
    (run,) = runs_of(tmp_path, text, engine="hosts")
    together = hosts.measure(run).measured
    monkeypatch.setattr(StackProcess, "takes_runs", False)
    singly = hosts.measure(run).measured
    assert together["waited_percent"] == singly["waited_percent"] > 0
    assert together["cause_wait_ns"].statistic("mean") == singly["cause_wait_ns"].statistic("mean")
