"""A replayed member keeps and computes what it would in a group that runs its stack."""

from collections import Counter

import pytest

from causalcast.lab.errors import MeasurementError
from causalcast.lab.metrics import MetricOptionsError, probe
from causalcast.lab.metrics.readings import REPLAYED_READINGS
from causalcast.lab.metrics.replay import REPLAYED_STACKS
from causalcast.lab.model.spec import RunSpec
from causalcast.lab.sweeps.observe import prepare
from causalcast.simulation import NS_PER_MS, Broadcasts, Constant, Exponential, Link, Network, Weibull

WORKLOAD = Broadcasts(20, Exponential(10 * NS_PER_MS))
SLOW_LINK = Network(Weibull(10 * NS_PER_MS), links=(Link("p1", "p0", Constant(60 * NS_PER_MS)),))


def measured(stack, probes, warmup_ns=0):
    prepare(RunSpec(stack, 5, WORKLOAD, SLOW_LINK, warmup_ns=warmup_ns), 1, probes).run()
    return {name: found.counts for each in probes for name, found in each.result().items()}


@pytest.mark.parametrize("stack", [name for name, each in REPLAYED_STACKS.items() if each not in REPLAYED_READINGS])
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


def changed_by(reading):
    """Return the figures of vectors and of their variant, and the names of those that differ, apart from CPU times."""
    plain, variant = (measured("tcb", [probe("replay", {"stack": stack})]) for stack in ("vv-stable", reading))
    return plain, variant, {name for name in plain if plain[name] != variant[name] and not name.endswith("cpu_ns")}


def test_the_whole_matrix_changes_only_the_work():
    plain, variant, changed = changed_by("vv-stable-whole-matrix")
    assert changed <= {"delivery_operations", "released_operations", "stability_operations"}
    assert sum(variant["stability_operations"].values()) == sum(plain["stability_operations"].values()) > 0
    assert min(variant["stability_operations"]) >= 5 * 5 > min(plain["stability_operations"])


def test_the_literal_count_changes_only_the_printed_words():
    plain, variant, changed = changed_by("vv-stable-literal-count")
    assert changed == {"printed_words"}
    assert min(variant["printed_words"]) == 2 * 5 + 5 * 5  # two vectors and the matrix, before anything is stable
    assert max(variant["printed_words"]) > max(plain["printed_words"])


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
