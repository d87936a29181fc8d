"""Counters: strings whose unsettled writes are all additions.

A counter is a short form of the `Key` that the same writes would make, and is stored in the same two rows. Commands
read it as a compact row. Any other write first turns it into that `Key`.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

import msgspec

from causalcast.datatypes.timeline import epoch_of
from causalcast.store.data import rows
from causalcast.store.data.operations import NEVER
from causalcast.store.data.values import WHOLE, String
from causalcast.store.numbers import INT_MAX, INT_MIN, is_short_integer

if TYPE_CHECKING:
    from causalcast.datatypes.timeline import Context, Stamp
    from causalcast.store.data.operations import Name, Write

_KIND: Final = String.kind
_PLAIN: Final = rows.compact_header(b"", NEVER)
_encode: Final = msgspec.msgpack.Encoder().encode


class Counter:
    """A number with its running sums. An addition costs O(sums), a few for each site."""

    __slots__ = ("base", "deadlines", "epoch", "field_row", "header", "heads", "key_row", "lease", "sums", "value")

    def __init__(self, name: Name, value: int, stamp: Stamp, deadline: int) -> None:
        """`stamp` is that of the write that stated the deadline, if that still matters."""
        self.key_row, self.field_row = rows.KEY_MARK + name, rows.field_row(name, _KIND, WHOLE)
        self.lease = b"" if deadline == NEVER else stamp
        self.header = rows.compact_header(stamp, deadline) if self.lease else _PLAIN
        self.deadlines = ((stamp, _KIND, deadline, False),) if stamp else ()
        self.value = self.base = value
        self.heads: tuple[tuple[Stamp, str], ...] = ()
        self.sums: dict[bytes, tuple[Stamp, int, int, int, int, int]] = {}
        """By series, the fields of a `RunningSum`."""
        self.epoch = 0
        """The latest of any addition."""

    def add(self, amount: int, context: Context) -> bool:
        """Apply an addition, unless its running sum would outgrow 64 bits; returns whether it did."""
        if self.lease:
            context = context.labelled(self.lease)
        sums, stamp = self.sums, context.stamp
        if running := sums.get(context.series):
            if not INT_MIN <= (total := running[2] + amount) <= INT_MAX:
                return False
            sums[context.series] = stamp, running[1] + 1, total, 0, 0, running[5]
        else:
            if self.epoch <= (horizon := context.horizon):
                sums.clear()
                self.base = self.value
            elif sums and epoch_of(sums[oldest := min(sums)][0]) <= horizon:
                self.base += sums.pop(oldest)[2]
            sums[context.series] = stamp, 1, amount, 0, 0, context.counter
            if context.epoch > self.epoch:  # noqa: PLR1730 - `max` takes five times as long
                self.epoch = context.epoch
        self.heads = (*_unseen(self.heads, context), (stamp, _KIND)) if context.missed else ((stamp, _KIND),)
        self.value += amount
        return True

    def rows(self) -> tuple[bytes, bytes]:
        """What `Key.row` and `Value.row` would give."""
        return (
            _encode((self.heads, self.deadlines, (self.lease,) if self.lease else ())),
            _encode((None, _encode((b"%d" % self.base, (), [*self.sums.values()])))),
        )


def _unseen(heads: tuple[tuple[Stamp, str], ...], context: Context) -> list[tuple[Stamp, str]]:
    return [head for head in heads if not context.saw(head[0])]


def counter_for(write: Write, row: bytes | None, context: Context) -> Counter | None:
    """The counter for an addition that creates a key, or that finds a compact row with a settled integer."""
    if row is None:
        return Counter(write.name, 0, context.stamp, NEVER) if write.deadline == NEVER and not write.lease else None
    stamp, text = rows.compact_stamp(row), row[row[0] :]
    if write.deadline is not None or (stamp and epoch_of(stamp) >= context.horizon) or not is_short_integer(text):
        return None
    if write.lease != (stamp if row[1] else b""):
        return None
    return Counter(write.name, int(text), write.lease, rows.compact_deadline(row))
