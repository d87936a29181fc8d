"""A search of positions reads few ranges of scores, and misses nothing, also at the edges of the map."""

import random

from causalcast.store.geohash import MAX_LATITUDE, MAX_LONGITUDE, Area, distance, position_of, score_of
from tests.store.world import RUNS


def near(rng, middle, spread, most):
    degrees = middle + rng.uniform(-spread, spread)
    if most == MAX_LONGITUDE and rng.random() < 0.9:
        return (degrees + most) % (2 * most) - most
    return max(-most, min(degrees, most))


def test_the_ranges_of_an_area_hold_each_position_within_it_once():
    within = 0
    for seed in range(10 * RUNS):
        rng = random.Random(seed)
        centre = [
            near(rng, rng.choice((-most, 0, most)), 10 ** rng.uniform(-5, 2), most) for most in (180, MAX_LATITUDE)
        ]
        east, is_box = rng.choice((0, *[10 ** rng.uniform(0, 7.6)] * 20)), rng.random() < 0.5
        area = Area(tuple(centre), east, east * 10 ** rng.uniform(-2, 2) if is_box else east, is_box)
        ranges = list(area.ranges())
        assert len(ranges) <= 12, seed
        for _ in range(20):
            wide, high = area.east / 1e5 * rng.choice((1, 3, 13)), area.north / 1e5
            position = near(rng, centre[0], wide, MAX_LONGITUDE), near(rng, centre[1], high, MAX_LATITUDE)
            score = score_of(*position)
            assert distance(position, position_of(score)) < 0.5, seed
            if area.distance_within(position_of(score)) is not None:
                within += 1
                assert sum(low <= score < high for low, high in ranges) == 1, seed
    assert within > 40 * RUNS
