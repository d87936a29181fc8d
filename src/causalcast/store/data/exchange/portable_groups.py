"""This module converts between the consumer groups of a site and those of RDB.

`entries-added` and `entries-read` are counted anew from the entries that are left, so that Redis 5 and 6 can read the
copy. RDB cannot express a late entry that is not delivered yet, so the copy's group is rewound to that entry.
"""

from typing import Any, Final

from causalcast.store.data.types import group_positions
from causalcast.store.data.types.groups import (
    CONSUMER,
    LAST_ID,
    LEASE,
    LEASED,
    NO_ID,
    PENDING,
    POSITION,
    UNKNOWN,
    ConsumerTimes,
    delivery,
    parse_delivery,
    preceding,
    prefix_for,
)
from causalcast.store.data.types.stream_values import StreamValue
from causalcast.store.rdb.model import Pending, RdbGroup, RdbValue, counted

_NO_WORDS: Final = b"\x90"


def exported_groups(stream: StreamValue) -> list[RdbGroup]:
    """Return the groups of a stream.

    RDB knows no new entry below the last delivered ID. That ID is then lowered, so entries may be delivered again,
    but none is skipped.
    """
    exported = []
    for name, group in stream.shown_groups():
        position = group.position()
        prefix = group.prefix + PENDING
        last = min([position.last, *(preceding(each) for each, _ in group_positions.unread(stream, position, 1))])
        pending = {
            field[len(prefix) :]: Pending(*parse_delivery(value)[:2])
            for field, value in stream.items.after(prefix, prefix + LAST_ID)
        }
        consumers = {each: list(group.owned.get(each, ())) for each in group.consumers()}
        seen_ms = dict.fromkeys(consumers, 0) | {each: times.seen_ms for each, times in group.served.items()}
        exported.append(RdbGroup(name, last, pending, consumers, seen_ms))
    return exported


def imported_stream(value: RdbValue) -> tuple[bytes, Any, dict[bytes, bytes]]:
    """Return the top, the entries and the fields of the groups, for `Database.restore`."""
    value = counted(value)
    last, entries = value.content
    top = StreamValue.top_value(last, *(value.counters or (len(entries), NO_ID)))
    stream = StreamValue()
    fields = {}
    stream.show(StreamValue.top_field("any"), top)
    for field, _ in entries:
        stream.show(field, _NO_WORDS)
    for group in value.groups or ():
        prefix = prefix_for(group.name)
        read = UNKNOWN if group.read is None else group.read
        fields[prefix + LEASE] = LEASED
        fields[prefix + POSITION] = group_positions.position_at(stream, group.last_id, read).dump()
        for name, ids in group.consumers.items():
            seen_ms = group.served_ms[name]
            fields[prefix + CONSUMER + name] = ConsumerTimes(seen_ms, seen_ms).dump()
            fields.update((prefix + PENDING + each, delivery(*group.pending[each], name)) for each in ids)
    return top, entries, fields
