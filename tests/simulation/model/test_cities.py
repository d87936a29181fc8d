"""Regions at cities, and placements that keep a protocol's neighbours together."""

from collections import Counter
from pathlib import Path

import msgspec
import pytest

from causalcast.model import Roster
from causalcast.simulation import InvalidModelError, Network, Regions, process_names
from causalcast.simulation.model.measured import with_tables


def regions_of(table):
    return msgspec.convert(with_tables({"regions": table}, Path(), ()), Network).regions


def test_latency_follows_the_great_circle_also_across_the_date_line():
    """A quarter of the equator has 10,008 km, and one degree of it 111 km."""
    regions = regions_of({"cities": {"west": [0, 179.5], "east": [0, -179.5], "pole": [90, 0]}, "jitter": 0.1})
    assert (regions.names, regions.scale) == (("west", "east", "pole"), 0.1)
    assert regions.baselines_ns[0] == (1_000_000, 1_800_000, 76_100_000)


def test_an_empty_table_is_no_regions():
    assert regions_of({}) is None


@pytest.mark.parametrize(
    ("table", "said"),
    [
        ({"cities": {"Tokyo": [139.7, 35.7]}}, "Tokyo cannot lie at 139.7, 35.7"),
        ({"cities": {"Tokyo": [float("nan"), 0]}}, "Tokyo cannot lie at nan"),
        ({"cities": ["Tokyo"]}, "its .latitude, longitude."),
        ({"cities": {}}, "one distinct name"),
        ({"cities": {"Tokyo": [35.7, 139.7]}, "file": "pings.csv"}, "leave out `file`"),
    ],
)
def test_a_mistake_in_the_cities_is_named(table, said):
    with pytest.raises(InvalidModelError, match=said):
        regions_of(table)


def placed(placement, count, weights=()):
    regions = Regions(tuple("abcd"), ((1,) * 4,) * 4, weights, placement=placement)
    return "".join(Network(regions=regions).placement(Roster(process_names(count))).values())


def test_blocks_are_consecutive_and_follow_the_weights():
    assert placed("blocks", 8) == "aabbccdd"
    assert placed("blocks", 8, (2, 0, 1, 1)) == "aaaaccdd"


def test_subtrees_leave_few_edges_of_the_tree_between_regions():
    def crossing(places):
        return sum(places[child] != places[(child - 1) // 2] for child in range(1, len(places)))

    assert Counter(placed("subtrees", 64)) == dict.fromkeys("abcd", 16)
    assert crossing(placed("subtrees", 64)) <= 6
    assert crossing(placed("blocks", 64)) > 40
