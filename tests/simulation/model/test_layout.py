"""Members are where the network puts them, and a fault that names a region happens to the members there."""

import random
from collections import Counter

import pytest

from causalcast.protocols import stack
from causalcast.simulation import Churn, Crash, Cut, Flap, Network, Partition, Pause, Regions, Sites, process_names
from causalcast.simulation.model.distributions import Constant
from causalcast.simulation.model.layout import lay_out

PLACEMENTS = ["in-order", "random", "blocks", "subtrees"]
CHURN = Churn(mean_session_ns=10, at_ns=0, for_ns=30)


def network(placement="in-order", weights=()):
    return Network(regions=Regions(("a", "b", "c"), ((1, 1, 1),) * 3, weights, placement=placement))


def layout(nodes, described, *faults, seed=1):
    return lay_out(process_names(nodes), described, faults, stack("pc"), seed)


@pytest.mark.parametrize("placement", PLACEMENTS)
def test_each_region_gets_its_share_to_within_one_member(placement):
    draw = random.Random(placement)
    cases = [((40, 40, 20), 90), ((40, 40, 20), 10), ((33, 33, 34), 6)]
    cases += [(tuple(draw.randrange(1, 99) for _ in "abc"), draw.randrange(1, 300)) for _ in range(100)]
    for seed, (weights, nodes) in enumerate(cases):
        counts = Counter(layout(nodes, network(placement, weights), seed=seed).places.values())
        assert counts.total() == nodes
        assert all(
            abs(counts[name] - nodes * each / sum(weights)) < 1 for name, each in zip("abc", weights, strict=True)
        )


@pytest.mark.parametrize("described", [*map(network, PLACEMENTS), Network(sites=Sites(3, Constant(1)))])
def test_joiners_move_no_member_and_keep_the_shares(described):
    calm = layout(12, described).places
    churning = layout(12, described, CHURN).places
    assert len(churning) > 20
    assert calm.items() <= churning.items()
    counts = Counter(churning.values()).values()
    assert max(counts) - min(counts) <= 1


@pytest.mark.parametrize(
    ("fault", "meant"),
    [
        (Partition((("a", "p1"),), 0, 1), [Partition((("p0", "p3", "p1"),), 0, 1)]),
        (Crash("a", 0), [Crash("p0", 0), Crash("p3", 0)]),
        (Crash("p1", 0, reaches=("a",)), [Crash("p1", 0, reaches=("p0", "p3"))]),
        (Pause("c", 0, 1), [Pause("p2", 0, 1)]),
        (Cut("a", "b", 0, 1), [Cut("p0", "p1", 0, 1), Cut("p3", "p1", 0, 1)]),
        (Flap("a", "p3", 0, 1, 1, 1), [Flap("p0", "p3", 0, 1, 1, 1)]),
    ],
)
def test_a_fault_of_a_region_is_one_of_its_members(fault, meant):
    assert list(layout(4, network(), fault).faults) == meant


def test_a_partition_of_a_region_includes_its_joiners():
    found = layout(6, network(), CHURN, Partition((("a",),), 5, 5))
    (side,) = found.faults[-1].groups
    assert set(side) == {name for name, place in found.places.items() if place == "a"} > {"p0", "p3"}
