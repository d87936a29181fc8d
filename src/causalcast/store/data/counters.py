"""A counter is a string whose unsettled writes are additions, and deadlines that met no conflict.

It is a packed row with one element, its value, and stands for the `Key` that the same writes would make. Unlike a
collection it takes concurrent writes, and settling makes it a compact row. These entries follow the element:

| entry | content |
|---|---|
| each `RunningSum` | its last stamp, count (4 bytes), first counter (6), and total plus 2^62 (8) |
| each write that is concurrent with the head | its stamp, and 18 zeros |
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from causalcast.datatypes.crdts.cell import RunningSum
from causalcast.datatypes.timeline import COUNTER_AT, EPOCH_AT, HORIZON_LAG, ORIGIN_AT, series_of
from causalcast.store.data import packed, rows
from causalcast.store.data.values import WHOLE, String
from causalcast.store.primitives import NO_INTEGER, Buffer, compare, number, part, short_integer, with_digits

if TYPE_CHECKING:
    from causalcast.datatypes.timeline import Context, Stamp
    from causalcast.store.data.key import Key

_KIND: Final = String.kind
_HALF: Final = 2**62
_MAX_COUNT: Final = 2**32 - 1
_MAX_STAMP_BYTES: Final = 255
_FIRST, _TOTAL, _END = 4, 10, 18
"""Offsets behind the stamp of an entry."""
_VALUE: Final = 4
"""The offset of the digits in the element, which has neither a field nor a stamp."""
_NO_SUM: Final = bytes(_END)


def is_counter(row: bytes | None) -> bool:
    """Return whether there is a row, and it is a counter."""
    return row is not None and not row[0] and packed.is_of(row, _KIND)


def digits(row: bytes) -> bytes:
    """Return the value of a counter."""
    at = packed.first_at(row)
    return part(row, at + _VALUE, at + 2 + row[at + 1])


def heads(row: bytes) -> list[Stamp]:
    """Return the stamps of the writes that no other has seen. The one that was applied last is the last."""
    found = []
    at = _heads_at(row)
    while at < len(row):
        found.append(part(row, at + 1, at + 1 + row[at]))
        at += 1 + row[at] + _END
    found.append(packed.head(row))
    return found


def with_one_head(row: bytes) -> bytes:
    """Return a counter for a write that has seen all its heads."""
    return part(row, 0, _heads_at(row))


def settled(row: bytes, horizon: int) -> bytes | None:
    """Return the compact row that is left of a counter, once all its writes lie before the horizon."""
    for stamp in heads(row):
        if not rows.is_settled(stamp, horizon + HORIZON_LAG):
            return None
    return rows.compact_header(packed.lease(row), packed.deadline(row)) + digits(row)


def expand(row: bytes, key: Key) -> None:
    """Give an empty `Key` the state that a packed row stands for, be it a counter or not."""
    packed.expand(row, key)
    if not is_counter(row):
        return
    key.heads = tuple([(stamp, _KIND) for stamp in heads(row)])
    sums, at, stop = {}, _sums_at(row), _heads_at(row)
    while at < stop:
        end = at + 1 + row[at]
        last, total = part(row, at + 1, end), int.from_bytes(row[end + _TOTAL : end + _END]) - _HALF
        count, first = number(row, end, end + _FIRST), number(row, end + _FIRST, end + _TOTAL)
        sums[series_of(last)] = RunningSum(last, count, total, 0, 0, first)
        at = end + _END
    value = digits(row)
    base = b"%d" % (int(value) - sum([each.total for each in sums.values()]))
    key.part(_KIND).revert(WHOLE, value, String.cell_type(value, [], sums, base))


def _sums_at(row: bytes) -> int:
    at = packed.first_at(row)
    return at + 2 + row[at + 1]


def _heads_at(row: bytes) -> int:
    at = _sums_at(row)
    while at < len(row) and number(row, at + 1 + row[at], at + 1 + row[at] + _FIRST):
        at += 1 + row[at] + _END
    return at


class Adder:
    """This makes the rows of counters. Each method returns `None` if the result would be none."""

    def __init__(self, packer: packed.Packer) -> None:
        self._packer, self._work = packer, Buffer()
        self.concurrent = False
        """Whether the last addition was concurrent with an earlier write."""

    def begun(self, row: bytes | None, context: Context) -> bytes | None:
        """Return a counter without sums for a key that a batch creates, or for a compact row that has settled."""
        if row is None:
            empty, value = self._packer.empty(_KIND, context.stamp, 0, b""), b"0"
        else:
            stamp, value = rows.compact_stamp(row), part(row, row[0], len(row))
            if short_integer(value) == NO_INTEGER or (stamp and not rows.is_settled(stamp, context.epoch)):
                return None
            empty = self._packer.empty(_KIND, b"", rows.compact_deadline(row), stamp if row[1] else b"")
        return None if empty is None else self._packer.assigned(empty, {WHOLE: value}, b"", 0)

    def added(self, row: bytes, amount: int, stamp: Stamp, context: Context | None) -> bytes | None:
        """Return a counter after an addition, in O(sums). `context` is needed only if its batch has missed another."""
        value = short_integer(digits(row))
        if value == NO_INTEGER or not -_HALF < amount < _HALF or len(stamp) > _MAX_STAMP_BYTES:
            return None
        work, head_at, at = self._work, packed.head_at(row), _sums_at(row)
        birth_at, stop = head_at + 1 + row[head_at], _heads_at(row)
        text, series = with_digits(b"", value + amount), part(stamp, EPOCH_AT, len(stamp))
        work.span(row, 0, head_at)
        work.counted(stamp)
        work.span(row, birth_at, birth_at + 1 + row[birth_at])
        work.number(2 + len(text) << 16, _VALUE)
        work.extend(text)
        fresh, epoch = at == stop, number(stamp, EPOCH_AT, ORIGIN_AT)
        count, first, total = 0, number(stamp, COUNTER_AT, EPOCH_AT), 0
        while at < stop:
            end = at + 1 + row[at]
            if not compare(row, at + 1 + EPOCH_AT, end, series):
                count, first = number(row, end, end + _FIRST), number(row, end + _FIRST, end + _TOTAL)
                total = number(row, end + _TOTAL, end + _END)
                total -= _HALF
            elif number(row, at + 1 + EPOCH_AT, at + 1 + ORIGIN_AT) + HORIZON_LAG > epoch:
                work.span(row, at, end + _END)
            at = end + _END
        fits = count < _MAX_COUNT and -_HALF < total + amount < _HALF
        if fits:
            work.counted(stamp)
            work.number(count + 1, _FIRST)
            work.number(first, _TOTAL - _FIRST)
            work.number(total + amount + _HALF, _END - _TOTAL)
        self.concurrent = False
        if context is not None and not fresh:
            for head in heads(row):
                if not context.saw(head):
                    work.counted(head)
                    work.extend(_NO_SUM)
                    self.concurrent = True
        row = work.take()
        return row if fits and len(row) <= packed.MAX_PACKED_BYTES else None
