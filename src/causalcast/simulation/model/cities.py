"""Latencies between cities, computed from their distances.

Light covers 200 km of fibre in a millisecond, and a route is taken to be half as long again as the great circle. Each
message also spends 1 ms in routers and hosts. So London and Frankfurt, 638 km apart, are 5.8 ms from each other.

The suite `benchmark-v1` rests on these constants, so they must not change.

For the eight cities of the benchmark, the 28 computed round trips have a mean of 144 ms, against 152 ms in Azure's
medians of July 2026 (`articles/networking/azure-network-latency.md` in MicrosoftDocs/azure-docs, at commit
0185e938dd5412a714faa433fd46cf67302c249b). 23 are within a fifth of Azure's, and the worst, Frankfurt to Tokyo, is 40 %
shorter.
"""

from collections.abc import Mapping
from math import asin, cos, radians, sin, sqrt
from typing import Final

from causalcast.simulation.model.distributions import NS_PER_MS, InvalidModelError
from causalcast.simulation.model.network import Regions

EARTH_RADIUS_KM: Final = 6_371
FIBRE_KM_PER_MS: Final = 200
DETOUR: Final = 1.5
LOCAL_MS: Final = 1
"""The latency within a city, which every other link has too."""
_STEP_NS: Final = 100_000
"""Latencies are rounded to this, so that the last digits of a platform's sine change no run."""
_MOST_LATITUDE: Final = 90
_MOST_LONGITUDE: Final = 180


def regions_at(cities: Mapping[str, tuple[float, float]]) -> Regions:
    """Return a region for each city, given its latitude and longitude in degrees. Raises `InvalidModelError`."""
    for name, (latitude, longitude) in cities.items():
        if not (abs(latitude) <= _MOST_LATITUDE and abs(longitude) <= _MOST_LONGITUDE):
            raise InvalidModelError(
                f"{name} cannot lie at {latitude:g}, {longitude:g}: write the latitude first, and both in degrees"
            )
    places = cities.values()
    return Regions(tuple(cities), tuple(tuple(_latency_ns(one, other) for other in places) for one in places))


def _latency_ns(one: tuple[float, float], other: tuple[float, float]) -> int:
    milliseconds = LOCAL_MS + DETOUR * _distance_km(one, other) / FIBRE_KM_PER_MS
    return round(milliseconds * NS_PER_MS / _STEP_NS) * _STEP_NS


def _distance_km(one: tuple[float, float], other: tuple[float, float]) -> float:
    """The length of the great circle's arc, by the haversine formula."""
    north = radians(other[0] - one[0])
    east = radians(other[1] - one[1])
    haversine = sin(north / 2) ** 2 + cos(radians(one[0])) * cos(radians(other[0])) * sin(east / 2) ** 2
    return 2 * EARTH_RADIUS_KM * asin(min(sqrt(haversine), 1))
