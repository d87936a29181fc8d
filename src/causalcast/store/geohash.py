"""This module turns positions into the scores of Redis's geo commands, and finds the scores near a position.

A score interleaves 26 bits of longitude with 26 of latitude. So a *cell*, which is a prefix of both, is a range of
scores. The Earth is a sphere, with Redis's radius.
"""

from __future__ import annotations

import math
from collections.abc import Iterable, Iterator
from typing import Final, NamedTuple

MAX_LONGITUDE: Final = 180.0
MAX_LATITUDE: Final = 85.05112878
"""The greatest latitude of the square Mercator map."""
EARTH_RADIUS_M: Final = 6372797.560856
_BITS: Final = 26
_PARTS: Final = float(1 << _BITS)
_HALF_EQUATOR_M: Final = 20037726.37
_MARGIN: Final = 1e-9
"""Degrees that outweigh any rounding."""
_LETTERS: Final = b"0123456789bcdefghjkmnpqrstuvwxyz"
_SPREAD: Final = [int(f"{number:b}", 4) for number in range(1 << 9)]
_GATHERED: Final = {spread: number for number, spread in enumerate(_SPREAD)}
_EVEN: Final = _SPREAD[-1]
_NEIGHBOURS: Final = ((0, 0), (0, 1), (0, -1), (1, 0), (-1, 0), (1, 1), (-1, 1), (1, -1), (-1, -1))
"""East and north, in the order of Redis's unsorted replies."""


def _interleaved(column: int, row: int) -> int:
    return (
        (_SPREAD[column >> 18] << 1 | _SPREAD[row >> 18]) << 36
        | (_SPREAD[column >> 9 & 511] << 1 | _SPREAD[row >> 9 & 511]) << 18
        | (_SPREAD[column & 511] << 1 | _SPREAD[row & 511])
    )


def _part(degrees: float, most: float) -> int:
    return math.floor((degrees + most) / (2 * most) * _PARTS)


def _middle(bits: int, most: float) -> float:
    part = _GATHERED[bits >> 36 & _EVEN] << 18 | _GATHERED[bits >> 18 & _EVEN] << 9 | _GATHERED[bits & _EVEN]
    return min(((-most + part / _PARTS * (2 * most)) + (-most + (part + 1) / _PARTS * (2 * most))) / 2, most)


def score_of(longitude: float, latitude: float) -> float:
    """Return the score of a position on the map."""
    return float(_interleaved(_part(longitude, MAX_LONGITUDE), _part(latitude, MAX_LATITUDE)))


def _bits_of(score: float) -> int:
    return int(score) if 0 <= score < 2.0**54 else 0


def position_of(score: float) -> tuple[float, float]:
    """Return the longitude and latitude for any score."""
    bits = _bits_of(score)
    return _middle(bits >> 1, MAX_LONGITUDE), _middle(bits, MAX_LATITUDE)


def text_of(score: float) -> bytes:
    """Return the standard geohash, whose latitudes reach the poles. Its eleventh letter says nothing."""
    longitude, latitude = position_of(score)
    bits = _interleaved(_part(longitude, MAX_LONGITUDE), _part(latitude, 90.0))
    return bytes([_LETTERS[bits >> shift & 31] for shift in range(47, 0, -5)]) + b"0"


def distance(start: tuple[float, float], end: tuple[float, float]) -> float:
    """Return the metres between two positions, by the haversine formula."""
    across = math.sin((math.radians(end[0]) - math.radians(start[0])) / 2)
    first = math.radians(start[1])
    second = math.radians(end[1])
    if not across:
        return EARTH_RADIUS_M * abs(second - first)
    along = math.sin((second - first) / 2)
    square = along * along + math.cos(first) * math.cos(second) * across * across
    return 2.0 * EARTH_RADIUS_M * math.asin(min(math.sqrt(square), 1.0))


class Area(NamedTuple):
    """A circle or a box, with the metres from its centre to its edges."""

    centre: tuple[float, float]
    east: float
    north: float
    is_box: bool

    def distance_within(self, position: tuple[float, float]) -> float | None:
        """Return the metres from the centre to a position, or `None` if that lies outside."""
        metres = distance(self.centre, position)
        if not self.is_box:
            return metres if metres <= self.east else None
        corner = (self.centre[0], position[1])
        inside = distance(self.centre, corner) <= self.north and distance(position, corner) <= self.east
        return metres if inside else None

    def matches(self, entries: Iterable[tuple[float, bytes]], most: int) -> list[tuple[float, bytes, float]]:
        """Return the metres from the centre, the member and the score of the first `most` entries that lie within."""
        wide, high = self._reach()
        return _matches(self, entries, most, self.centre[0], self.centre[1], wide, high)

    def ranges(self) -> Iterator[tuple[int, int]]:
        """Yield disjoint ranges of scores, without their ends, that contain all positions within. They are few."""
        (longitude, latitude) = self.centre
        (wide, high) = self._reach()
        shift = _BITS - self._bits()
        west, column, east = (_part(longitude + side * wide, MAX_LONGITUDE) for side in (-1, 0, 1))
        south, row, north = (_part(latitude + side * high, MAX_LATITUDE) for side in (-1, 0, 1))
        south = max(south, 0)
        north = min(north, 1 << _BITS)
        while shift < _BITS - 1 and any(
            abs((edge >> shift) - (middle >> shift)) > 1
            for edge, middle in ((west, column), (east, column), (south, row), (north, row))
        ):
            shift += 1
        west, column, east, south, row, north = (each >> shift for each in (west, column, east, south, row, north))
        count = 1 << _BITS - shift
        covering = [(x, y) for x in range(west, east + 1) for y in range(south, north + 1)]
        near = [cell for x, y in _NEIGHBOURS if (cell := (column + x, row + y)) in covering]
        cells = [(x % count, y) for x, y in (*near, *covering)]
        cells += [(count, y) for x, y in cells if x == 0]  # the longitude 180 has a column of its own
        for x, y in dict.fromkeys(cells):
            yield (low := _interleaved(x, y) << 2 * shift), low + (1 << 2 * shift)

    def _reach(self) -> tuple[float, float]:
        """Return the degrees of longitude and of latitude from the centre that nothing within exceeds."""
        latitude = abs(math.radians(self.centre[1]))
        high = min(self.north / EARTH_RADIUS_M, math.pi)
        # A box is widest in degrees nearest to the pole, and there its width is measured along a chord.
        factor = 2 if self.is_box else 1
        circle = math.cos(min(latitude + high, math.radians(MAX_LATITUDE)) if self.is_box else latitude)
        sine = math.sin(min(self.east / EARTH_RADIUS_M / factor, math.pi / 2)) / circle
        wide = factor * math.asin(sine) if sine < 1 else math.pi
        return math.degrees(wide) + _MARGIN, math.degrees(high) + _MARGIN

    def _bits(self) -> int:
        """Return the bits of each coordinate in the cells with which Redis begins."""
        radius = math.hypot(self.east, self.north) if self.is_box else self.east
        bits = -1
        while radius < _HALF_EQUATOR_M and bits < _BITS + 2:
            radius = 2 * radius
            bits = bits + 1
        return max(min(bits - (abs(self.centre[1]) > 66) - (abs(self.centre[1]) > 80), _BITS), 1)


def _matches(
    area: Area,
    entries: Iterable[tuple[float, bytes]],
    most: int,
    longitude: float,
    latitude: float,
    wide: float,
    high: float,
) -> list[tuple[float, bytes, float]]:
    """Do `Area.matches`. Most entries of a range lie over `wide` or `high` degrees away, and need no distance."""
    found = []
    for score, member in entries:
        bits = _bits_of(score)
        north = _middle(bits, MAX_LATITUDE)
        if abs(north - latitude) > high:
            continue
        east = _middle(bits >> 1, MAX_LONGITUDE)
        if wide < abs(east - longitude) < 360 - wide:
            continue
        metres = area.distance_within((east, north))
        if metres is not None:
            found.append((metres, member, score))
            if len(found) == most:
                break
    return found
