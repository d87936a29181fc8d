"""The simulator predicts what the production hosts do under each kind of fault, or refuses the run."""

from statistics import fmean

import pytest

from causalcast.lab.deployed import hosts
from causalcast.lab.errors import ExperimentInvalidError
from causalcast.lab.sweeps import observe, task
from causalcast.runtime import limits
from tests.lab.scenes import FIVE, S, measured, runs_of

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


@pytest.mark.parametrize("stack", FIVE)
@pytest.mark.parametrize(
    ("kind", "seconds"),
    [("crash", 0), ("pause", 3), ("pause", 20), ("partition", 3), ("partition", 20), ("cut", 8), ("flap", 2)],
)
def test_the_simulator_agrees_with_the_hosts(tmp_path, stack, kind, seconds):
    assert runs_of(tmp_path, scene(stack, kind, seconds))
    assert disagreement(tmp_path, stack, kind, seconds) is None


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
