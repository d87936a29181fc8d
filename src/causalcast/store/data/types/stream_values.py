"""A stream as a `Value`: its entries, tops and lanes, and the index of its consumer groups."""

# Cython allows no decorator on the methods that it compiles to C.
# mypy: disable-error-code="explicit-override"

from __future__ import annotations

from collections.abc import Callable
from typing import Any, ClassVar, Final

import msgspec

from causalcast.datatypes.core.timeline import Context, Timestamp, dot_of
from causalcast.datatypes.crdts.cell import Cell
from causalcast.store.data.types import groups
from causalcast.store.data.types.chunks import ChunkedMap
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
from causalcast.store.data.types.values import Ordered, Value
from causalcast.store.primitives import number

LANE_MARK: Final = b"\xc1"
"""MessagePack never uses this byte."""
LANE_BYTES: Final = 4
_LANE_MARK: Final = LANE_MARK[0]
_decode_words: Final = msgspec.msgpack.Decoder(list[bytes]).decode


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
