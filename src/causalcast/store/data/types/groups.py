"""The consumer groups of a stream are further fields of it, so they are stored, sent and compared as entries are.

| field | value | of concurrent assignments |
|---|---|---|
| the group's *lease* | a mark that XGROUP CREATE assigns | all stay |
| its `GroupPosition` | which entries it has passed | they are joined |
| each consumer | its `ConsumerTimes` | the latest of each time counts |
| each pending entry | time, deliveries, consumer | the last, with the most deliveries; `ACKNOWLEDGED` beats all |

The state is a function of the writes and of happens-before. An assignment is *live* unless a later assignment or
removal of its field has seen it. Beside the lease, it must also have seen a live lease. So XGROUP DESTROY and DEL take
the concurrent reads with them, and leave a concurrent XGROUP CREATE. Once the live assignments of a field are stable,
only their result is kept, and of an acknowledgement nothing.

An entry of another site may arrive below IDs that a group has passed. So each entry names its *lane*, in which IDs
arrive in ascending order: the entries that one site has added since it last found no top of its own in the stream. A
position has bounds for each lane. Entries that nothing can overtake, such as those of a home, share `NO_LANE`.
"""

# Cython allows no decorator on the methods that it compiles to C.
# mypy: disable-error-code="explicit-override"

from __future__ import annotations

from functools import lru_cache
from operator import itemgetter
from typing import Any, Final, NamedTuple

import msgspec

from causalcast.datatypes.core.timeline import EPOCH_AT, ORIGIN_AT, Timestamp, dot_of
from causalcast.datatypes.crdts.cell import Cell
from causalcast.store.data.types.chunks import ChunkedMap
from causalcast.store.primitives import big_endian, joined, number

ID_BYTES: Final = 16
NO_ID: Final = bytes(ID_BYTES)
LAST_ID: Final = b"\xff" * ID_BYTES
GROUPS: Final = NO_ID + b"\xff"
"""How the fields of groups begin. They sort after the tops, which end in UTF-8, and before all entries."""
BEFORE_ENTRIES: Final = GROUPS + b"\xff"
LEASE = b"a"
POSITION = b"b"
CONSUMER = b"c"
PENDING = b"p"
"""The sorts of fields. One follows the group's name, and the consumer's name or the entry's ID follows it."""
LEASED: Final = b"\1"
ACKNOWLEDGED: Final = b""
"""Assigned to a pending entry, it removes that and the deliveries and claims that have not seen it."""
NO_LANE: Final = b""
UNKNOWN: Final = -1
NEVER_ACTIVE: Final = -1
_NAME_AT: Final = len(GROUPS) + 4


def is_of_group(field: bytes) -> bool:
    """Return whether a field of a stream belongs to a group."""
    return len(field) > ID_BYTES and field[ID_BYTES] == 0xFF


def prefix_for(name: bytes) -> bytes:
    """Return how the fields of a group begin."""
    return GROUPS + len(name).to_bytes(4) + name


def parse(field: bytes) -> tuple[bytes, bytes, bytes]:
    """Return the name of a field's group, its sort, and the consumer or ID."""
    at = _sort_at(field)
    return field[_NAME_AT:at], field[at : at + 1], field[at + 1 :]


def lease_of(field: bytes) -> bytes:
    """Return the field of the lease that a field of a group depends on."""
    return joined(field[: _sort_at(field)], LEASE)


def _sort_at(field: bytes) -> int:
    return _NAME_AT + number(field, _NAME_AT - 4, _NAME_AT)


def preceding(entry_id: bytes) -> bytes:
    """Return the ID before another, or empty bytes for `NO_ID`."""
    return b"" if entry_id == NO_ID else (int.from_bytes(entry_id) - 1).to_bytes(ID_BYTES)


def delivery(at_ms: int, count: int, consumer: bytes) -> bytes:
    """Return the value of a pending entry."""
    return joined(joined(big_endian(at_ms, 8), big_endian(count, 8)), consumer)


def parse_delivery(value: bytes) -> tuple[int, int, bytes]:
    """Return the time, the number of deliveries and the consumer from the value of a pending entry."""
    return number(value, 0, 8), number(value, 8, 16), value[16:]


class ConsumerTimes(NamedTuple):
    """Redis's `seen-time` and `active-time` of a consumer, in milliseconds."""

    seen_ms: int
    """When the consumer last tried to read or to claim."""
    active_ms: int
    """When an entry last became pending for the consumer, or `NEVER_ACTIVE`."""

    def dump(self) -> bytes:
        """Return the value of the consumer's field. Equal times are written once; two times need store format 3."""
        seen = self.seen_ms.to_bytes(8)
        return seen if self.active_ms == self.seen_ms else seen + self.active_ms.to_bytes(8, signed=True)


def load_times(value: bytes) -> ConsumerTimes:
    """Return the times that `ConsumerTimes.dump` has encoded."""
    return ConsumerTimes(int.from_bytes(value[:8]), int.from_bytes(value[-8:], signed=True))


class GroupPosition:
    """The entries that a reader has passed. An entry is *new* if it lies above its lane's start and in no span."""

    __slots__ = ("floor", "generation", "lanes", "last", "read")

    def __init__(self, generation: int, last: bytes, read: int, floor: bytes, lanes: dict[bytes, list[bytes]]) -> None:
        self.generation = generation
        """Each XGROUP SETID raises it, and so beats the reads that it has not seen."""
        self.last = last
        self.read = read
        """Redis's `last-delivered-id` and `entries-read`."""
        self.floor = floor
        """The start of the lanes that are not listed."""
        self.lanes = lanes
        """The start, then the ascending bounds of the spans that were delivered, each without its lower bound."""

    def dump(self) -> bytes:
        """Return the value of its field. Equal positions have equal bytes."""
        lanes = dict(sorted(self.lanes.items()))
        return _encode((self.generation, self.last, self.read, self.floor, lanes))

    def gaps(self, lane: bytes) -> list[tuple[bytes, bytes]]:
        """Return the ranges of a lane's new IDs, each without its lower bound."""
        bounds = self.lanes.get(lane) or [self.floor]
        gaps = []
        for at in range(0, len(bounds) - 1, 2):
            if bounds[at] != bounds[at + 1]:
                gaps.append((bounds[at], bounds[at + 1]))
        gaps.append((bounds[-1], LAST_ID))
        return gaps

    def advance(self, to: bytes, ends: dict[bytes, bytes]) -> None:
        """Pass the entries up to an ID. `ends` has the last known ID of each lane; the other lanes are forgotten."""
        lanes = {}
        for lane, end in ends.items():
            bounds = self.lanes.get(lane) or [self.floor]
            high = min(to, end)
            if high > bounds[-1]:
                bounds = [bounds[0], bounds[0], high]
            elif high > bounds[0] and (bounds[1] != bounds[0] or high > bounds[2]):
                bounds = _united(bounds[0], [bounds, [bounds[0], bounds[0], high]])
            lanes[lane] = bounds
        self.lanes = lanes
        self.last = max(self.last, to)


_encode: Final = msgspec.msgpack.Encoder().encode
_decode: Final = msgspec.msgpack.Decoder(tuple[int, bytes, int, bytes, dict[bytes, list[bytes]]]).decode


def load_position(value: bytes) -> GroupPosition:
    """Return the position that `GroupPosition.dump` has encoded."""
    return GroupPosition(*_decode(value))


def _united(start: bytes, several: list[list[bytes]]) -> list[bytes]:
    """Return the bounds of a lane that has all spans of several."""
    bounds = [start]
    for low, high in sorted([span for each in several for span in zip(each[1::2], each[2::2], strict=True)]):
        if len(bounds) > 1 and low <= bounds[-1]:
            bounds[-1] = max(bounds[-1], high)
        else:
            bounds += low, high
    return bounds


def _joined(positions: list[GroupPosition]) -> GroupPosition:
    """Return the position that has the lowest starts, and all spans, of those of the newest generation."""
    generation = max([each.generation for each in positions])
    positions = [each for each in positions if each.generation == generation]
    last, read = max([(each.last, each.read) for each in positions])
    result = GroupPosition(generation, last, read, min([each.floor for each in positions]), {})
    for lane in sorted({lane for each in positions for lane in each.lanes}):
        several = [each.lanes.get(lane) or [each.floor] for each in positions]
        result.lanes[lane] = _united(min([bounds[0] for bounds in several]), several)
    return result


class GroupCell(Cell):
    """The unsettled assignments of one field of a consumer group.

    Each assignment is a value, or a list of the value and the timestamps of the unsettled leases of other sites that
    the assignment has seen.
    """

    def _start(self) -> Any:
        if not self.assigned:
            return self.base
        ordered = self.assigned if len(self.assigned) == 1 else sorted(self.assigned, key=itemgetter(0))
        return self.merged([value if type(value) is bytes else value[0] for _, value in ordered])

    def merged(self, values: list[bytes]) -> bytes | None:
        """Return the result of concurrent values, which are in arbitration order."""
        return max(values)

    def keep(self, leases: list[Timestamp]) -> None:
        """Drop the assignments that have seen none of these leases."""
        dots = [dot_of(lease) for lease in leases]
        lost = set()
        for timestamp, value in self.assigned:
            origin, counter = dot_of(timestamp)
            own = any(origin == its_origin and counter >= its_counter for its_origin, its_counter in dots)
            if not own and (type(value) is bytes or set(leases).isdisjoint(value[1:])):
                lost.add(timestamp)
        self.discard(lost.__contains__)


class _PositionCell(GroupCell):
    """The cell of a group's position.

    Concurrent positions are joined, so an entry that any site has delivered is not new.
    """

    def merged(self, values: list[bytes]) -> bytes | None:
        return values[0] if len(values) == 1 else _joined(list(map(load_position, values))).dump()


class _ConsumerCell(GroupCell):
    """The cell of a consumer. A read that finds nothing does not hide a concurrent one that gets entries."""

    def merged(self, values: list[bytes]) -> bytes | None:
        if len(values) == 1:
            return values[0]
        times = list(map(load_times, values))
        return ConsumerTimes(max([each.seen_ms for each in times]), max([each.active_ms for each in times])).dump()


class _PendingCell(GroupCell):
    """The cell of a pending entry. An acknowledgement beats concurrent deliveries and claims."""

    def merged(self, values: list[bytes]) -> bytes | None:
        if ACKNOWLEDGED in values:
            return None
        at_ms, _, consumer = parse_delivery(values[-1])
        return delivery(at_ms, max([parse_delivery(each)[1] for each in values]), consumer)


class Acknowledgement(_PendingCell):
    """The cell of a field with one acknowledgement and nothing else. Those of a batch share it, so it never changes."""

    def settle(self, horizon: int) -> bool:
        return number(self.assigned[0][0], EPOCH_AT, ORIGIN_AT) <= horizon

    def own(self) -> GroupCell:
        """Return an equal cell that can be changed."""
        return _PendingCell(None, self.assigned[:])


@lru_cache(maxsize=8)
def acknowledgement(timestamp: Timestamp) -> Acknowledgement:
    """Return the cell for the acknowledgements with a timestamp."""
    return Acknowledgement(None, [(timestamp, ACKNOWLEDGED)])


_CELLS: Final = {LEASE: GroupCell, POSITION: _PositionCell, CONSUMER: _ConsumerCell, PENDING: _PendingCell}


def cell_type_of(field: bytes) -> type[GroupCell]:
    """Return the type of cell for a field of a group."""
    at = _sort_at(field)
    return _CELLS[field[at : at + 1]]


def index(groups: dict[bytes, ConsumerGroup], field: bytes, old: bytes | None, new: bytes | None) -> None:
    """Have a stream's groups, by name, follow the change of a field."""
    name = field[_NAME_AT : _sort_at(field)]
    group = groups.get(name)
    if group is None:
        group = ConsumerGroup(name)
        groups[name] = group
    group.swap(field, old, new)
    if not group.fields:
        del groups[name]


class ConsumerGroup:
    """The index of one consumer group's fields. Commands read it, and only its `Stream` writes it, through `swap`."""

    __slots__ = ("_position", "exists", "fields", "owned", "prefix", "served")

    def __init__(self, name: bytes) -> None:
        self.prefix = prefix_for(name)
        self.exists = False
        """Whether the group has a lease, so that commands see it."""
        self.fields = 0
        """The number of the stream's fields that belong to this group. The index is dropped at 0."""
        self._position: bytes | None = None
        self.served: dict[bytes, ConsumerTimes] = {}
        """By consumer, when it was last seen and last active."""
        self.owned: dict[bytes, ChunkedMap] = {}
        """By consumer, the IDs of its pending entries, if it has any."""

    def position(self) -> GroupPosition:
        """Return a copy of the position."""
        return GroupPosition(0, NO_ID, UNKNOWN, NO_ID, {}) if self._position is None else load_position(self._position)

    def consumers(self) -> list[bytes]:
        """Return the names of the consumers. One that a site has deleted stays while it has pending entries."""
        return sorted({*self.served, *self.owned})

    def pending(self) -> int:
        """Return the number of pending entries, in O(consumers)."""
        return sum(map(len, self.owned.values()))

    def swap(self, field: bytes, old: bytes | None, new: bytes | None) -> None:
        """Follow the change of a field."""
        at = len(self.prefix)
        sort = field[at : at + 1]
        subject = field[at + 1 :]
        self.fields += (new is not None) - (old is not None)
        if sort == PENDING:
            before = None if old is None else old[16:]
            after = None if new is None else new[16:]
            if before == after:
                return
            if before is not None:
                ids = self.owned[before]
                ids.swap(subject, None)
                if not len(ids):
                    del self.owned[before]
            if after is not None:
                if after not in self.owned:
                    self.owned[after] = ChunkedMap()
                ids = self.owned[after]
                ids.swap(subject, b"")
        elif sort == POSITION:
            self._position = new
        elif sort == LEASE:
            self.exists = new is not None
        elif new is None:
            self.served.pop(subject, None)
        else:
            self.served[subject] = load_times(new)
