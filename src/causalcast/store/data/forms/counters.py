"""A counter is a string whose unsettled writes are additions, and deadlines that met no conflict.

It is a packed row with one element, its value, and stands for the `Key` that the same writes would make. Unlike a
collection it takes concurrent writes, and settling makes it a compact row. Every operation costs O(sums).

| behind the element | content |
|---|---|
| each `RunningSum` | its last timestamp behind a length, count (4 bytes), first counter (6), and total plus 2^62 (8) |
| only if writes are concurrent with the head | 0, and their timestamps, each behind its length |
"""

from __future__ import annotations

from collections import Counter
from typing import Final

from causalcast.datatypes.core.timeline import (
    EPOCH_AT,
    HORIZON_LAG,
    LABEL_MARK,
    ORIGIN_AT,
    Context,
    Timestamp,
    series_of,
)
from causalcast.datatypes.crdts.cell import RunningSum
from causalcast.store.data import rows
from causalcast.store.data.forms import packed
from causalcast.store.data.forms.key import Key
from causalcast.store.data.operations import NEVER
from causalcast.store.data.row_header import HAS_DEADLINE, IS_COMPACT, PACKED_KIND, VALUE_AT
from causalcast.store.data.types.values import WHOLE, String
from causalcast.store.primitives import NO_INTEGER, big_endian, increased, joined, number, short_integer, with_digits

_KIND: Final = String.kind
_LETTER: Final = ord(_KIND)
_LEAST = -(2**62)
_HALF = 2**62
"""Amounts and totals between `_LEAST` and `_HALF` add up within 64 bits."""
_BYTES: Final = [bytes((size,)) for size in range(256)]
_LASTING, _EXPIRING = (packed.header_of_one(_KIND, expiring=each) for each in (False, True))
_HEAD: Final = len(_LASTING)
_ELEMENTS: Final = [packed.element_header(size) for size in range(21)]
"""The header of a counter's element, by the number of its digits."""
_DIGITS: Final = len(_ELEMENTS[0])
_SHORT_DIGITS: Final = 18
"""A counter of no more characters is a `short_integer`, which spares it the check."""
_SETTLED: Final = rows.compact_header(b"", NEVER)
_MAX_COUNT: Final = 2**32 - 1
_FIRST = 4
_TOTAL = 10
_END = 18
"""Offsets behind the timestamp of a sum."""
_SERIES = 1 + EPOCH_AT
_ORIGIN = 1 + ORIGIN_AT
"""Offsets from the length of a timestamp."""
_EPOCH_BYTES: Final = ORIGIN_AT - EPOCH_AT
_ONCE: Final = big_endian(1, _FIRST)


def is_counter(row: bytes | None) -> bool:
    """Return whether there is a row, and it is a counter."""
    return row is not None and not row[IS_COMPACT] and row[PACKED_KIND] == _LETTER


def digits(row: bytes) -> bytes:
    """Return the value of a counter."""
    at = packed.first_at(row)
    return row[at + _DIGITS : at + 2 + row[at + 1]]


def value_of(row: bytes) -> int:
    """Return the `short_integer` in any row that is shown, or `NO_INTEGER`."""
    if row[IS_COMPACT]:
        return short_integer(row[row[VALUE_AT] :])
    if row[PACKED_KIND] != _LETTER:
        return NO_INTEGER
    at = packed.first_at(row)
    text = row[at + _DIGITS : at + 2 + row[at + 1]]
    return int(text) if len(text) <= _SHORT_DIGITS else short_integer(text)


def heads(row: bytes) -> list[Timestamp]:
    """Return the timestamps of the writes that no other has seen. The one that was applied last is the last."""
    found = []
    at = _heads_at(row) + 1
    while at < len(row):
        found.append(row[at + 1 : at + 1 + row[at]])
        at += 1 + row[at]
    found.append(packed.head(row))
    return found


def with_one_head(row: bytes) -> bytes:
    """Return a counter for a write that has seen all its heads."""
    return row[: _heads_at(row)]


def settled(row: bytes, horizon: int) -> bytes | None:
    """Return the compact row that is left of a counter, once all its writes lie before the horizon."""
    start = packed.first_at(row)
    unstable = big_endian(horizon, _EPOCH_BYTES) if horizon > 0 else b""
    stop = start + 2 + row[start + 1]
    at = stop
    while at < len(row) and row[at]:
        if row[at + _SERIES : at + _ORIGIN] >= unstable:
            return None
        at += 1 + row[at] + _END
    if not row[HAS_DEADLINE]:
        return joined(_SETTLED, row[start + _DIGITS : stop])
    for timestamp in heads(row):  # a deadline may be later than every sum
        if not rows.is_settled(timestamp, horizon + HORIZON_LAG):
            return None
    return rows.compact_header(packed.lease(row), packed.deadline(row)) + digits(row)


def expand(row: bytes, key: Key) -> None:
    """Give an empty `Key` the state that a packed row stands for, be it a counter or not."""
    packed.expand(row, key)
    if not is_counter(row):
        return
    key.heads = tuple((timestamp, _KIND) for timestamp in heads(row))
    sums = {}
    at = _sums_at(row)
    value = digits(row)
    while at < len(row) and row[at]:
        end = at + 1 + row[at]
        last = row[at + 1 : end]
        total = int.from_bytes(row[end + _TOTAL : end + _END]) - _HALF
        count = number(row, end, end + _FIRST)
        first = number(row, end + _FIRST, end + _TOTAL)
        sums[series_of(last)] = RunningSum(last, count, total, 0, 0, first)
        at = end + _END
    base = b"%d" % (int(value) - sum(each.total for each in sums.values()))
    key.part(_KIND).revert(WHOLE, value, String.cell_type(value, [], sums, base))


class Adder:
    """An adder applies additions to rows, and counts the concurrent ones in `conflicts`.

    Its other attributes are a cache of what all additions of one batch under one lease share. `_enter` fills it.
    """

    def __init__(self, conflicts: Counter[str]) -> None:
        self._conflicts = conflicts
        self._context: Context | None = None
        self._timestamp = b""
        self._unstable = b""
        self._first = b""
        self._lease = b""
        self._head = b""
        self._series = b""
        self._origin = b""
        self._missed = False

    def _enter(self, context: Context, lease: bytes) -> None:
        """Take from a batch what its additions under one lease need."""
        if context is not self._context:
            self._context = context
            self._timestamp = context.timestamp
            self._missed = bool(context.missed)
            horizon = context.epoch - HORIZON_LAG
            self._unstable = big_endian(horizon + 1, _EPOCH_BYTES) if horizon >= 0 else b""
            self._first = joined(_ONCE, big_endian(context.counter, _TOTAL - _FIRST))
        timestamp = joined(self._timestamp, joined(LABEL_MARK, lease)) if lease else self._timestamp
        size = len(timestamp)
        self._lease = lease
        self._head = joined(_BYTES[size], timestamp) if size < len(_BYTES) else b""
        self._series = timestamp[EPOCH_AT:]
        self._origin = timestamp[ORIGIN_AT:] if self._missed else b""

    def added(self, row: bytes | None, amount: int, lease: bytes, context: Context) -> bytes | None:
        """Return the counter that an addition makes of a counter, of a compact row that has settled, or of nothing.

        The result is `None` if only a `Key` can take it.
        """
        if context is not self._context or lease != self._lease:
            self._enter(context, lease)
        head = self._head
        if not (head and _LEAST < amount < _HALF):
            return None
        if row is None or row[IS_COMPACT]:
            return self._begun(row, amount, lease, context.epoch)
        if row[PACKED_KIND] != _LETTER or lease != (packed.lease(row) if row[HAS_DEADLINE] else b""):
            return None
        head_at = packed.head_at(row) if row[HAS_DEADLINE] else _HEAD
        birth_at = head_at + 1 + row[head_at]
        start = birth_at + 1 + row[birth_at]
        at = start + 2 + row[start + 1]
        size = len(row)
        if at - start > _DIGITS + _SHORT_DIGITS and short_integer(digits(row)) == NO_INTEGER:
            return None
        text = increased(row, start + _DIGITS, at, amount)
        others = b""
        own = self._first
        total = amount + _HALF
        while at < size and row[at]:
            end = at + 1 + row[at]
            series = row[at + _SERIES : end]
            if series == self._series:
                count = number(row, end, end + _FIRST)
                total = number(row, end + _TOTAL, end + _END)
                if count == _MAX_COUNT or not _LEAST < total - _HALF + amount < _HALF:
                    return None
                own = joined(big_endian(count + 1, _FIRST), row[end + _FIRST : end + _TOTAL])
                total += amount
            elif series > self._unstable:
                others = joined(others, row[at : end + _END])
            at = end + _END
        front = row[:head_at] if row[HAS_DEADLINE] else _LASTING
        birth = row[birth_at:start] if row[birth_at] else b"\0"
        last = b""
        # A batch has seen its own site's writes, so a sole head of that site needs no look.
        if self._missed and (at < size or row[head_at + _ORIGIN : birth_at] != self._origin):
            last = self._concurrent(row, context)
        row = b"".join((front, head, birth, _ELEMENTS[len(text)], text, others, head, own, big_endian(total, 8), last))
        if len(row) > packed.MAX_PACKED_BYTES:
            return None
        if last:
            self._conflicts["value"] += 1
        return row

    def _concurrent(self, row: bytes, context: Context) -> bytes:
        """Return the heads of a counter that a batch has not seen, as the end of a row."""
        found = b""
        for head in heads(row):
            if not context.saw(head):
                found = joined(found or b"\0", joined(_BYTES[len(head)], head))
        return found

    def _begun(self, row: bytes | None, amount: int, lease: bytes, epoch: int) -> bytes | None:
        """Return the counter that its first addition makes of nothing, or of a compact row."""
        head = self._head
        birth = head
        front = _LASTING
        value = 0
        if row is not None:
            written = rows.compact_timestamp(row) if row[VALUE_AT] > len(_SETTLED) else b""
            birth = b"\0"
            value = short_integer(row[row[VALUE_AT] :])
            if value == NO_INTEGER or (written and not rows.is_settled(written, epoch)):
                return None
            if lease != (written if row[HAS_DEADLINE] else b""):
                return None
            if row[HAS_DEADLINE]:
                front = b"".join((_EXPIRING, row[2:10], _BYTES[len(lease)], lease, b"\0"))
        text = with_digits(b"", value + amount)
        total = big_endian(amount + _HALF, 8)
        return b"".join((front, head, birth, _ELEMENTS[len(text)], text, head, self._first, total))


def _sums_at(row: bytes) -> int:
    """Return the offset of a counter's first running sum."""
    at = packed.first_at(row)
    return at + 2 + row[at + 1]


def _heads_at(row: bytes) -> int:
    """Return the offset at which a counter's running sums end."""
    at = _sums_at(row)
    while at < len(row) and row[at]:
        at += 1 + row[at] + _END
    return at
