"""Positions in a list: bytes that sort in the list's order, never change, and are given once.

A position is a path of steps. A step is a number (8 bytes), then what makes it unique: clock (7), a checksum of the
author (4) and a serial number within the batch (4). The elements of one push share the number, so they stay together.
A push takes one step however long the list lives; only an insertion between close neighbours goes a step deeper.
"""

from __future__ import annotations

from typing import Final

from causalcast.store.data.operations import SERIAL_BYTES, PushedPositions
from causalcast.store.primitives import Buffer, number

_STEP: Final = 23
_NUMBER: Final = 8
_CLOCK: Final = 7
_SERIAL: Final = SERIAL_BYTES
FIRST: Final = (2**63).to_bytes(_NUMBER)
"""The number of the first element of an empty list."""


class ListPositions:
    """The source of one author's positions.

    The author's checksum, the clock and `_serial` make each position unique.
    """

    def __init__(self, checksum: int) -> None:
        self._checksum = checksum
        self._work = Buffer()
        self._clock = 0
        self._serial = 0

    def between(self, left: bytes | None, right: bytes | None, clock: int) -> bytes:
        """Return a new position between two neighbours for the batch with this clock; `None` is an end of the list."""
        work = self._work
        if left is not None and right is not None:
            work.extend(_stem(left, right))
        elif left is not None:
            work.number(number(left, 0, _NUMBER) + 1, _NUMBER)
        elif right is not None:
            work.number(number(right, 0, _NUMBER) - 1, _NUMBER)
        else:
            work.extend(FIRST)
        if clock != self._clock:
            self._clock = clock
            self._serial = 0
        work.number(clock, _CLOCK)
        work.number(self._checksum, 4)
        return self._numbered()

    def after(self, position: bytes) -> bytes:
        """Return the next position of the push to which the last one that was given, `position`, belongs."""
        self._work.span(position, 0, len(position) - _SERIAL)
        return self._numbered()

    def run_from(self, position: bytes, count: int) -> PushedPositions:
        """Return `count` positions: the last one that was given, `position`, and what `after` would give next."""
        self._serial += count - 1
        return PushedPositions(position, count)

    def _numbered(self) -> bytes:
        self._work.number(self._serial, _SERIAL)
        self._serial += 1
        return self._work.take()


def clock_of(position: bytes) -> int:
    """Return the clock of the batch that has made a position."""
    return int.from_bytes(position[-_STEP:][_NUMBER : _NUMBER + _CLOCK])


def _stem(left: bytes, right: bytes) -> bytes:
    """Return the beginning of a new position between two neighbours.

    It is one step deeper only if no number is free.
    """
    for stem in (_beside(left, 1), _beside(right, -1)):
        if left < stem < right[: len(stem)]:
            return stem
    return left + FIRST


def _beside(position: bytes, distance: int) -> bytes:
    return position[:-_STEP] + (int.from_bytes(position[-_STEP:][:_NUMBER]) + distance).to_bytes(_NUMBER)
