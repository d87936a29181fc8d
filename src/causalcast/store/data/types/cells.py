"""The two cells of the store. A `Cell` merges the concurrent writes to one field.

A patch of bytes is a tuple that begins with one of the five codes below. A patch of a score is a float to add.
"""

# Cython allows no decorator on the methods that it compiles to C.
# mypy: disable-error-code="explicit-override"

from __future__ import annotations

import math
from collections.abc import Iterable
from itertools import groupby
from operator import itemgetter
from typing import Any, Final

import msgspec

from causalcast.datatypes.core.timeline import Context
from causalcast.datatypes.crdts.cell import Cell
from causalcast.store.data.types.hyperloglog import all_raised, raised
from causalcast.store.data.types.pages import MAX_UNPAGED_BYTES, PagedString, Text, unpaged, written
from causalcast.store.numbers import decimal_sum, integer_sum

APPEND, SET_RANGE, SET_BITS, ADD_FLOAT, RAISE_REGISTERS = range(5)
MAX_RUNNING_SUMS: Final = 3
"""With more, an addition first folds the stable ones: every epoch begins a sum, and every write stores them all."""


class BytesCell(Cell):
    """The cell of a string, or of a field with bytes. An addition to a value that is no number has no effect.

    The patches of a large string give a `PagedString`. Assigned and stored values are always `bytes`.
    """

    @staticmethod
    def plus(value: Any, amount: int) -> Any:
        return integer_sum(_as_number(value), amount)

    def add(self, amount: int, context: Context) -> None:
        """Add in constant time: sums of integers are exact in any order, so the value need not be summed anew."""
        known = None if self.patches else self.cached
        if len(self.sums) > MAX_RUNNING_SUMS and context.series not in self.sums:
            self.settle(context.horizon)
        Cell.add(self, amount, context)
        if type(known) is bytes:
            self.cached = integer_sum(known, amount)

    def follow(self, patch: Any, timestamp: bytes) -> Any:
        """Apply a patch that has seen all earlier ones, and return the new value.

        The cell must have a patch already.
        """
        self.cached = self.patched(self.value, patch) if type(patch) is not int else self.plus(self.value, patch)
        self.patches.append((timestamp, patch))
        return self.cached

    @staticmethod
    def patched(value: Any, patch: Any) -> Any:
        if patch[0] == RAISE_REGISTERS:
            return raised(unpaged(value), patch[1], patch[2])
        if patch[0] == ADD_FLOAT:
            return decimal_sum(_as_number(value), patch[1:])
        value = value or b""
        offset, part = _range(value, patch)
        return written(value, offset, part)

    def replayed(self, value: Any, patches: list[tuple[bytes, Any]]) -> Any:
        """Return the value after several patches. Consecutive patches of one family are applied together."""
        for kind, alike in groupby(map(itemgetter(1), patches), _family):
            if kind is None:
                value = self.plus(value, sum(alike))
                continue
            if kind == ADD_FLOAT:
                value = decimal_sum(_as_number(value), map(itemgetter(1), alike))
                continue
            if kind == RAISE_REGISTERS:
                value = all_raised(unpaged(value), list(alike))
                continue
            value = _edited(value or b"", alike)
        return value

    def dump(self) -> bytes:
        if type(self.base) is PagedString:
            return Cell.dump(msgspec.structs.replace(self, base=bytes(self.base)))
        is_settled = not (self.assigned or self.sums or self.patches)
        return Cell.dump(BytesCell(unpaged(self.value)) if is_settled else self)


class ScoreCell(Cell):
    """The cell of a score in a sorted set. Opposite infinities add up to 0, as in ZUNIONSTORE."""

    @staticmethod
    def plus(value: Any, amount: int) -> Any:
        return (value or 0.0) + amount

    @staticmethod
    def patched(value: Any, patch: Any) -> Any:
        total = (value or 0.0) + patch
        return 0.0 if math.isnan(total) else total


def read_bits(value: Text, offset: int, width: int) -> int:
    """Return the unsigned number in `width` bits of `value`; zeros lie beyond its end."""
    _, _, shift, window = _window(value, offset, width)
    return window >> shift & (1 << width) - 1


def _window(value: Text | bytearray, offset: int, width: int) -> tuple[int, int, int, int]:
    """Return the offset and the number of the bytes that contain some bits, the shift of these bits, and the bytes'
    value.
    """
    start = offset // 8
    stop = (offset + width + 7) // 8
    window = int.from_bytes(bytes(value[start:stop]).ljust(stop - start, b"\0"))
    return start, stop - start, stop * 8 - offset - width, window


def _as_number(value: Any) -> Any:
    """Return the text to which an addition adds."""
    return b"0" if value is None else unpaged(value)


def _edited(value: bytes | PagedString, patches: Iterable[Any]) -> bytes | PagedString:
    """Return a string after edits of its bytes. A short string takes them all in one buffer."""
    if isinstance(value, PagedString) or len(value) > MAX_UNPAGED_BYTES:
        for patch in patches:
            value = written(value, *_range(value, patch))
        return value
    buffer = bytearray(value)
    for patch in patches:
        offset, part = _range(buffer, patch)
        buffer += bytes(max(offset - len(buffer), 0))
        buffer[offset : offset + len(part)] = part
    return bytes(buffer)


def _family(patch: Any) -> int | None:
    """Return a key that is equal for the patches which `BytesCell.replayed` can apply together."""
    if type(patch) is int:
        return None
    return patch[0] if patch[0] in {ADD_FLOAT, RAISE_REGISTERS} else SET_RANGE


def _range(value: Text | bytearray, patch: Any) -> tuple[int, bytes]:
    """Return the offset and the bytes that a patch writes."""
    if patch[0] == APPEND:
        return len(value), patch[1]
    if patch[0] == SET_RANGE:
        return patch[1], patch[2]
    _, offset, width, bits = patch
    start, size, shift, window = _window(value, offset, width)
    return start, (window & ~((1 << width) - 1 << shift) | bits << shift).to_bytes(size)
