"""The types of values. Each is a map from fields to cells, and differs from the others only in its index.

A new type is a subclass of `Value` with a letter of its own in `KINDS`; replication and storage need no change.
"""

from __future__ import annotations

from itertools import filterfalse, repeat
from operator import itemgetter
from typing import TYPE_CHECKING, Any, ClassVar, Final, NamedTuple

import msgspec
from sortedcontainers import SortedList

from causalcast.datatypes.core.timeline import Timestamp, dot_of, epoch_of
from causalcast.store.data.operations import NEVER, SERIAL_BYTES, PushedPositions
from causalcast.store.data.types import groups
from causalcast.store.data.types.cells import BytesCell, ScoreCell
from causalcast.store.data.types.chunks import ChunkedMap
from causalcast.store.data.types.field_deadlines import TimedCell, value_of
from causalcast.store.data.types.groups import (
    NO_ID,
    Acknowledgement,
    ConsumerGroup,
    acknowledgement,
    cell_type_of,
    index,
    is_of_group,
    lease_of,
)
from causalcast.store.data.types.pages import MAX_UNPAGED_BYTES, paged_size, unpaged
from causalcast.store.data.types.score_order import ScoreOrder
from causalcast.store.primitives import number, total_length

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from causalcast.datatypes.core.timeline import Context
    from causalcast.datatypes.crdts.cell import Cell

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


class Hash(Value):
    """A hash. The value of a field is its bytes, or a pair of these and the field's deadline."""

    __slots__ = ()
    kind = "h"
    title = "hash"


class Set(Value):
    """A set. Its members are fields with empty values."""

    __slots__ = ()
    kind = "u"
    title = "set"


class SortedSet(Value):
    """A sorted set. Its members are fields, and their scores the values.

    `order` has a pair of score and member for each of `items`. A change, a rank or a position costs O(log n).
    """

    __slots__ = ("order",)
    kind = "z"
    title = "zset"
    cell_type = ScoreCell

    def __init__(self, items: dict[bytes, Any] | None = None, size: int = 0) -> None:
        Value.__init__(self, items, size)
        self.order = ScoreOrder(zip(self.items.values(), self.items, strict=True))

    def containers(self) -> list[object]:
        return [*Value.containers(self), self.order]

    def clear(self) -> None:
        Value.clear(self)
        self.order.clear()

    def bound_at(self, rank: int) -> Any:
        """Return the score and the member at a rank."""
        return self.order[rank]

    def ranks(self, low: Any, high: Any) -> range:
        """Return the ranks of a range."""
        return range(self.order.bisect_left(low), self.order.bisect_right(high))

    def fields_at(self, ranks: range) -> Iterator[bytes]:
        """Return the members at ascending ranks. Nothing may be written meanwhile."""
        return map(itemgetter(1), self.order.islice(ranks.start, ranks.stop))

    def lies_in(self, field: bytes, low: Any, high: Any) -> bool:
        """Return whether a member's score puts it into a range."""
        return field in self.items and low <= (self.items[field], field) <= high

    def take(self, low: Any, high: Any) -> SortedSet:
        """Take out a range whose members have no cells, and return it as a value. It costs two lookups for each."""
        taken = SortedSet()
        taken.order = self.order.take(low, high)
        members = list(map(itemgetter(1), taken.order))
        taken.items = dict(zip(members, map(self.items.pop, members), strict=True))
        taken.size = self.overhead * len(members) + sum(map(len, members))
        if self.unsettled:
            timestamped = list(filter(self.unsettled.__contains__, members))
            taken.unsettled = dict(zip(timestamped, map(self.unsettled.pop, timestamped), strict=True))
        self.size -= taken.size
        if self._pool is not None and len(self._pool) > 2 * len(self.items):
            self._pool = None
        return taken

    def put_back(self, taken: Any) -> None:
        """Undo `take`."""
        self.order.put_back(taken.order)
        self.items.update(taken.items)
        self.unsettled.update(taken.unsettled)
        self.size += taken.size
        self._pool = None

    def show_all(self, fields: list[bytes], values: list[Any]) -> None:
        Value.show_all(self, fields, values)
        self.order.update(zip(values, fields, strict=True))

    def _insert_all(self, changes: dict[bytes, Any]) -> bool:
        if not Value._insert_all(self, changes):
            return False
        self.order.add_all(zip(changes.values(), changes, strict=True))
        return True

    def _swap(self, field: bytes, value: Any) -> Any:
        old = Value._swap(self, field, value)
        if old != value:
            if old is not None:
                self.order.remove((old, field))
            if value is not None:
                self.order.add((value, field))
        return old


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


class List(Ordered):
    """A list. Its fields are `list_positions`, and their values are the elements."""

    __slots__ = ("pushed",)
    kind = "l"
    title = "list"

    def __init__(self, items: dict[bytes, Any] | None = None, size: int = 0) -> None:
        Ordered.__init__(self, items, size)
        self.pushed: dict[bytes, Timestamp] = {}
        """The timestamps of unsettled long pushes, by their positions without the serial number.

        Each stands for an entry in `unsettled` for every element of its push that has none. A write that has seen the
        push needs no such entries, and no other write can name these positions.
        """

    def plain(self) -> Any:
        return self.items.values_between(0, len(self.items))

    def _insert_all(self, changes: dict[bytes, Any]) -> bool:
        positions = list(changes)
        if positions != sorted(positions) or self.items.has_any_between(positions[0], positions[-1]):
            return False
        self.items.insert_run(positions, list(changes.values()))
        return True

    def add_pushed(self, positions: PushedPositions, elements: list[bytes], timestamp: Timestamp) -> None:
        """Add the elements of a push, whose positions are new."""
        self.items.insert_pushed(positions, elements)
        self.size += len(positions.first) * len(elements) + total_length(elements)
        self.pushed[positions.first[:-SERIAL_BYTES]] = timestamp

    def remove_added(self, fields: list[bytes] | PushedPositions) -> None:
        low = fields[0]
        high = fields[-1]
        self.size -= self.items.take(low, high).size()
        for field in list(self.unsettled) if len(self.unsettled) < len(fields) else fields:
            if low <= field <= high:
                self.unsettled.pop(field, None)

    def stamp_unseen(self, context: Context) -> None:
        """Enter the elements of the pushes that `context` has not seen in `unsettled`."""
        for stem in [stem for stem, timestamp in self.pushed.items() if not context.saw(timestamp)]:
            timestamp = self.pushed.pop(stem)
            for field in self.items.fields_after(stem, stem + b"\xff" * SERIAL_BYTES, len(self.items)):
                self.unsettled.setdefault(field, timestamp)

    def settle_pushes(self, horizon: int) -> None:
        """Drop the stable timestamps of `pushed`. Call it before `settle`, which drops those of later writes."""
        self.pushed = {stem: timestamp for stem, timestamp in self.pushed.items() if epoch_of(timestamp) > horizon}

    def remember(self, field: bytes) -> tuple[Any, Timestamp | Cell | None]:
        value, found = Value.remember(self, field)
        if self.pushed and found is None and value is not None:
            return value, self.pushed.get(field[:-SERIAL_BYTES])
        return value, found

    def row(self, field: bytes) -> bytes | None:
        if not self.pushed or field in self.unsettled:
            return Value.row(self, field)
        value = self.items.get(field)
        return None if value is None else msgspec.msgpack.encode((value, self.pushed.get(field[:-SERIAL_BYTES])))

    def take(self, low: Any, high: Any) -> Any:
        taken = Ordered.take(self, low, high)
        taken.pushed = self.pushed.copy()
        return taken

    def put_back(self, taken: Any) -> None:
        Ordered.put_back(self, taken)
        self.pushed.update(taken.pushed)


class StreamValue(Ordered):
    """A stream.

    Each entry is a field of 16 bytes, its ID. Longer fields sort before the entries: each site's *top*, and the fields
    of `groups`.

    A top keeps an emptied stream alive and its IDs from being given again. It is the last ID that its site gave. In
    format 2 there follow how many entries the site has added (8 bytes), the greatest ID that it has deleted, and its
    lane. An entry is its words in MessagePack, after `LANE_MARK` and its lane if it has one.
    """

    __slots__ = ("_lanes", "by_name", "first", "laneless_end", "tops")
    kind = "x"
    title = "stream"
    ID_BYTES: ClassVar[int] = groups.ID_BYTES

    def __init__(self, items: dict[bytes, Any] | None = None, size: int = 0) -> None:
        Ordered.__init__(self, items, size)
        self.tops: dict[bytes, bytes] = dict(self.items.between(0, self.items.rank(groups.GROUPS))) if items else {}
        """The fields of the tops, with their values."""
        self.first = len(self.tops)
        """The rank of the first entry."""
        self.by_name: dict[bytes, ConsumerGroup] = {}
        """The index of each consumer group, by the group's name."""
        self.laneless_end = NO_ID
        """An ID above which every entry has a lane."""
        self._lanes: dict[bytes, ChunkedMap] | None = None if items else {}

    def containers(self) -> list[object]:
        return [*Value.containers(self), self.tops, self.by_name, self._lanes]

    def clear(self) -> None:
        Value.clear(self)
        self.first = 0
        self.tops = {}
        self.by_name = {}
        self.laneless_end = NO_ID
        self._lanes = {}

    @staticmethod
    def text(field: bytes) -> bytes:
        """Return an ID as clients write it."""
        return b"%d-%d" % (number(field, 0, 8), number(field, 8, 16))

    @staticmethod
    def words(entry: bytes) -> list[bytes]:
        """Return the fields and values of an entry, in turn."""
        return _decode_words(entry[1 + LANE_BYTES :] if entry[0] == _LANE_MARK else entry)

    @classmethod
    def top_field(cls, site: str) -> bytes:
        """Return the field for the last ID that `site` gave."""
        return NO_ID + site.encode()

    @staticmethod
    def top_value(last: bytes, added: int, deleted: bytes, lane: bytes = b"") -> bytes:
        """Return a top of format 2."""
        return b"".join((last, added.to_bytes(8), deleted, lane))

    @property
    def length(self) -> int:
        """The number of entries."""
        return len(self.items) - self.first

    @property
    def top(self) -> bytes:
        """The greatest ID ever given."""
        top = self.items.at(len(self.items) - 1)[0] if self.length else NO_ID
        for each in self.tops.values():
            top = max(top, each[:16])
        return top

    @property
    def added(self) -> int:
        """How many entries were ever added. Those of format 1 count while they are here."""
        added = 0
        for top in self.tops.values():
            added += int.from_bytes(top[16:24])
        return max(added, self.length)

    @property
    def deleted(self) -> bytes:
        """The greatest ID that XDEL has removed."""
        deleted = NO_ID
        for top in self.tops.values():
            deleted = max(deleted, top[24:40])
        return deleted

    @property
    def has_had_lanes(self) -> bool:
        """Whether some site has added entries in a lane, be they gone by now."""
        return any(top[40:] for top in self.tops.values())

    def lanes(self) -> dict[bytes, ChunkedMap]:
        """Return the IDs of the entries of each lane but `NO_LANE`."""
        if self._lanes is None:  # the view of a packed row
            self._lanes = {}
            for field, entry in self.items.after(groups.BEFORE_ENTRIES):
                self._index_entry(field, None, entry)
        return self._lanes

    def plain(self) -> Any:
        return self.top, [(field, self.words(entry)) for field, entry in self.items.after(groups.BEFORE_ENTRIES)]

    def shown_groups(self) -> list[tuple[bytes, ConsumerGroup]]:
        """Return the groups with their names, in order."""
        return [(name, self.by_name[name]) for name in sorted(self.by_name) if self.by_name[name].exists]

    def leases(self) -> list[bytes]:
        """Return the fields of the groups' leases."""
        return [group.prefix + groups.LEASE for _, group in self.shown_groups()]

    def cell(self, field: bytes) -> Cell:
        if is_of_group(field):
            found = self.unsettled.get(field)
            if type(found) is Acknowledgement:
                self.unsettled[field] = found.own()
            elif found is None or isinstance(found, bytes):
                value = self.items.get(field)
                self.unsettled[field] = cell_type_of(field)(value, [(found, value)] if found else [])
        return Value.cell(self, field)

    def restore(self, field: bytes, row: bytes, horizon: int) -> None:
        if is_of_group(field) and (stored := msgspec.msgpack.decode(row))[0] is None:
            cell = cell_type_of(field).load(stored[1])
            self.revert(field, cell.value, cell)
        else:
            Value.restore(self, field, row, horizon)

    def show_all(self, fields: list[bytes], values: list[Any]) -> None:
        """As for a list. The fields must be those of entries."""
        Ordered.show_all(self, fields, values)
        for field, entry in zip(fields, values, strict=True):
            self._index_entry(field, None, entry)

    def assign(self, field: bytes, value: Any, observed: Any, context: Context) -> None:
        """Assign a field. A write to a consumer group counts only if it has seen a live lease of that group."""
        if value is not None and is_of_group(field) and (lease := lease_of(field)) != field:
            seen = []
            if lease in self.unsettled:
                seen = list(filter(context.saw, self._timestamps(lease)))
                value = value if seen else None
                seen = [timestamp for timestamp in seen if dot_of(timestamp)[0] != context.origin]
            elif context.missed and lease not in self.items:
                value = None
            found = self.unsettled.get(field)
            replaces = found is None or (type(found) is bytes and (not context.missed or context.saw(found)))
            if replaces and value is not None and not seen:
                self.unsettled[field] = context.timestamp if value else acknowledgement(context.timestamp)
                self.show(field, value or None)
                return
            if seen or value == groups.ACKNOWLEDGED:
                cell = self.cell(field)
                cell.assign([value, *seen] if seen else value, None, context)
                self.show(field, cell.value)
                return
        Value.assign(self, field, value, observed, context)

    def _insert_all(self, changes: dict[bytes, Any]) -> bool:
        """Refuse, since the fields of a stream depend on each other."""
        return False

    def take(self, low: Any, high: Any) -> Any:
        """Take out a range of entries, or all fields of one group."""
        taken = Ordered.take(self, low, high)
        if is_of_group(low):
            name = groups.parse(low)[0]
            taken.by_name = {name: self.by_name.pop(name)} if name in self.by_name else {}
            taken.first = len(taken.items)
            self.first -= taken.first
            return taken
        taken.laneless_end = self.laneless_end  # `clear` may forget it before `put_back`
        lanes = self.lanes()
        for lane, ids in list(lanes.items()):
            if taken_ids := ids.take(low, high):
                taken.lanes()[lane] = taken_ids
            if not ids:
                del lanes[lane]
        return taken

    def put_back(self, taken: Any) -> None:
        Ordered.put_back(self, taken)
        self.by_name.update(taken.by_name)
        self.first += taken.first
        for lane, ids in taken.lanes().items():
            self.lanes().setdefault(lane, ChunkedMap()).put_back(ids)
        self.laneless_end = max(self.laneless_end, taken.laneless_end)

    def _timestamps(self, field: bytes) -> list[Timestamp]:
        found = self.unsettled.get(field)
        return [] if found is None else [found] if isinstance(found, bytes) else found.timestamps()

    def prune(self, prefix: bytes, changing: Callable[[bytes], None]) -> None:
        """Drop from the fields with this prefix what has no lease left, after a write has removed those it saw."""
        fields = {field for field in self.unsettled if field.startswith(prefix)}
        fields.update([field for field, _ in self.items.after(prefix, prefix + b"\xff")])
        for field in sorted(fields):
            if (lease := lease_of(field)) == field:
                continue
            changing(field)
            if field in self.unsettled and (leases := self._timestamps(lease)):
                cell: Any = self.cell(field)
                cell.keep(leases)
                self.show_rest(field, cell)
            else:
                self.revert(field, None, None)

    def _swap(self, field: bytes, value: Any) -> Any:
        items: ChunkedMap = self.items
        old = items.swap(field, value)
        if len(field) == len(NO_ID):
            self._index_entry(field, old, value)
        elif old is not value:
            self.first += (value is not None) - (old is not None)
            if is_of_group(field):
                index(self.by_name, field, old, value)
            elif value is None:
                del self.tops[field]
            else:
                self.tops[field] = value
        return old

    def _index_entry(self, field: bytes, old: bytes | None, new: bytes | None) -> None:
        """Update the lanes and `laneless_end` for an entry that has changed."""
        lanes = self._lanes
        assert lanes is not None
        if old is not None and old[0] == _LANE_MARK:
            lane = old[1 : 1 + LANE_BYTES]
            lanes[lane].swap(field, None)
            if not lanes[lane]:
                del lanes[lane]
        if new is not None and new[0] == _LANE_MARK:
            lane = new[1 : 1 + LANE_BYTES]
            if lane not in lanes:
                lanes[lane] = ChunkedMap()
            lanes[lane].swap(field, b"")
        elif new is not None and field > self.laneless_end:
            self.laneless_end = field


LANE_MARK: Final = b"\xc1"
"""MessagePack never uses this byte."""
LANE_BYTES: Final = 4
_LANE_MARK: Final = LANE_MARK[0]
_decode_words: Final = msgspec.msgpack.Decoder(list[bytes]).decode
KINDS: Final[dict[str, type[Value]]] = {each.kind: each for each in (String, Hash, Set, SortedSet, List, StreamValue)}
