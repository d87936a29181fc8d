"""Counters: strings whose unsettled writes are all additions, and deadlines that met no conflict.

A counter is a short form of the `Key` that the same writes would make, and is stored in the same two rows. Commands
read it as a compact row. Any other write first turns it into that `Key`.
"""

from __future__ import annotations

from itertools import filterfalse
from typing import TYPE_CHECKING, Final

import msgspec

from causalcast.datatypes.timeline import HORIZON_LAG, LABEL_MARK
from causalcast.store.data import rows
from causalcast.store.data.operations import NEVER
from causalcast.store.data.values import WHOLE, String
from causalcast.store.primitives import NO_INTEGER, joined, number, part, short_integer

if TYPE_CHECKING:
    from causalcast.datatypes.timeline import Context, Stamp
    from causalcast.store.data.operations import Name

_KIND: Final = String.kind
_HALF: Final = 2**62
_EPOCH_BYTES: Final = 5
"""With which a series begins."""
_Sum = tuple[bytes, bytes, int, int, int]
"""A series, and of its `RunningSum` the last stamp, count, total and first counter."""
_encode: Final = msgspec.msgpack.Encoder().encode


class Counter:
    """A number with its running sums. An addition costs O(sites).

    The sum of the last addition lies in the counter itself, since reaching another object costs as much as adding.
    """

    __slots__ = (
        "concurrent", "count", "deadline", "earlier", "epoch", "first", "head", "header", "last", "latest", "lease",
        "name", "names", "series", "stated", "total", "value",
    )  # fmt: skip

    def __init__(self, name: Name, value: int, stamp: Stamp, deadline: int) -> None:
        """`stamp` is that of the write that stated the deadline, if that still matters."""
        self.name, self.value = name, value
        self.lease = b"" if deadline == NEVER else stamp
        self.stated, self.deadline = stamp, deadline
        self.header = rows.compact_header(self.lease, deadline)
        """Of the compact row that commands read, and that is left once it has settled."""
        self.series = self.last = self.head = b""
        self.count = self.total = self.first = 0
        self.earlier: tuple[_Sum, ...] = ()
        self.concurrent: tuple[Stamp, ...] = ()
        """The heads beside `head`."""
        self.epoch = 0
        """The latest of any addition."""
        self.latest = 0
        """The latest epoch of any write."""
        self.names: tuple[str, str] | None = None
        """Those of its rows, once the journal or a joiner has needed them."""

    def copy(self) -> Counter:
        """An independent counter with the same state."""
        twin = Counter.__new__(Counter)
        twin.name, twin.value, twin.stated, twin.deadline = self.name, self.value, self.stated, self.deadline
        twin.lease, twin.header = self.lease, self.header
        twin.series, twin.last, twin.head = self.series, self.last, self.head
        twin.count, twin.total, twin.first, twin.names = self.count, self.total, self.first, self.names
        twin.earlier, twin.concurrent, twin.epoch, twin.latest = self.earlier, self.concurrent, self.epoch, self.latest
        return twin

    def takes(self, amount: int) -> bool:
        """Whether the running sum stays within 64 bits."""
        return not self.count or (-_HALF < amount < _HALF and -_HALF < self.total < _HALF)

    def is_seen(self, context: Context) -> bool:
        """Whether a batch has seen all its writes."""
        return not context.missed or all(map(context.saw, (self.head, *self.concurrent)))

    def add(self, amount: int, context: Context) -> None:
        """Apply an addition that it `takes`."""
        if context.missed and self.count:
            self.concurrent = tuple(filterfalse(context.saw, (*self.concurrent, self.head)))
        else:
            self.concurrent = ()
        stamp, series = context.stamp, context.series
        if self.lease:
            label = joined(LABEL_MARK, self.lease)
            stamp, series = joined(stamp, label), joined(series, label)
        if series != self.series:
            self._turn_to(context, series)
        self.last = self.head = stamp
        self.count += 1
        self.total += amount
        self.value += amount

    def expire(self, deadline: int, context: Context) -> None:
        """Apply a deadline that has seen the heads. It begins a lease unless there is one."""
        self.deadline, self.concurrent = deadline, ()
        self.stated = self.head = context.stamp + LABEL_MARK + self.lease if self.lease else context.stamp
        self.lease = self.lease or self.head
        self.header = rows.compact_header(self.lease, deadline)
        self.latest = max(self.latest, context.epoch)

    def _turn_to(self, context: Context, series: bytes) -> None:
        """Begin or go on with the running sum of `context`, and forget the stable ones."""
        count, total, first = 0, 0, context.counter
        kept: tuple[_Sum, ...] = ()
        epoch = context.epoch
        if self.count and self.epoch + HORIZON_LAG > epoch:
            for each in self.earlier:
                if each[0] == series:
                    _, _, count, total, first = each
                elif number(each[0], 0, _EPOCH_BYTES) + HORIZON_LAG > epoch:
                    kept += (each,)
            kept += ((self.series, self.last, self.count, self.total, self.first),)
        self.earlier, self.series = kept, series
        self.count, self.total, self.first = count, total, first
        if epoch > self.epoch:
            self.epoch = epoch
            self.latest = max(self.latest, self.epoch)

    def row_names(self) -> tuple[str, str]:
        """The names of its two rows."""
        if self.names is None:
            self.names = rows.KEY_MARK + self.name, rows.field_row(self.name, _KIND, WHOLE)
        return self.names

    def stored(self) -> tuple[bytes, bytes]:
        """What `Key.row` and `Value.row` would give."""
        heads, sums = [(self.head, _KIND)], [(self.last, self.count, self.total, 0, 0, self.first)]
        base = self.value - self.total
        for stamp in self.concurrent:
            heads.append((stamp, _KIND))
        for _, last, count, total, first in self.earlier:
            sums.append((last, count, total, 0, 0, first))
            base -= total
        deadlines = ((self.stated, _KIND, self.deadline, False),) if self.stated else ()
        return (
            _encode((heads, deadlines, (self.lease,) if self.lease else ())),
            _encode((None, _encode((b"%d" % base, (), sums)))),
        )


def counter_for(name: Name, lease: bytes, at: int | None, row: bytes | None, context: Context) -> Counter | None:
    """The counter for an addition that creates a key, or that finds a compact row with a settled integer."""
    if row is None:
        return Counter(name, 0, context.stamp, NEVER) if at == NEVER and not lease else None
    stamp, value = rows.compact_stamp(row), short_integer(part(row, row[0], len(row)))
    if at is not None or value == NO_INTEGER or (stamp and not rows.is_settled(stamp, context.epoch)):
        return None
    if lease != (stamp if row[1] else b""):
        return None
    return Counter(name, value, lease, rows.compact_deadline(row))
