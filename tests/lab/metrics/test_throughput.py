"""The throughput of a tree, as it is measured, against what its lines and its publishers allow."""

import pytest

from causalcast.lab.experiment import load
from causalcast.lab.metrics.tree import DOT_BYTES, PAYLOAD_BYTES, measured_throughput
from causalcast.lab.sweeps import grid, task

NODES = 7


def measured(publishers, rate, rounds=128):
    return measured_throughput("locamu", NODES, "one", publishers, rate, 1, 1, 1, rounds)


def test_a_tree_with_idle_lines_delivers_what_is_offered():
    assert measured(2, 100) == pytest.approx(2 * 100 * (NODES - 1), rel=0.02)


def test_a_saturated_tree_delivers_what_its_busiest_node_can_send():
    """The one publisher is a leaf, and its parent passes each message on twice."""
    messages = 10**6 / 8 / (2 * (PAYLOAD_BYTES + DOT_BYTES))
    assert measured(1, 0) == pytest.approx(messages * (NODES - 1), rel=0.1)


@pytest.mark.parametrize("rounds", [3, -2, 258])
def test_rounds_that_cannot_be_numbered_are_refused(rounds):
    with pytest.raises(ValueError, match=f"rounds: {rounds} must be"):
        measured(1, 100, rounds)


def test_each_seed_of_a_sweep_draws_other_publishers():
    name = "locamu-throughput"
    run = grid.runs(load(name), name)[0]
    small = run._replace(parameters=run.parameters | {"nodes": NODES, "publishers": 3})
    rates = [task.measure(small._replace(seed=seed)).measured["measured_throughput"] for seed in (1, 2, 1)]
    assert rates[0] == rates[2] != rates[1]
