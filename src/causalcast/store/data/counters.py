"""A counter is a string whose unsettled writes are additions, and deadlines that met no conflict.

It is a packed row with one element, its value, and stands for the `Key` that the same writes would make. Unlike a
collection it takes concurrent writes, and settling makes it a compact row. Two lists in MessagePack follow the element:
the stamps of the writes that are concurrent with the head, and the running sums. Every operation costs O(sums).
"""

from __future__ import annotations

from itertools import filterfalse
from typing import TYPE_CHECKING, Final

import msgspec

from causalcast.datatypes.crdts.cell import RunningSum
from causalcast.datatypes.timeline import EPOCH_AT, HORIZON_LAG, series_of
from causalcast.store.data import packed, rows
from causalcast.store.data.operations import NEVER
from causalcast.store.data.values import WHOLE, String
from causalcast.store.primitives import NO_INTEGER, short_integer, with_digits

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
_Sum = tuple[bytes, int, int, int, int]
"""Of a `RunningSum` the last stamp, count, total and first counter, and its epoch."""
_encode: Final = msgspec.msgpack.Encoder().encode
_decode: Final = msgspec.msgpack.Decoder(tuple[list[bytes], list[_Sum]]).decode


def is_counter(row: bytes | None) -> bool:
    """Return whether there is a row, and it is a counter."""
    return row is not None and not row[0] and row[2] == _LETTER


def digits(row: bytes) -> bytes:
    """Return the value of a counter."""
    at = packed.first_at(row)
    return row[at + _DIGITS : at + 2 + row[at + 1]]


def heads(row: bytes) -> list[Stamp]:
    """Return the stamps of the writes that no other has seen. The one that was applied last is the last."""
    return [*_decode(row[_end(row) :])[0], packed.head(row)]


def with_one_head(row: bytes) -> bytes:
    """Return a counter for a write that has seen all its heads."""
    end = _end(row)
    return row[:end] + _encode(((), _decode(row[end:])[1]))


def settled(row: bytes, horizon: int) -> bytes | None:
    """Return the compact row that is left of a counter, once all its writes lie before the horizon."""
    at = packed.first_at(row)
    end = at + 2 + row[at + 1]
    for each in _decode(row[end:])[1]:
        if each[4] >= horizon:
            return None
    for stamp in heads(row) if row[1] else ():  # a deadline may be later than every sum
        if not rows.is_settled(stamp, horizon + HORIZON_LAG):
            return None
    header = rows.compact_header(packed.lease(row), packed.deadline(row)) if row[1] else _SETTLED
    return header + row[at + _DIGITS : end]


def expand(row: bytes, key: Key) -> None:
    """Give an empty `Key` the state that a packed row stands for, be it a counter or not."""
    packed.expand(row, key)
    if is_counter(row):
        key.heads = tuple((stamp, _KIND) for stamp in heads(row))
        value, sums = digits(row), _decode(row[_end(row) :])[1]
        running = {
            series_of(last): RunningSum(last, count, total, 0, 0, first) for last, count, total, first, _ in sums
        }
        base = b"%d" % (int(value) - sum(each.total for each in running.values()))
        key.part(_KIND).revert(WHOLE, value, String.cell_type(value, [], running, base))


def added(row: bytes | None, amount: int, lease: bytes, stamp: Stamp, context: Context) -> bytes | None:
    """Return the counter that an addition makes of a counter, of a compact row that has settled, or of nothing.

    `stamp` includes the `lease` that the addition names. The result is `None` if only a `Key` can take it.
    """
    if len(stamp) >= len(_BYTES) or not -_HALF < amount < _HALF:
        return None
    epoch, concurrent, sums = context.epoch, [], []
    if row is None:
        start, birth, value = _LASTING, _BYTES[len(stamp)] + stamp, 0
    elif row[0]:
        written = rows.compact_stamp(row)
        if lease != (written if row[1] else b"") or (written and not rows.is_settled(written, epoch)):
            return None
        start = b"".join((_EXPIRING, row[2:10], _BYTES[len(lease)], lease, b"\0")) if lease else _LASTING
        birth, value = b"\0", short_integer(row[row[0] :])
    elif row[2] != _LETTER or lease != (packed.lease(row) if row[1] else b""):
        return None
    else:
        at = packed.head_at(row)
        start, at = row[:at] if lease else _LASTING, at + 1 + row[at]
        birth, at = row[at : at + 1 + row[at]] if row[at] else b"\0", at + 1 + row[at]
        end = at + 2 + row[at + 1]
        value, sums = short_integer(row[at + _DIGITS : end]), _decode(row[end:])[1]
        if context.missed:
            concurrent = list(filterfalse(context.saw, heads(row)))
    count, total, first, kept = 1, amount, context.counter, []
    for each in sums:
        if each[4] == epoch and each[0][EPOCH_AT:] == stamp[EPOCH_AT:]:
            count, total, first = each[1] + 1, each[2] + amount, each[3]
        elif each[4] > epoch - HORIZON_LAG:
            kept.append(each)
    if value == NO_INTEGER or not -_HALF < total < _HALF:
        return None
    kept.append((stamp, count, total, first, epoch))
    text = with_digits(b"", value + amount)
    row = b"".join((start, _BYTES[len(stamp)], stamp, birth, _ELEMENTS[len(text)], text, _encode((concurrent, kept))))
    return row if len(row) <= packed.MAX_PACKED_BYTES else None


def _end(row: bytes) -> int:
    at = packed.first_at(row)
    return at + 2 + row[at + 1]
