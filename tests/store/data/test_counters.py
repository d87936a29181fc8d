"""A counter is one row while it can be, and counts as a `Key` would."""

import random

import pytest

from causalcast.store.data.forms import counters
from tests.store.world import World

pytestmark = pytest.mark.usefixtures("two_databases")


def row_at(node):
    row = node.replica.keyspace.shard("Ak").get("Ak")
    return row if type(row) is bytes else None


@pytest.mark.parametrize("deadline", [False, True])
def test_concurrent_additions_stay_in_one_row_which_settles(deadline):
    world = World(3)
    world.nodes[0]("incr k")
    if deadline:
        world.nodes[0]("expire k 100000")
    for _ in range(20):
        world.exchange()
        for node in world.nodes:
            node("incrby k 2")
    world.exchange()
    assert all(counters.is_counter(row_at(node)) and len(counters.heads(row_at(node))) == 3 for node in world.nodes)
    world.settle()
    for node in world.nodes:
        assert (node("get k"), node("ttl k") > 0, counters.is_counter(row_at(node))) == (b"121", deadline, False)
        assert not node.replica.keyspace.unsettled


@pytest.mark.parametrize("size", [10**17, 10**18, 2**62 - 1, 2**62])
def test_sums_near_the_bounds_of_a_row_are_exact(size):
    for seed in range(10):
        rng, world, total = random.Random(seed), World(2), 0
        world.nodes[0]("incrby k 0")
        world.exchange()
        for _ in range(12):
            amount = rng.choice((size, -size, 1))
            if isinstance(rng.choice(world.nodes)(f"incrby k {amount}"), int):
                total += amount
            if rng.random() < 0.3:
                world.exchange()
        world.settle()
        assert [node("get k") for node in world.nodes] == [b"%d" % total] * 2, seed
