"""The elements of a long list or a stream are kept in runs, which cost little more than their bytes."""

from __future__ import annotations

import functools
import zlib
from bisect import bisect_left, bisect_right
from itertools import accumulate
from typing import TYPE_CHECKING, Final

import msgspec

if TYPE_CHECKING:
    from collections.abc import Iterator

RUN_ELEMENTS: Final = 128
MAX_OPEN_RUNS: Final = 3
"""Of one value. A queue is written at both ends, and a stream also at the field of its last ID."""
MAX_CLOSED_BYTES: Final = 64 * 1024
"""A run with more in its values stays open: objects add little to such values, and copying them would cost much."""
_READ_RUNS: Final = 16
_WINDOW_BITS, _MEMORY_LEVEL = -9, 2  # neighbouring fields differ in a few bytes, and zlib clears its tables each time
_encode: Final = msgspec.msgpack.Encoder().encode
_decode_fields: Final = msgspec.msgpack.Decoder(list[bytes]).decode
_decode_run: Final = msgspec.msgpack.Decoder(tuple[bytes, list[bytes]]).decode


@functools.lru_cache(maxsize=_READ_RUNS)
def _unpacked(data: bytes) -> tuple[list[bytes], list[bytes]]:
    fields, values = _decode_run(data)
    return _decode_fields(zlib.decompress(fields, _WINDOW_BITS)), values


class Run:
    """Neighbouring elements. An *open* run has a list of fields and one of values; a *closed* run has only `data`."""

    __slots__ = ("count", "data", "fields", "values")

    def __init__(self, fields: list[bytes], values: list[bytes]) -> None:
        self.fields, self.values, self.count, self.data = fields, values, len(fields), b""

    def columns(self) -> tuple[list[bytes], list[bytes]]:
        """Return fields and values, which the caller must not change."""
        return _unpacked(self.data) if self.data else (self.fields, self.values)

    def close(self) -> None:
        """Pack the elements, unless they are large."""
        if not self.data and self.count and sum(map(len, self.values)) <= MAX_CLOSED_BYTES:
            packer = zlib.compressobj(1, zlib.DEFLATED, _WINDOW_BITS, _MEMORY_LEVEL)
            self.data = bytes(
                memoryview(_encode((packer.compress(_encode(self.fields)) + packer.flush(), self.values)))
            )
            self.fields = self.values = _NOTHING


_NOTHING: Final[list[bytes]] = []


class Runs:
    """A mapping of bytes to bytes, sorted by field.

    A field is found in O(log n), a rank in O(n / `RUN_ELEMENTS`) and either end in O(1). Reaching into a closed run
    costs O(`RUN_ELEMENTS`). There is always a run, and only a single one is ever empty.
    """

    __slots__ = ("_bounds", "_length", "_open", "_runs")

    def __init__(self, items: dict[bytes, bytes] | None = None) -> None:
        """`items` must be few and sorted."""
        self._runs = [Run(list(items), list(items.values())) if items else Run([], [])]
        self._bounds = [b""]
        """For each run, a field that is at most its first, and beyond all of the run before."""
        self._open = self._runs[:]
        self._length = self._runs[0].count

    def __len__(self) -> int:
        return self._length

    def __contains__(self, field: bytes) -> bool:
        return self.get(field) is not None

    def __getitem__(self, field: bytes) -> bytes:
        value = self.get(field)
        if value is None:
            raise KeyError(field)
        return value

    def __iter__(self) -> Iterator[bytes]:
        for run in self._runs:
            yield from run.columns()[0]

    def items(self) -> Iterator[tuple[bytes, bytes]]:
        """Return all elements in order."""
        return self.between(0, self._length)

    def get(self, field: bytes) -> bytes | None:
        """Return the value of a field, or `None`."""
        run = self._runs[self._run_of(field)]
        fields, values = run.columns()
        at = bisect_left(fields, field)
        return values[at] if at < run.count and fields[at] == field else None

    def rank(self, field: bytes) -> int:
        """Return the number of fields before `field`."""
        number = self._run_of(field)
        rank = bisect_left(self._runs[number].columns()[0], field)
        for run in self._runs[:number]:
            rank += run.count
        return rank

    def at(self, rank: int) -> tuple[bytes, bytes]:
        """Return the field and value at a rank from 0 to below the length."""
        number, at = self._position(rank)
        fields, values = self._runs[number].columns()
        return fields[at], values[at]

    def between(self, start: int, stop: int, reverse: bool = False) -> Iterator[tuple[bytes, bytes]]:
        """Yield the elements of the ranks from `start` to below `stop`. Nothing may be written meanwhile."""
        left = stop - start
        number, at = self._position(stop - 1 if reverse else start) if left > 0 else (0, 0)
        while left > 0:
            fields, values = self._runs[number].columns()
            some = slice(at, None, -1) if reverse else slice(at, at + left)
            found = list(zip(fields[some][:left], values[some], strict=False))
            yield from found
            left -= len(found)
            number, at = (number - 1, -1) if reverse else (number + 1, 0)

    def swap(self, field: bytes, value: bytes | None) -> bytes | None:
        """Set a field, or remove it if `value` is `None`; returns the value that it had."""
        number = self._run_of(field)
        run = self._runs[number]
        if run.data:
            fields, values = run.columns()
            run.fields, run.values, run.data = fields[:], values[:], b""
            self._opened(run)
        fields, values = run.fields, run.values
        at = run.count if not fields or fields[-1] < field else bisect_left(fields, field)
        if at == run.count or fields[at] != field:
            if value is not None:
                fields.insert(at, field)
                values.insert(at, value)
                run.count += 1
                self._length += 1
                if run.count > RUN_ELEMENTS:
                    self._split(number, at)
            return None
        old = values[at]
        if value is not None:
            values[at] = value
            return old
        del fields[at], values[at]
        run.count -= 1
        self._length -= 1
        if not run.count and self._length:
            del self._runs[number], self._bounds[number or 1]
        return old

    def close(self) -> None:
        """Close the open runs."""
        while self._open:
            self._open.pop().close()

    def _run_of(self, field: bytes) -> int:
        return bisect_right(self._bounds, field) - 1 if len(self._bounds) > 1 else 0

    def _position(self, rank: int) -> tuple[int, int]:
        """Return the number of a rank's run, and its index there."""
        first, last = self._runs[0], self._runs[-1]
        if rank < first.count:
            return 0, rank
        if rank >= self._length - last.count:
            return len(self._runs) - 1, rank - (self._length - last.count)
        ends = list(accumulate([run.count for run in self._runs]))
        number = bisect_right(ends, rank)
        return number, rank - ends[number - 1]

    def _split(self, number: int, added: int) -> None:
        """Split a full run. Pushes at an end leave full runs behind them."""
        run = self._runs[number]
        at = added if added == run.count - 1 else 1 if added == 0 else run.count // 2
        rest = Run(run.fields[at:], run.values[at:])
        del run.fields[at:], run.values[at:]
        run.count = at
        self._runs.insert(number + 1, rest)
        self._bounds.insert(number + 1, rest.fields[0])
        self._opened(rest)

    def _opened(self, run: Run) -> None:
        self._open.append(run)
        if len(self._open) > MAX_OPEN_RUNS:
            self._open.pop(0).close()
