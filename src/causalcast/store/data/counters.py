"""A counter is a string whose unsettled writes are additions, and deadlines that met no conflict.

It is a packed row with one element, its value, and stands for the `Key` that the same writes would make. Unlike a
collection it takes concurrent writes, and settling makes it a compact row. Every operation costs O(sums).

| behind the element | content |
|---|---|
| each `RunningSum` | its last stamp behind its length, count (4 bytes), first counter (6), and total plus 2^62 (8) |
| only if writes are concurrent with the head | 0, and their stamps, each behind its length |
"""

from __future__ import annotations

from itertools import filterfalse
from typing import TYPE_CHECKING, Final

from causalcast.datatypes.crdts.cell import RunningSum
from causalcast.datatypes.timeline import EPOCH_AT, HORIZON_LAG, ORIGIN_AT, series_of
from causalcast.store.data import packed, rows
from causalcast.store.data.operations import NEVER
from causalcast.store.data.values import WHOLE, String
from causalcast.store.primitives import NO_INTEGER, Buffer, compare, number, part, short_integer, with_digits

if TYPE_CHECKING:
    from causalcast.datatypes.timeline import Context, Stamp
    from causalcast.store.data.key import Key

_KIND: Final = String.kind
_LETTER: Final = ord(_KIND)
_HALF: Final = 2**62
"""Amounts and totals below this add up within 64 bits."""
_BYTES: Final = [bytes((size,)) for size in range(256)]
_LASTING, _EXPIRING = (bytes((0, flag, _LETTER, 1, 0)) for flag in (0, 1))
"""The beginnings of a packed row without and with a deadline."""
_ELEMENTS: Final = [bytes((0, 2 + size, 0, 0)) for size in range(21)]
"""By the number of digits, the beginning of an element that has neither a field nor a stamp."""
_DIGITS: Final = 4
_SETTLED: Final = rows.compact_header(b"", NEVER)
_MAX_COUNT: Final = 2**32 - 1
_FIRST, _TOTAL, _END = 4, 10, 18
"""Offsets behind the stamp of a sum."""


def is_counter(row: bytes | None) -> bool:
    """Return whether there is a row, and it is a counter."""
    return row is not None and not row[0] and row[2] == _LETTER


def digits(row: bytes) -> bytes:
    """Return the value of a counter."""
    at = packed.first_at(row)
    return part(row, at + _DIGITS, at + 2 + row[at + 1])


def heads(row: bytes) -> list[Stamp]:
    """Return the stamps of the writes that no other has seen. The one that was applied last is the last."""
    found, at = [], _heads_at(row) + 1
    while at < len(row):
        found.append(part(row, at + 1, at + 1 + row[at]))
        at += 1 + row[at]
    found.append(packed.head(row))
    return found


def with_one_head(row: bytes) -> bytes:
    """Return a counter for a write that has seen all its heads."""
    return row[: _heads_at(row)]


def settled(row: bytes, horizon: int) -> bytes | None:
    """Return the compact row that is left of a counter, once all its writes lie before the horizon."""
    at = _sums_at(row)
    while at < len(row) and row[at]:
        epoch = number(row, at + 1 + EPOCH_AT, at + 1 + ORIGIN_AT)
        if epoch >= horizon:
            return None
        at += 1 + row[at] + _END
    if not row[1]:
        return _SETTLED + digits(row)
    for stamp in heads(row):  # a deadline may be later than every sum
        if not rows.is_settled(stamp, horizon + HORIZON_LAG):
            return None
    return rows.compact_header(packed.lease(row), packed.deadline(row)) + digits(row)


def expand(row: bytes, key: Key) -> None:
    """Give an empty `Key` the state that a packed row stands for, be it a counter or not."""
    packed.expand(row, key)
    if not is_counter(row):
        return
    key.heads = tuple((stamp, _KIND) for stamp in heads(row))
    sums, at, value = {}, _sums_at(row), digits(row)
    while at < len(row) and row[at]:
        end = at + 1 + row[at]
        last, total = row[at + 1 : end], int.from_bytes(row[end + _TOTAL : end + _END]) - _HALF
        count, first = number(row, end, end + _FIRST), number(row, end + _FIRST, end + _TOTAL)
        sums[series_of(last)] = RunningSum(last, count, total, 0, 0, first)
        at = end + _END
    base = b"%d" % (int(value) - sum(each.total for each in sums.values()))
    key.part(_KIND).revert(WHOLE, value, String.cell_type(value, [], sums, base))


def added(old: bytes | None, amount: int, lease: bytes, stamp: Stamp, context: Context, work: Buffer) -> bytes | None:
    """Return the counter that an addition makes of a counter, of a compact row that has settled, or of nothing.

    `stamp` includes the `lease` that the addition names. The result is `None` if only a `Key` can take it.
    """
    if len(stamp) >= len(_BYTES) or not -_HALF < amount < _HALF:
        return None
    epoch = context.epoch
    row = _begun(old, stamp, epoch) if old is None or old[0] else old
    if row is None or row[2] != _LETTER or lease != (packed.lease(row) if row[1] else b""):
        return None
    head_at = packed.head_at(row)
    birth_at = head_at + 1 + row[head_at]
    start = birth_at + 1 + row[birth_at]
    at = start + 2 + row[start + 1]
    value = short_integer(part(row, start + _DIGITS, at))
    if value == NO_INTEGER:
        return None
    text, series = with_digits(b"", value + amount), part(stamp, EPOCH_AT, len(stamp))
    work.span(row, 0, head_at)
    work.counted(stamp)
    work.span(row, birth_at, start)
    work.extend(_ELEMENTS[len(text)])
    work.extend(text)
    count, first, total = 0, context.counter, 0
    while at < len(row) and row[at]:
        end, its_epoch = at + 1 + row[at], number(row, at + 1 + EPOCH_AT, at + 1 + ORIGIN_AT)
        if its_epoch == epoch and not compare(row, at + 1 + EPOCH_AT, end, series):
            count, first = number(row, end, end + _FIRST), number(row, end + _FIRST, end + _TOTAL)
            total = number(row, end + _TOTAL, end + _END)
            total -= _HALF
        elif its_epoch > epoch - HORIZON_LAG:
            work.span(row, at, end + _END)
        at = end + _END
    if count == _MAX_COUNT or not -_HALF < total + amount < _HALF:
        work.take()
        return None
    work.counted(stamp)
    work.number(count + 1, _FIRST)
    work.number(first, _TOTAL - _FIRST)
    work.number(total + amount + _HALF, _END - _TOTAL)
    if row is old and context.missed and (concurrent := list(filterfalse(context.saw, heads(row)))):
        work.append(0)
        for head in concurrent:
            work.counted(head)
    row = work.take()
    return row if len(row) <= packed.MAX_PACKED_BYTES else None


def _begun(row: bytes | None, stamp: Stamp, epoch: int) -> bytes | None:
    """Return a counter without sums for a key that `stamp` creates, or for a compact row."""
    if row is None:
        return b"".join((_LASTING, b"\0", _BYTES[len(stamp)], stamp, _ELEMENTS[1], b"0"))
    written, text = rows.compact_stamp(row), part(row, row[0], len(row))
    if len(text) >= len(_ELEMENTS) or (written and not rows.is_settled(written, epoch)):
        return None
    start = b"".join((_EXPIRING, row[2:10], _BYTES[len(written)], written, b"\0")) if row[1] else _LASTING
    return b"".join((start, b"\0\0", _ELEMENTS[len(text)], text))


def _sums_at(row: bytes) -> int:
    at = packed.first_at(row)
    return at + 2 + row[at + 1]


def _heads_at(row: bytes) -> int:
    at = _sums_at(row)
    while at < len(row) and row[at]:
        at += 1 + row[at] + _END
    return at
