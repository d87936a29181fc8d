"""A site rests between passes over its unsettled keys, for a multiple of the time that they took."""

import itertools
from types import SimpleNamespace

import pytest

from causalcast.store.data.memory.disposal import STEP_ELEMENTS
from causalcast.store.server.replication import settling
from tests.store.world import World

ELEMENTS = 8 * STEP_ELEMENTS
STEP_S = 0.001


def rest_after_a_pass(monkeypatch, lines):
    """The number of steps, and of those that have earned a rest."""
    world = World(1)
    node, ticks = world.nodes[0], itertools.count()
    world.never_settling = {0}
    for line in lines:
        node(line)
    world.settle()
    monkeypatch.setattr(settling, "time", SimpleNamespace(monotonic=lambda: next(ticks) * STEP_S))
    passes = settling.Settling(node.replica, node.engine.config, node.engine.databases)
    steps = 1 + sum(iter(passes.step, False))
    assert not node.replica.keyspace.unsettled
    rest = passes.next_pass - (next(ticks) - 1) * STEP_S
    return steps, rest / (settling.SETTLE_REST_FACTOR * STEP_S)


def test_each_step_over_small_keys_earns_a_rest(monkeypatch):
    steps, earned = rest_after_a_pass(monkeypatch, (f"incr k{n}" for n in range(ELEMENTS)))
    assert steps > 1
    assert earned == pytest.approx(steps)


def test_the_steps_amid_a_large_key_earn_none_since_its_timestamps_would_pile_up(monkeypatch):
    steps, earned = rest_after_a_pass(monkeypatch, ["sadd k " + " ".join(map(str, range(ELEMENTS)))])
    assert steps > 1
    assert earned == pytest.approx(1)
