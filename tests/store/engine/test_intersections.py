"""Intersections of sets that are longer than one look at their members."""

import pytest

from tests.store.world import World


@pytest.mark.parametrize("shared", [range(0), range(70), range(230, 301), range(100, 171), range(301)])
def test_a_count_finds_shared_members_wherever_they_lie(shared):
    (node,) = World(1).nodes
    node("sadd small", *(b"%d" % number for number in range(301)))
    node("sadd large", *(b"%d" % number for number in (*shared, *range(1000, 1400))))
    for command in ("sintercard", "zintercard"):
        counts = [node(f"{command} 2 large small limit {limit}") for limit in (0, 1, 65, 500)]
        assert counts == [min(len(shared), limit) for limit in (999, 1, 65, 500)]
