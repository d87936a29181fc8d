"""A replayed member keeps and computes what it would in a group that runs its stack."""

from collections import Counter

import pytest

from causalcast.lab.errors import MeasurementError
from causalcast.lab.metrics import MetricOptionsError, probe
from causalcast.lab.metrics.replay import REPLAYED_STACKS
from causalcast.lab.model.spec import RunSpec
from causalcast.lab.sweeps.observe import prepare
from causalcast.simulation import NS_PER_MS, Broadcasts, Constant, Exponential, Link, Network, Weibull

WORKLOAD = Broadcasts(20, Exponential(10 * NS_PER_MS))
SLOW_LINK = Network(Weibull(10 * NS_PER_MS), links=(Link("p1", "p0", Constant(60 * NS_PER_MS)),))


def measured(stack, probes, warmup_ns=0):
    prepare(RunSpec(stack, 5, WORKLOAD, SLOW_LINK, warmup_ns=warmup_ns), 1, probes).run()
    return {name: found.counts for each in probes for name, found in each.result().items()}


@pytest.mark.parametrize("stack", REPLAYED_STACKS)
def test_its_figures_are_those_of_a_whole_group_without_phantoms(stack, limits):
    limits(PHANTOM_DELAY_NS=3_600_000 * NS_PER_MS)
    watchers = [probe("entries", {}), probe("memory", {"every": 1, "at": [0]}), probe("operations", {"at": [0]})]
    whole = measured(stack, watchers)
    replayed = measured("tcb", [probe("replay", {"stack": stack})])
    assert whole["released_operations"]
    for metric in ("entries", "words", "delivery_operations", "released_operations"):
        assert replayed[metric] == whole[metric], metric
    # In the whole group, phantoms make the last messages stable after an hour.
    assert Counter(replayed["stability_operations"]) <= Counter(whole["stability_operations"])
    assert bool(replayed["stability_operations"]) == bool(whole["stability_operations"])


def test_a_warm_up_makes_the_state_and_is_not_measured(limits):
    limits(PHANTOM_DELAY_NS=3_600_000 * NS_PER_MS)
    whole = measured("tcb", [probe("memory", {"every": 1, "at": [0]})], warmup_ns=100 * NS_PER_MS)
    replayed = measured("tcb", [probe("replay", {})], warmup_ns=100 * NS_PER_MS)
    assert 0 < sum(replayed["words"].values()) < 20
    assert replayed["words"] == whole["words"]


def test_it_refuses_other_stacks():
    with pytest.raises(MetricOptionsError, match="'pc' is none of tcb"):
        probe("replay", {"stack": "pc"})
    with pytest.raises(MeasurementError, match="needs a run of the stack 'tcb'"):
        measured("cbcast", [probe("replay", {})])
