"""Places in a list: bytes that sort in the list's order, never change, and are given once.

A place is a path of steps. A step is a number (8 bytes), then what makes it unique: clock (7), a checksum of the
author (4) and a serial number within the batch (4). The elements of one push share the number, so they stay together.
A push takes one step however long the list lives; only an insertion between close neighbours goes a step deeper.
"""

from __future__ import annotations

import zlib
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from causalcast.datatypes.timeline import Context

_STEP: Final = 23
_NUMBER: Final = 8
FIRST: Final = (2**63).to_bytes(_NUMBER)
"""The number of the first element of an empty list."""


def between(left: bytes | None, right: bytes | None, context: Context, serials: range) -> list[bytes]:
    """Ascending places between two neighbours, one for each serial number; `None` is an end of the list."""
    stem = _stem(left, right) + context.clock.to_bytes(7) + zlib.crc32(context.origin.encode()).to_bytes(4)
    return [stem + serial.to_bytes(4) for serial in serials]


def _stem(left: bytes | None, right: bytes | None) -> bytes:
    if left is None:
        return FIRST if right is None else _beside(right[:_STEP], -1)
    if right is None:
        return _beside(left[:_STEP], 1)
    for stem in (_beside(left, 1), _beside(right, -1)):
        if left < stem < right[: len(stem)]:
            return stem
    return left + FIRST


def _beside(place: bytes, distance: int) -> bytes:
    return place[:-_STEP] + (int.from_bytes(place[-_STEP:][:_NUMBER]) + distance).to_bytes(_NUMBER)
