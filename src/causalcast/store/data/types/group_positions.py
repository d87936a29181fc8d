"""This module finds the entries of a stream that a consumer group has not read, and keeps Redis's counters of it."""

from __future__ import annotations

from causalcast.store.data.types.groups import BEFORE_ENTRIES, LAST_ID, NO_ID, NO_LANE, UNKNOWN, GroupPosition
from causalcast.store.data.types.stream_values import LANE_MARK, StreamValue


def position_at(stream: StreamValue, last: bytes, read: int = UNKNOWN, generation: int = 0) -> GroupPosition:
    """Return the position that skips the entries up to `last`: those here, or all if that ID is yet to come."""
    if last > stream.top:
        return GroupPosition(generation, last, read, last, {})
    return GroupPosition(
        generation, last, read, NO_ID, {lane: [min(last, end)] for lane, end in ends_of(stream).items()}
    )


def ends_of(stream: StreamValue) -> dict[bytes, bytes]:
    """Return for each lane an ID up to which no more of its entries can arrive."""
    lanes = stream.lanes()
    ends = {NO_LANE: stream.laneless_end if lanes else LAST_ID}
    for lane, ids in lanes.items():
        ends[lane] = ids.at(len(ids) - 1)[0]
    return ends


def unread(stream: StreamValue, position: GroupPosition, count: int) -> list[tuple[bytes, bytes]]:
    """Return the first `count` new entries, in O(lanes * (log n + count))."""
    items = stream.items
    ids = []
    end = stream.laneless_end
    for lane, index in stream.lanes().items():
        for low, high in position.gaps(lane):
            ids += index.fields_after(low, high, count)
    ids.sort()
    found = [(field, items[field]) for field in ids[:count]]
    if len(found) == count:
        end = min(end, ids[count - 1])
    for low, high in position.gaps(NO_LANE):
        if low >= end:
            break
        left = count
        for field, entry in items.after(max(low, BEFORE_ENTRIES), min(high, end)):
            if not entry.startswith(LANE_MARK):
                found.append((field, entry))
                left -= 1
                if not left:
                    break
    found.sort()
    return found[:count]


def first_id(stream: StreamValue) -> bytes:
    """Return the ID of the first entry, or `NO_ID`."""
    for field, _ in stream.items.after(BEFORE_ENTRIES):
        return field
    return NO_ID


def deliver(stream: StreamValue, position: GroupPosition, ids: list[bytes]) -> None:
    """Move a position over the IDs that `unread` has given."""
    deleted = stream.deleted
    first = first_id(stream)
    previous = position.last
    if position.read != UNKNOWN and deleted < previous and first <= previous:
        position.read += len(ids)
    else:
        for each in ids:
            # Counting on is right only if nothing after the previous entry was trimmed or deleted.
            exact = position.read != UNKNOWN and deleted < previous and first <= previous
            position.read = position.read + 1 if exact else read_until(stream, each)
            previous = each
    position.advance(ids[-1], ends_of(stream))


def progress(stream: StreamValue, position: GroupPosition) -> tuple[int | None, int | None]:
    """Return `entries-read` and `lag`. Redis's arithmetic needs one order, so after any lane entries are counted."""
    added = stream.added
    read = None if position.read == UNKNOWN else position.read
    lanes = stream.lanes()
    if lanes or stream.has_had_lanes:
        lag = 0
        for lane, index in lanes.items():
            lag += sum(index.rank(high + b"\0") - index.rank(low + b"\0") for low, high in position.gaps(lane))
        for low, high in position.gaps(NO_LANE):
            if low < (end := min(high, stream.laneless_end)):
                first = max(low + b"\0", BEFORE_ENTRIES)
                last = end + b"\0"
                lag += stream.items.rank(last) - stream.items.rank(first)
                lag -= sum(index.rank(last) - index.rank(first) for index in lanes.values())
        return added - lag, lag
    if not stream.length:
        return read, 0
    if max(position.last, stream.deleted) < first_id(stream):  # trimming may have passed the group
        return read, stream.length
    known = read if read is not None and not _has_hole(stream, position.last) else read_until(stream, position.last)
    return read, None if known == UNKNOWN else added - known


def _has_hole(stream: StreamValue, start: bytes) -> bool:
    """Return whether an entry from `start` on may have been deleted from between others."""
    return stream.length > 0 and max(start, first_id(stream)) <= stream.deleted


def read_until(stream: StreamValue, last: bytes) -> int:
    """Return how many entries were ever added up to an ID, or `UNKNOWN`."""
    added = stream.added
    top = stream.top
    first = first_id(stream)
    has_read_all = last == top or (last < top and not stream.length)
    if not added or has_read_all:
        return added
    if last > top or last > first or stream.deleted >= first:
        return UNKNOWN
    return added - stream.length + (last == first)
