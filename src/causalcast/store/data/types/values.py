"""What all types of values share, and strings. Each type maps fields to cells, and differs only in its index.

A new type is a subclass of `Value` with a letter of its own in `kinds.KINDS`; replication and storage need no change.
"""

# Cython allows no decorator on the methods that it compiles to C.
# mypy: disable-error-code="explicit-override"

from __future__ import annotations

from collections.abc import Callable, Iterator
from itertools import filterfalse, repeat
from operator import itemgetter
from typing import Any, ClassVar, Final, NamedTuple

import msgspec
from sortedcontainers import SortedList

from causalcast.datatypes.core.timeline import Context, Timestamp, epoch_of
from causalcast.datatypes.crdts.cell import Cell
from causalcast.store.data.operations import NEVER, PushedPositions
from causalcast.store.data.types.cells import BytesCell
from causalcast.store.data.types.chunks import ChunkedMap
from causalcast.store.data.types.field_deadlines import TimedCell, value_of
from causalcast.store.data.types.pages import MAX_UNPAGED_BYTES, paged_size, unpaged

FIELD_OVERHEAD: Final = 150
"""Estimated bytes of memory for a field beside its data."""
DEADLINE_OVERHEAD: Final = 150
"""Estimated bytes of memory for the deadline of a field."""
WHOLE: Final = b""
"""The only field of a string."""


class _FieldRow(NamedTuple):
    value: bytes | float | tuple[bytes, int] | None
    found: bytes | None
    stated: tuple[tuple[bytes, int, bool], ...] | None = None


_decode_row: Final = msgspec.msgpack.Decoder(_FieldRow).decode
_decode_plain_rows: Final = msgspec.msgpack.Decoder(list[tuple[bytes | float, bytes | None]]).decode
"""Decodes an array of rows that have only a value and a timestamp."""
_ARRAY_32: Final = b"\xdd"


def plain_rows(values: list[Any], timestamp: Timestamp) -> Iterator[bytes]:
    """Return what `Value.row` does for fields that have these values, one timestamp, and no cell."""
    return map(msgspec.msgpack.encode, zip(values, repeat(timestamp)))


class Value:
    """A value maps fields to their values. Commands read `items`, and only the key space writes.

    Invariants:

    - `items` has the current value of every field that has one, except that of the fields in `outdated`.
    - A field is in `unsettled` while a concurrent write may still need its metadata. It may then be missing from
      `items`. `List.pushed` is the one exception.
    - Only `show` changes single `items`. It keeps `size`, `expiring` and the index of a subclass in step.

    Lists, streams and sorted sets have an order, and equal methods for its ranges: `bound_at`, `ranks`, `fields_at`,
    `lies_in`, `take` and `put_back`. A range includes both its bounds.
    """

    __slots__ = ("_pool", "expiring", "items", "outdated", "size", "unsettled")

    kind: ClassVar[str] = ""
    title: ClassVar[str] = ""
    cell_type: ClassVar[type[Cell]] = BytesCell
    overhead: ClassVar[int] = FIELD_OVERHEAD

    def __init__(self, items: dict[bytes, Any] | None = None, size: int = 0) -> None:
        """Make an empty value, or the settled value with these few fields."""
        self.items: Any = {} if items is None else items
        """The fields with their values: a dict, or a `ChunkedMap` for a list or a stream."""
        self.unsettled: dict[bytes, Timestamp | Cell] = {}
        """The metadata by field. A bare timestamp stands for a cell with one assignment and nothing else."""
        self.outdated: set[bytes] | None = None
        """Fields whose `items` await `refresh`. A late patch replays those after it, and partitions make many late."""
        self.size = size
        """The estimated bytes of memory of `items`."""
        self._pool: list[bytes] | None = None
        """The fields from which `pick` and `scattered` draw. It may include removed ones."""
        self.expiring: SortedList[tuple[int, bytes]] | None = None
        """Deadline and field for each of `items` that is a pair, if there is one. Only a hash has such."""

    def containers(self) -> list[object]:
        """Return the containers of this value, which are to be hidden from the garbage collector."""
        return [self.items, self.unsettled, self.outdated, self._pool, self.expiring]

    def __len__(self) -> int:
        return len(self.items)

    def plain(self) -> Any:
        """Return the content without metadata, in an order that is the same at every site."""
        return sorted(self.items.items())

    def fields(self) -> list[bytes]:
        """Return all fields that have a row, shown or not."""
        return [*self.items, *filterfalse(self.items.__contains__, self.unsettled)]

    def cell(self, field: bytes) -> Cell:
        """Return the cell of a field, which is made if necessary. After changing it, pass its value to `show`."""
        found = self.unsettled.get(field)
        if found is None or isinstance(found, bytes):
            value = self.items.get(field)
            if type(value) is tuple:
                assigned = [(found, value[0])] if found else []
                stated = (found or b"", value[1], bool(found))
                found = TimedCell(value[0], assigned, stated=(stated,))
            else:
                found = self.cell_type(value, [(found, value)] if found else [])
            self.unsettled[field] = found
        return found

    def timed_cell(self, field: bytes) -> TimedCell:
        """Return the cell of a field as one that can take a deadline."""
        cell = self.cell(field)
        if not isinstance(cell, TimedCell):
            cell = TimedCell.of(cell)
            self.unsettled[field] = cell
        return cell

    def overdue(self, now: int) -> int:
        """Return the number of fields whose deadlines have passed."""
        return 0 if self.expiring is None else self.expiring.bisect_left((now, b""))

    def next_deadline(self, now: int) -> int:
        """Return the earliest deadline of a field that has not passed, or `NEVER`."""
        return NEVER if self.expiring is None else next(self.expiring.irange((now, b"")), (NEVER,))[0]

    def patches(self, field: bytes) -> int:
        """Return the number of a field's unsettled patches."""
        found = self.unsettled.get(field)
        return 0 if found is None or isinstance(found, bytes) else len(found.patches)

    def assign(self, field: bytes, value: Any, observed: Any, context: Context) -> None:
        """Replace by `value` the writes to a field that `context` has seen. `None` only removes them."""
        found = self.unsettled.get(field)
        if found is None or (type(found) is bytes and (not context.missed or context.saw(found))):
            if value is None:
                self.unsettled.pop(field, None)
            else:
                self.unsettled[field] = context.timestamp
            self.show(field, value)
            return
        cell = self.timed_cell(field) if type(value) is tuple else self.cell(field)
        if value is None:
            cell.reset(observed, context)
        else:
            cell.assign(value, observed, context)
        self.show_rest(field, cell)

    def add_all(self, changes: dict[bytes, Any], timestamp: Timestamp) -> bool:
        """Try to do `assign` for many fields at once, and return whether that was possible.

        No field may have a value or metadata yet, and `changes` may have no removal and no deadline.
        """
        value_types = set(map(type, changes.values()))
        is_plain = value_types in ({bytes}, {float})
        if not (is_plain and self.unsettled.keys().isdisjoint(changes) and self._insert_all(changes)):
            return False
        self.unsettled.update(dict.fromkeys(changes, timestamp))
        self.size += self.overhead * len(changes) + sum(map(len, changes))
        if bytes in value_types:
            self.size += sum(map(len, changes.values()))
        if self._pool is not None:
            self._pool.extend(changes)
            if len(self._pool) > 2 * len(self.items):
                self._pool = None
        return True

    def _insert_all(self, changes: dict[bytes, Any]) -> bool:
        """Try to add new fields to `items` and to any index, and return whether that was possible."""
        if not self.items.keys().isdisjoint(changes):
            return False
        self.items.update(changes)
        return True

    def remove_added(self, fields: list[bytes] | PushedPositions) -> None:
        """Undo `add_all`, or `List.add_pushed`."""
        for field in fields:
            self.revert(field, None, None)

    def show_rest(self, field: bytes, cell: Cell) -> None:
        """Show what a removal has left of a cell. An empty one goes now: settling waits for absent sites."""
        self.show(field, value_of(cell))
        if not (cell.assigned or cell.sums or cell.patches or (type(cell) is TimedCell and cell.stated)):
            del self.unsettled[field]

    def show(self, field: bytes, value: Any) -> None:
        """Make `value` what commands read of a field. A field that stays keeps its position, on which cursors rely."""
        old = self._swap(field, value)
        growth = (len(value) if type(value) is bytes else 0) - (len(old) if type(old) is bytes else 0)
        if type(old) is tuple or type(value) is tuple:
            growth += self._index(field, old, value)
        elif not field:  # only a string has pages, and its field is `WHOLE`
            growth += paged_size(value) - paged_size(old)
        if old is None and value is not None:
            growth += self.overhead + len(field)
            if self._pool is not None:
                self._pool.append(field)
                if len(self._pool) > 2 * len(self.items):
                    self._pool = None
        elif value is None and old is not None:
            growth -= self.overhead + len(field)
        if growth:
            self.size += growth

    def _index(self, field: bytes, old: Any, value: Any) -> int:
        """Update `expiring` for a changed field, and return by how many bytes the fields with deadlines have grown."""
        order = SortedList() if self.expiring is None else self.expiring
        growth = 0
        if type(old) is tuple:
            order.remove((old[1], field))
            growth -= DEADLINE_OVERHEAD + len(old[0])
        if type(value) is tuple:
            order.add((value[1], field))
            growth += DEADLINE_OVERHEAD + len(value[0])
        self.expiring = order or None
        return growth

    def _swap(self, field: bytes, value: Any) -> Any:
        """Change a field in `items` and in any index, and return the value that it had."""
        items: dict[bytes, Any] = self.items
        if value is None:
            return items.pop(field, None)
        old = items.get(field)
        items[field] = value
        return old

    def clear(self) -> None:
        """Remove all fields, without the cost of taking each out of the index."""
        self.items = type(self.items)()
        self.unsettled.clear()
        self.size = 0
        self._pool = None
        self.expiring = None

    def refresh(self) -> None:
        """Replay the patches that have arrived out of order, so that `items` is up to date."""
        for field in self.outdated or ():
            if field in self.unsettled:
                self.show(field, value_of(self.cell(field)))
        self.outdated = None

    def remember(self, field: bytes) -> tuple[Any, Timestamp | Cell | None]:
        """Return the state of a field, for `revert`."""
        found = self.unsettled.get(field)
        if found is None or isinstance(found, bytes):
            return self.items.get(field), found
        return value_of(found), found.copy()

    def revert(self, field: bytes, value: Any, found: Timestamp | Cell | None) -> None:
        """Give a field an earlier state."""
        if found is None:
            self.unsettled.pop(field, None)
        else:
            self.unsettled[field] = found
        self.show(field, value)

    def compact(self) -> None:
        """Take less memory until the next write."""

    def pick(self, below: Callable[[int], int]) -> bytes:
        """Return a field chosen by the random numbers of `below`, in amortized constant time."""
        pool = self._filled_pool()
        at = below(len(pool))
        while pool[at] not in self.items:
            pool[at] = pool[-1]
            pool.pop()
            at = below(len(pool))
        return pool[at]

    def scattered(self, count: int) -> Iterator[list[bytes]]:
        """Yield all fields in groups of about `count`, each of which is spread evenly over old and new fields.

        Removed fields may be among them, and a field may come twice. Nothing may be written meanwhile.
        """
        pool = self._filled_pool()
        stride = len(pool) // count + 1
        return (pool[offset::stride] for offset in range(stride))

    def _filled_pool(self) -> list[bytes]:
        if self._pool is None:
            self._pool = list(self.items)
        return self._pool

    def settle(self, horizon: int) -> list[bytes]:
        """Drop stable metadata, and return the fields whose rows have become shorter."""
        self.refresh()
        shorter = []
        left: dict[bytes, Timestamp | Cell] = {}
        timestamp = None
        stable = False
        for field, found in self.unsettled.items():
            if isinstance(found, bytes):
                if found is not timestamp:  # the fields of a batch share it
                    timestamp = found
                    stable = epoch_of(found) <= horizon
                if not stable:
                    left[field] = found
            elif found.settle(horizon):
                shorter.append(field)
            else:
                left[field] = found
        self.unsettled = left
        return shorter

    def row(self, field: bytes) -> bytes | None:
        """Return the stored form of a field, or `None` if it has no state.

        The row has the value and its timestamp. For a field with a cell it has no value, the cell, and any statements
        of deadlines.
        """
        found = self.unsettled.get(field)
        value = self.items.get(field)
        if found is None or isinstance(found, bytes):
            return None if value is None else msgspec.msgpack.encode((value if field else unpaged(value), found))
        if type(found) is TimedCell:
            return msgspec.msgpack.encode((None, found.dump(), found.stated))
        return msgspec.msgpack.encode((None, found.dump()))

    def restore(self, field: bytes, row: bytes, horizon: int) -> None:
        """Set a field from what `row` returned. A timestamp up to the epoch `horizon` is dropped."""
        value, found, stated = _decode_row(row)
        if found and value is None:
            cell = self.cell_type.load(found)
            self.unsettled[field] = cell
            if stated is not None:
                cell = self.timed_cell(field)
                cell.stated = stated
            value = value_of(cell)
        elif found and epoch_of(found) > horizon:
            self.unsettled[field] = found
        self.show(field, value)

    def restore_timestamps(self, fields: list[bytes], rows: list[bytes], horizon: int) -> list[Any]:
        """Begin what `restore` does, for rows that have no cell and no deadline. Returns the values for `show_all`."""
        plain = _decode_plain_rows(b"".join([_ARRAY_32, len(rows).to_bytes(4), *rows]))
        timestamps = list(map(itemgetter(1), plain))
        # The fields of a batch share one object for their timestamp, as they did before they were stored.
        kept = {each: each for each in set(timestamps) if each and epoch_of(each) > horizon}
        if kept:
            self.unsettled.update(
                {field: kept[each] for field, each in zip(fields, timestamps, strict=True) if each in kept}
            )
        return list(map(itemgetter(0), plain))

    def show_all(self, fields: list[bytes], values: list[Any]) -> None:
        """`show` one new field or more, without deadlines."""
        self.items.update(zip(fields, values, strict=True))
        self._count_all(fields, values)

    def _count_all(self, fields: list[bytes], values: list[Any]) -> None:
        self.size += self.overhead * len(fields) + sum(map(len, fields))
        if type(values[0]) is bytes:
            self.size += sum(map(len, values))
        self._pool = None


class String(Value):
    """A string while it is edited or in conflict, or one that `is_large`; otherwise it is a compact row.

    The value of `WHOLE` is `bytes` or a `PagedString`.
    """

    __slots__ = ()
    kind = "s"
    title = "string"

    def is_large(self) -> bool:
        """Return whether the string is too long to be copied, or written to the journal, for each small edit."""
        return len(self.items.get(WHOLE, b"")) > MAX_UNPAGED_BYTES

    def plain(self) -> Any:
        return [(field, unpaged(value)) for field, value in self.items.items()]

    def settle(self, horizon: int) -> list[bytes]:
        """Drop stable metadata. The rows of a large string and of its patches stay: they give the same value."""
        shorter = Value.settle(self, horizon)
        return [] if self.is_large() else shorter


class Ordered(Value):
    """A value whose fields are kept sorted, in `ChunkedMap`."""

    __slots__ = ()
    overhead = 0

    def __init__(self, items: dict[bytes, Any] | None = None, size: int = 0) -> None:
        Value.__init__(self, items, size)
        self.items: ChunkedMap = ChunkedMap(items)

    def compact(self) -> None:
        self.items.close()

    def show_all(self, fields: list[bytes], values: list[Any]) -> None:
        """`show` one new field or more, which must ascend. No field that is here may lie between them."""
        self.items.insert_run(fields, values)
        self._count_all(fields, values)

    def bound_at(self, rank: int) -> Any:
        """Return the field at a rank."""
        return self.items.at(rank)[0]

    def ranks(self, low: Any, high: Any) -> range:
        """Return the ranks of a range."""
        return range(self.items.rank(low), self.items.rank(high + b"\0"))

    def fields_at(self, ranks: range) -> Iterator[bytes]:
        """Return the fields at ascending ranks. Nothing may be written meanwhile."""
        return map(itemgetter(0), self.items.between(ranks.start, ranks.stop))

    def lies_in(self, field: bytes, low: Any, high: Any) -> bool:
        """Return whether a field lies in a range, be it shown or not."""
        return bool(low <= field <= high)

    def take(self, low: Any, high: Any) -> Any:
        """Take out a range whose fields have no cells, and return it as a value.

        It costs a step for each chunk, and a scan of `unsettled`.
        """
        taken = type(self)()
        taken.items = self.items.take(low, high)
        takes_most = len(taken.items) > len(self.items)
        taken.size = self.size - self.items.size() if takes_most else taken.items.size()
        self.size -= taken.size
        unsettled = self.unsettled
        if takes_most:  # copying the smaller part leaves the freeing of the other to the taker
            self.unsettled = {field: found for field, found in unsettled.items() if not low <= field <= high}
            taken.unsettled = unsettled
        else:
            timestamped = [field for field in unsettled if low <= field <= high]
            taken.unsettled = dict(zip(timestamped, map(unsettled.pop, timestamped), strict=True))
        return taken

    def put_back(self, taken: Any) -> None:
        """Undo `take`."""
        self.items.put_back(taken.items)
        self.size += taken.size
        for field in taken.unsettled.keys() - self.unsettled.keys():
            self.unsettled[field] = taken.unsettled[field]

    def _swap(self, field: bytes, value: Any) -> Any:
        items: ChunkedMap = self.items
        return items.swap(field, value)
