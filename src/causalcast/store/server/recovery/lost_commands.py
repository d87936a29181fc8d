"""This module turns the operations of a lost batch into the commands that an operator reads and replays.

Every operation that a client was told to have taken effect gives at least one command. Where no command can repeat an
operation, an ECHO describes it. `_shown` has a case for each type of operation, so mypy refuses a new type without one.
"""

import zlib
from collections.abc import Iterable, Iterator
from typing import Any, assert_never

from causalcast.store.data import operations as ops
from causalcast.store.data.keys.keyspace import LIBRARIES, MOVING_VALUES
from causalcast.store.data.operations import NEVER, Flush, Move, Operation, Put, Write, database_of, key_of
from causalcast.store.data.types import groups
from causalcast.store.data.types.cells import ADD_FLOAT, APPEND, RAISE_REGISTERS, SET_RANGE
from causalcast.store.data.types.field_deadlines import EXPIRED
from causalcast.store.data.types.hash_values import Hash, Set
from causalcast.store.data.types.hyperloglog import raised
from causalcast.store.data.types.list_positions import FIRST
from causalcast.store.data.types.list_values import List
from causalcast.store.data.types.sorted_set_values import SortedSet
from causalcast.store.data.types.stream_values import StreamValue
from causalcast.store.data.types.values import String
from causalcast.store.engine.homes.staging import requested_operations
from causalcast.store.resp import Arguments


def commands_for(operations: list[Operation]) -> list[Arguments]:
    """Return the commands for the operations of one batch, with a SELECT wherever the database changes."""
    lines: list[Arguments] = []
    selected = None
    for database, commands in _shown(operations):
        for command in commands:
            if database is not None and database not in {selected, LIBRARIES}:
                lines.append([b"SELECT", b"%d" % database])
                selected = database
            lines.append(_on_library(command) if database == LIBRARIES else command)
    return lines


def _shown(operations: list[Operation]) -> Iterator[tuple[int | None, Iterable[Arguments]]]:
    """Yield the commands for each operation, after their database if they need one."""
    moved_source = None
    for operation in operations:
        match operation:
            case Put() | Write() if operation.name == moved_source:
                moved_source = None  # the `Move` before this write stands for the end of its source
            case Put() | Write() | Move():
                if isinstance(operation, Move):
                    moved_source = None if operation.stays else operation.original
                if (database := database_of(operation.name)) != MOVING_VALUES:
                    yield database, _commands(operation)
            case Flush():
                yield operation.database, _commands(operation)
            case ops.HomeEntry():
                yield from _shown(requested_operations(operation))  # an entry contains no entries
            case ops.Table():
                homes = b" ".join(b"%b=%b" % (pattern, home.encode()) for pattern, home in operation.homes)
                yield None, [[b"ECHO", b"not replayed: the homes were changed to %b" % (homes or b"none")]]
            case ops.PlaceChange():
                yield None, map(_on_place, operation.updates if operation.stage == ops.PlaceChange.DONE else ())
            case ops.Publish() | ops.Forward() | ops.ForwardAnswer() | ops.ScriptChange():
                pass  # messages and scripts are not stored, and the writes of a request are operations of their own
            case (
                ops.SiteProbe()
                | ops.Echo()
                | ops.TableVote()
                | ops.EntryVote()
                | ops.Fence()
                | ops.HomeSuspicion()
                | ops.HandoverOffer()
            ):
                pass  # no client has asked for these
            case _:
                assert_never(operation)


def _on_place(place: ops.Place) -> Arguments:
    sites = ",".join(place.sites).encode() or b"every site"
    strict = b" (strict)" if place.strict else b""
    return [b"ECHO", b"not replayed: the place of %b was changed to %b%b" % (place.pattern, sites, strict)]


def _on_library(words: Arguments) -> Arguments:
    if words[0] == b"SET":
        return [b"FUNCTION", b"LOAD", b"REPLACE", words[2]]
    return [b"FUNCTION", b"DELETE" if words[1:] else b"FLUSH", *words[1:]]


def _commands(operation: Put | Write | Flush | Move) -> Iterator[Arguments]:
    """Yield the commands for one write, to be run in its database."""
    if isinstance(operation, Flush):
        yield [b"FLUSHDB"]
        return
    key = key_of(operation.name)
    if isinstance(operation, Move):
        source = key_of(operation.original), database_of(operation.original)
        if operation.stays or source[1] != database_of(operation.name):
            yield [b"ECHO", b"not replayed: %b of database %d was copied or moved to %b" % (*source, key)]
        else:
            yield [b"RENAME", source[0], key]
        return
    if isinstance(operation, Put):
        yield [b"DEL", key] if operation.value is None else [b"SET", key, operation.value]
    elif not operation.expired and EXPIRED not in (operation.stated or {}).values():
        if operation.ends:
            yield [b"DEL", key]
        elif operation.lease:
            yield [b"EXISTS", key]  # the write ends with its lease, or it would make a key that never expires
        yield from _on_trim(key, operation)
        yield from _assignments(key, operation)
        if edit := operation.add or operation.patch:
            yield from _edits(key, operation, *edit)
        elif operation.stated:
            yield from (_statement(key, *each) for each in operation.stated.items())
        elif operation.deadline == NEVER and not operation.assign:
            yield [b"PERSIST", key]
    if operation.deadline is not None and operation.deadline != NEVER:
        yield [b"PEXPIREAT", key, b"%d" % operation.deadline]


def _on_trim(key: bytes, write: Write) -> list[Arguments]:
    """Describe a write's trim. A command for its range would also remove what others have added there meanwhile."""
    trim = write.trim
    if trim is None or write.patch:  # with a patch it is a part of XGROUP DESTROY
        return []
    low: Any = trim.ranges[0][0]
    high: Any = trim.ranges[-1][1]
    if write.kind == SortedSet.kind:
        removed = b"members with scores from %r to %r were removed from the sorted set" % (low[0], high[0])
    elif write.kind == StreamValue.kind:
        removed = b"entries from %b to %b were removed from the stream" % (
            StreamValue.text(low),
            StreamValue.text(high),
        )
    else:
        removed = b"elements were removed from the list"
    return [[b"ECHO", b"not replayed: %d %b %b" % (trim.count, removed, key)]]


def _assignments(key: bytes, write: Write) -> Iterator[Arguments]:
    """Yield the commands for the fields to which a write has assigned values."""
    changes: list[tuple[bytes, Any]] = list((write.assign or {}).items())
    if write.kind == List.kind and changes:
        # Places mean nothing to a client, so only pushes can be said again.
        elements = [value for _, value in changes if value is not None]
        if not elements:
            yield [b"ECHO", b"not replayed: %d elements were removed from the list %b" % (len(changes), key)]
        else:
            yield [b"LPUSH", key, *elements[::-1]] if changes[0][0] < FIRST else [b"RPUSH", key, *elements]
        return
    if write.kind == StreamValue.kind and len(changes) == 1 and _is_raised_top(*changes[0]):
        yield [b"XSETID", key, StreamValue.text(changes[0][1])]
    for field, value in changes:
        match write.kind:
            case String.kind:
                yield [b"SET", key, value, b"KEEPTTL"]
            case Hash.kind if isinstance(value, tuple):
                yield [b"HSETEX", key, b"PXAT", b"%d" % value[1], b"FIELDS", b"1", field, value[0]]
            case Hash.kind:
                yield [b"HDEL", key, field] if value is None else [b"HSET", key, field, value]
            case Set.kind:
                yield [b"SREM" if value is None else b"SADD", key, field]
            case SortedSet.kind:
                yield [b"ZREM", key, field] if value is None else [b"ZADD", key, b"%r" % value, field]
            case StreamValue.kind if groups.is_of_group(field):
                yield from _on_group(key, field, value, write.assign or {})
            case StreamValue.kind if len(field) == StreamValue.ID_BYTES:
                yield (
                    [b"XDEL", key, StreamValue.text(field)]
                    if value is None
                    else [b"XADD", key, b"*", *StreamValue.words(value)]
                )


def _is_raised_top(field: bytes, value: bytes | None) -> bool:
    """Whether a change to a stream sets its greatest ID. The top of a stream that has just been made is zero."""
    is_top = len(field) > StreamValue.ID_BYTES and not groups.is_of_group(field)
    return is_top and value is not None and not value.startswith(groups.NO_ID)


def _on_group(key: bytes, field: bytes, value: bytes | None, changes: dict[bytes, Any]) -> Iterator[Arguments]:
    """Yield what says a change to a group again. Deliveries are left out, so their entries are delivered again."""
    name, sort, subject = groups.parse(field)
    if sort == groups.PENDING and not value:
        yield [b"XACK", key, name, StreamValue.text(subject)]
    elif sort == groups.CONSUMER and value is None:
        yield [b"XGROUP", b"DELCONSUMER", key, name, subject]
    elif sort == groups.POSITION and value:
        position = groups.load_position(value)
        if groups.lease_of(field) in changes:
            yield [b"XGROUP", b"CREATE", key, name, StreamValue.text(position.last), b"MKSTREAM"]
        elif position.generation and all(len(bounds) == 1 for bounds in position.lanes.values()):
            yield [b"XGROUP", b"SETID", key, name, StreamValue.text(position.last)]


def _statement(key: bytes, field: bytes, at: int) -> Arguments:
    """Return the command that gives a field its deadline, or none."""
    return [*([b"HPERSIST", key] if at == NEVER else [b"HPEXPIREAT", key, b"%d" % at]), b"FIELDS", b"1", field]


def _edits(key: bytes, write: Write, field: bytes, change: Any) -> list[Arguments]:
    """Return the commands for a change that builds on a field's value, such as an increment."""
    if write.kind == StreamValue.kind:
        return [[b"XGROUP", b"DESTROY", key, groups.parse(field)[0]]]
    if isinstance(change, list) and change[0] == RAISE_REGISTERS:
        # The elements of a HyperLogLog are not known any more, so its registers pass through a key beside it.
        beside = b"%b:lost-registers:%08x" % (key, zlib.crc32(change[1]))
        return [[b"SET", beside, raised(None, *change[1:])], [b"PFMERGE", key, beside], [b"DEL", beside]]
    # An increment that kept a deadline ends with its field, or it would make one that never expires.
    guard = [[b"HEXISTS", key, field]] if write.stated and write.stated[field] != NEVER else []
    return [*guard, _edit(key, write.kind, field, change)]


def _edit(key: bytes, kind: str, field: bytes, change: Any) -> Arguments:
    if kind == SortedSet.kind:
        return [b"ZINCRBY", key, b"%r" % change, field]
    if isinstance(change, int) or change[0] == ADD_FLOAT:
        name, amount = (b"INCRBY", b"%d" % change) if isinstance(change, int) else (b"INCRBYFLOAT", change[1])
        return [b"H" + name, key, field, amount] if kind == Hash.kind else [name, key, amount]
    if change[0] == APPEND:
        return [b"APPEND", key, change[1]]
    if change[0] == SET_RANGE:
        return [b"SETRANGE", key, b"%d" % change[1], change[2]]
    _, offset, width, bits = change
    return [b"BITFIELD", key, b"SET", b"i%d" % width, b"%d" % offset, b"%d" % (bits - (bits >> 63 << 64))]
