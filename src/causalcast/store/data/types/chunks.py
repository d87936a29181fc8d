"""The elements of a long list or a stream are kept in chunks, which cost little more than their bytes."""

from __future__ import annotations

import functools
import zlib
from bisect import bisect_left, bisect_right
from collections.abc import Iterator
from itertools import pairwise
from typing import Any, Final, TypeAlias

import msgspec

from causalcast.store.data.operations import SERIAL_BYTES, PushedPositions
from causalcast.store.primitives import compare, number, table_rows, total_length, varying_columns

CHUNK_ELEMENTS: Final = 128
MAX_OPEN_CHUNKS: Final = 8
"""The most unpacked chunks of one value.

A queue is written at both ends, a stream also at its tops, and each of its groups at three positions.
"""
MAX_CLOSED_BYTES: Final = 64 * 1024
"""A chunk with more in its values stays open: objects add little to such values, and copying them would cost much."""
_READ_CHUNKS: Final = 16
_LENGTH_BYTES: Final = 4
_MAX_TABLE_WIDTH: Final = 128
"""Longer fields are not packed as a table, which takes a step for each byte of the width."""
# neighbouring fields differ in a few bytes, and zlib clears its tables each time
_WINDOW_BITS = -9
_MEMORY_LEVEL = 2

_Open: TypeAlias = tuple[list[bytes], list[bytes]]
"""The fields and the values of a chunk that can be changed."""
_Chunk: TypeAlias = _Open | bytes
"""A *closed* chunk is the length of its first field (4 bytes), that field, the length of all its fields and values
(4 bytes), and the packed fields and the values in MessagePack."""
_PackedFields: TypeAlias = dict[int, bytes] | bytes
"""Fields of one length are the rows of a table. Of that, the columns in which they differ are kept, by their offsets.

Other fields are compressed, which takes several times as long.
"""

_encode: Final = msgspec.msgpack.Encoder().encode
_decode_fields: Final = msgspec.msgpack.Decoder(list[bytes]).decode
_decode_content: Final = msgspec.msgpack.Decoder(tuple[_PackedFields, list[bytes]]).decode


def _packed_fields(fields: list[bytes]) -> Any:
    columns = varying_columns(fields) if len(fields[0]) <= _MAX_TABLE_WIDTH else None
    if columns is not None:
        return columns
    packer = zlib.compressobj(1, zlib.DEFLATED, _WINDOW_BITS, _MEMORY_LEVEL)
    return packer.compress(_encode(fields)) + packer.flush()


def _unpacked_fields(packed: Any, first: bytes, count: int) -> list[bytes]:
    if type(packed) is bytes:
        return _decode_fields(zlib.decompress(packed, _WINDOW_BITS))
    return table_rows(first, count, packed)


def _closed(fields: list[bytes], values: list[bytes]) -> Any:
    """Return the chunk for some elements, which is closed unless the values are large."""
    value_bytes = total_length(values)
    if value_bytes > MAX_CLOSED_BYTES:
        return fields, values
    return _assembled(fields[0], value_bytes + total_length(fields), _packed_fields(fields), values)


def _closed_push(first: bytes, serial_table: bytes, values: list[bytes]) -> Any:
    """Return what `_closed` does for pushed elements, given the first position and the serial numbers of all."""
    value_bytes = total_length(values)
    if value_bytes > MAX_CLOSED_BYTES:
        return list(PushedPositions(first, len(values))), values
    columns = {}
    for offset in range(SERIAL_BYTES):
        column = serial_table[offset::SERIAL_BYTES]
        if column[0] != column[-1]:  # consecutive numbers are too few to come round in a byte
            columns[len(first) - SERIAL_BYTES + offset] = column
    return _assembled(first, value_bytes + len(first) * len(values), columns, values)


def _assembled(first: bytes, size: int, packed: Any, values: list[bytes]) -> bytes:
    content = _encode((packed, values))
    return b"".join((len(first).to_bytes(_LENGTH_BYTES), first, size.to_bytes(_LENGTH_BYTES), content))


def _chunk_spans(count: int) -> list[tuple[int, int]]:
    """Return the start and stop of each of the fewest chunks that share so many elements evenly."""
    chunks = -(-count // CHUNK_ELEMENTS)
    return list(pairwise([count * chunk // chunks for chunk in range(chunks + 1)]))


def _content(data: bytes) -> Any:
    """Return the packed fields and the values of a closed chunk."""
    return _decode_content(memoryview(data)[2 * _LENGTH_BYTES + number(data, 0, _LENGTH_BYTES) :])


@functools.lru_cache(maxsize=_READ_CHUNKS)
def _unpacked(data: bytes) -> _Open:
    packed, values = _content(data)
    return _unpacked_fields(packed, _first_field(data), len(values)), values


def _first_field(chunk: Any) -> bytes:
    if type(chunk) is bytes:
        return chunk[_LENGTH_BYTES : _LENGTH_BYTES + number(chunk, 0, _LENGTH_BYTES)]
    first: bytes = chunk[0][0]
    return first


def _size(chunk: Any) -> int:
    """Return the length of all fields and values of a chunk."""
    if type(chunk) is bytes:
        at = _LENGTH_BYTES + number(chunk, 0, _LENGTH_BYTES)
        return number(chunk, at, at + _LENGTH_BYTES)
    return total_length(chunk[0]) + total_length(chunk[1])


def _columns(chunk: Any) -> _Open:
    """Return fields and values, which the caller must not change."""
    return _unpacked(chunk) if type(chunk) is bytes else chunk


def _precedes(field: bytes, chunk: Any) -> bool:
    """Return whether a field sorts before the first of a chunk."""
    if type(chunk) is bytes:
        return compare(chunk, _LENGTH_BYTES, _LENGTH_BYTES + number(chunk, 0, _LENGTH_BYTES), field) > 0
    first: bytes = chunk[0][0]
    return compare(first, 0, len(first), field) > 0


class ChunkedMap:
    """A mapping of bytes to bytes, sorted by field.

    A field is found in O(log n), and a rank in a step for each chunk between it and the nearer end. Reaching into a
    closed chunk costs O(`CHUNK_ELEMENTS`). There is always a chunk, and only a single one is ever empty.

    `_counts` has the number of elements of each chunk, and `_length` is their sum. `_open` lists the chunks that were
    opened last, of which the oldest is packed again.
    """

    __slots__ = ("_chunks", "_counts", "_length", "_open")

    def __init__(self, items: dict[bytes, bytes] | None = None) -> None:
        """`items` must be few and sorted."""
        self._open: list[_Open] = [(list(items), list(items.values())) if items else ([], [])]
        self._chunks: list[_Chunk] = [*self._open]
        self._length = len(items) if items else 0
        self._counts = [self._length]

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
        for chunk in self._chunks:
            yield from _columns(chunk)[0]

    def items(self) -> Iterator[tuple[bytes, bytes]]:
        """Return all elements in order."""
        return self.between(0, self._length)

    def get(self, field: bytes) -> bytes | None:
        """Return the value of a field, or `None`."""
        fields, values = _columns(self._chunks[self._chunk_of(field)])
        at = bisect_left(fields, field)
        return values[at] if at < len(fields) and fields[at] == field else None

    def rank(self, field: bytes) -> int:
        """Return the number of fields before `field`."""
        index = self._chunk_of(field)
        counts = self._counts
        before = sum(counts[:index]) if 2 * index < len(counts) else self._length - sum(counts[index:])
        return before + bisect_left(_columns(self._chunks[index])[0], field)

    def at(self, rank: int) -> tuple[bytes, bytes]:
        """Return the field and value at a rank from 0 to below the length."""
        index, at = self._position(rank)
        fields, values = _columns(self._chunks[index])
        return fields[at], values[at]

    def between(self, start: int, stop: int, reverse: bool = False) -> Iterator[tuple[bytes, bytes]]:
        """Yield the elements of the ranks from `start` to below `stop`. Nothing may be written meanwhile."""
        left = stop - start
        index, at = self._position(stop - 1 if reverse else start) if left > 0 else (0, 0)
        while left > 0:
            fields, values = _columns(self._chunks[index])
            some = slice(at, None, -1) if reverse else slice(at, at + left)
            found = list(zip(fields[some][:left], values[some], strict=False))
            yield from found
            left -= len(found)
            index, at = (index - 1, -1) if reverse else (index + 1, 0)

    def values_between(self, start: int, stop: int) -> list[bytes]:
        """Return the values of the ranks from `start` to below `stop`."""
        found: list[bytes] = []
        index, at = self._position(start) if start < stop else (0, 0)
        while len(found) < stop - start:
            chunk: Any = self._chunks[index]
            values = _content(chunk)[1] if type(chunk) is bytes else chunk[1]
            found += values[at : at + stop - start - len(found)]
            index += 1
            at = 0
        return found

    def occurrences(self, value: bytes, most: int, reverse: bool) -> Iterator[tuple[int, bytes]]:
        """Yield the rank and field of each element with this value, among the first or last `most` elements.

        A closed chunk is unpacked only if its bytes contain the value. Nothing may be written meanwhile.
        """
        passed = 0
        indexes = range(len(self._chunks))
        for index in reversed(indexes) if reverse else indexes:
            if passed >= most:
                return
            chunk: Any = self._chunks[index]
            count = self._counts[index]
            if value in (chunk if type(chunk) is bytes else chunk[1]):
                fields, values = _columns(chunk)
                for step in range(min(count, most - passed)):
                    at = count - 1 - step if reverse else step
                    if values[at] == value:
                        yield self._length - 1 - passed - step if reverse else passed + step, fields[at]
            passed += count

    def chunk_starts(self) -> Iterator[tuple[int, bytes]]:
        """Yield the rank and field of each chunk's first element. The map must not be empty."""
        rank = 0
        for chunk, count in zip(self._chunks, self._counts, strict=True):
            yield rank, _first_field(chunk)
            rank += count

    def size(self) -> int:
        """Return the length of all fields and values, in a step for each closed chunk."""
        return sum([_size(chunk) for chunk in self._chunks])

    def after(self, low: bytes, high: bytes | None = None) -> Iterator[tuple[bytes, bytes]]:
        """Yield the elements above `low` and up to `high`, the first in O(log n). Nothing may be written meanwhile."""
        for index in range(self._chunk_of(low), len(self._chunks)):
            fields, values = _columns(self._chunks[index])
            for at in range(bisect_right(fields, low), len(fields)):
                if high is not None and fields[at] > high:
                    return
                yield fields[at], values[at]

    def fields_after(self, low: bytes, high: bytes, count: int) -> list[bytes]:
        """Return the first `count` fields of `after`."""
        found: list[bytes] = []
        for index in range(self._chunk_of(low), len(self._chunks)):
            fields = _columns(self._chunks[index])[0]
            start = bisect_right(fields, low)
            found += fields[start : start + min(count - len(found), len(fields))]
            if len(found) == count or (found and found[-1] > high):
                break
        return found if not found or found[-1] <= high else found[: bisect_right(found, high)]

    def swap(self, field: bytes, value: bytes | None) -> bytes | None:
        """Set a field, or remove it if `value` is `None`, and return the value that it had."""
        index = self._chunk_of(field)
        chunk = self._chunks[index]
        fields, values = _columns(chunk)
        if type(chunk) is bytes:
            fields = fields[:]
            values = values[:]
            self._chunks[index] = fields, values
            self._opened(index)
        count = len(fields)
        at = count if not count or fields[-1] < field else bisect_left(fields, field)
        if at == count or fields[at] != field:
            if value is not None:
                fields.insert(at, field)
                values.insert(at, value)
                self._counts[index] = count + 1
                self._length += 1
                if count >= CHUNK_ELEMENTS:
                    self._split(index, at)
            return None
        old = values[at]
        if value is not None:
            values[at] = value
            return old
        del fields[at], values[at]
        self._counts[index] = count - 1
        self._length -= 1
        if count == 1 and self._length:
            del self._chunks[index], self._counts[index]
        return old

    def take(self, low: bytes, high: bytes) -> ChunkedMap:
        """Take out the elements from `low` to `high`, and return them as a map. Whole chunks are not unpacked."""
        taken = ChunkedMap()
        if self._length:
            start = self._divide(low)
            stop = self._divide(high + b"\0")
            taken._replace(0, 0, self._chunks[start:stop], self._counts[start:stop])
            self._replace(start, stop, [], [])
        return taken

    def put_back(self, taken: ChunkedMap) -> None:
        """Undo `take`. No field may lie between those that were taken."""
        if taken._length:
            index = self._divide(_first_field(taken._chunks[0])) if self._length else 0
            self._replace(index, index, taken._chunks, taken._counts)

    def has_any_between(self, low: bytes, high: bytes) -> bool:
        """Return whether some field lies from `low` to `high`."""
        return self.rank(low) < self.rank(high + b"\0")

    def insert_run(self, fields: list[bytes], values: list[bytes]) -> None:
        """Add ascending fields, between which the map has none, as chunks of their own."""
        spans = _chunk_spans(len(fields))
        self._insert_chunks([_closed(fields[start:stop], values[start:stop]) for start, stop in spans], spans)

    def insert_pushed(self, positions: PushedPositions, values: list[bytes]) -> None:
        """Do what `insert_run` does, without making each position."""
        table = positions.serial_table()
        spans = _chunk_spans(len(values))
        chunks = [
            _closed_push(positions[start], table[start * SERIAL_BYTES : stop * SERIAL_BYTES], values[start:stop])
            for start, stop in spans
        ]
        self._insert_chunks(chunks, spans)

    def _insert_chunks(self, chunks: list[_Chunk], spans: list[tuple[int, int]]) -> None:
        index = self._divide(_first_field(chunks[0])) if self._length else 0
        self._replace(index, index, chunks, [stop - start for start, stop in spans])

    def _divide(self, field: bytes) -> int:
        """Close all chunks, divide the one that has fields below and from `field`, and return how many lie below."""
        self.close()
        index = self._chunk_of(field)
        fields, values = _columns(self._chunks[index])
        at = bisect_left(fields, field)
        if 0 < at < len(fields):
            halves = [_closed(fields[:at], values[:at]), _closed(fields[at:], values[at:])]
            self._replace(index, index + 1, halves, [at, len(fields) - at])
        return index + 1 if at else index

    def _replace(self, start: int, stop: int, chunks: list[_Chunk], counts: list[int]) -> None:
        """Replace the chunks from `start` to below `stop`, none of which may be in `_open`."""
        if not self._length:
            stop = 1  # the empty chunk
        self._length += sum(counts) - sum(self._counts[start:stop])
        self._chunks[start:stop] = chunks
        self._counts[start:stop] = counts
        if not self._chunks:
            self._open = [([], [])]
            self._chunks = [*self._open]
            self._counts = [0]

    def close(self) -> None:
        """Close the open chunks."""
        while self._open:
            self._close(self._open.pop())

    def _close(self, chunk: _Open) -> None:
        """Pack the elements of a chunk, unless they are large or gone."""
        fields, values = chunk
        if fields:
            self._chunks[self._chunk_of(fields[0])] = _closed(fields, values)

    def _chunk_of(self, field: bytes) -> int:
        chunks = self._chunks
        if len(chunks) == 1 or _precedes(field, chunks[1]):
            return 0
        low = 1
        high = len(chunks) - 1
        if not _precedes(field, chunks[high]):
            return high
        while high - low > 1:  # `bisect` would call its key through Python
            middle = (low + high) >> 1
            if _precedes(field, chunks[middle]):
                high = middle
            else:
                low = middle
        return low

    def _position(self, rank: int) -> tuple[int, int]:
        """Return the index of a rank's chunk, and its own there."""
        counts = self._counts
        if 2 * rank < self._length:
            index = 0
            while rank >= (count := counts[index]):
                rank -= count
                index += 1
            return index, rank
        index = len(counts)
        rank -= self._length
        while rank < 0:
            index -= 1
            count = counts[index]
            rank += count
        return index, rank

    def _split(self, index: int, added: int) -> None:
        """Split a full chunk. Pushes at an end leave full chunks behind them."""
        fields, values = _columns(self._chunks[index])
        at = added if added == len(fields) - 1 else 1 if added == 0 else len(fields) // 2
        self._chunks.insert(index + 1, (fields[at:], values[at:]))
        self._counts[index : index + 1] = at, len(fields) - at
        del fields[at:], values[at:]
        self._opened(index + 1)

    def _opened(self, index: int) -> None:
        self._open.append(_columns(self._chunks[index]))
        if len(self._open) > MAX_OPEN_CHUNKS:
            self._close(self._open.pop(0))
