"""The two cells of the store: bytes with Redis's edits, and scores."""

from __future__ import annotations

import math
from typing import Any

from causalcast.datatypes.cell import Cell
from causalcast.store.errors import ReplyError
from causalcast.store.numbers import float_sum, integer_sum

APPEND, SET_RANGE, SET_BITS, ADD_FLOAT = range(4)


class BytesCell(Cell):
    """A string or a field. An addition to what is no number is lost."""

    @staticmethod
    def plus(value: Any, amount: int) -> Any:
        return integer_sum(b"0" if value is None else value, amount)

    @staticmethod
    def patched(value: Any, patch: Any) -> Any:
        if patch[0] == ADD_FLOAT:
            try:
                return float_sum(b"0" if value is None else value, patch[1])
            except ReplyError:
                return value
        value = value or b""
        if patch[0] == APPEND:
            return value + patch[1]
        if patch[0] == SET_RANGE:
            return _overwritten(value, patch[1], patch[2])
        _, offset, width, bits = patch
        start, size, shift, window = _window(value, offset, width)
        window = window & ~((1 << width) - 1 << shift) | bits << shift
        return _overwritten(value, start, window.to_bytes(size))


class ScoreCell(Cell):
    """A score. Opposite infinities give 0, as in ZUNIONSTORE."""

    @staticmethod
    def plus(value: Any, amount: int) -> Any:
        return (value or 0.0) + amount

    @staticmethod
    def patched(value: Any, patch: Any) -> Any:
        total = (value or 0.0) + patch
        return 0.0 if math.isnan(total) else total


def read_bits(value: bytes, offset: int, width: int) -> int:
    """The unsigned number in `width` bits of `value`; zeros lie beyond its end."""
    _, _, shift, window = _window(value, offset, width)
    return window >> shift & (1 << width) - 1


def _window(value: bytes, offset: int, width: int) -> tuple[int, int, int, int]:
    start, stop = offset // 8, (offset + width + 7) // 8
    window = int.from_bytes(value[start:stop].ljust(stop - start, b"\0"))
    return start, stop - start, stop * 8 - offset - width, window


def _overwritten(value: bytes, offset: int, part: bytes) -> bytes:
    return value[:offset].ljust(offset, b"\0") + part + value[offset + len(part) :]
