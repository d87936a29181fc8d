"""Writes that only an evicted site had, as a file for `redis-cli`."""

from __future__ import annotations

import logging
import os
from functools import partial
from typing import TYPE_CHECKING, Any

import msgspec

from causalcast.store.data.cells import ADD_FLOAT, APPEND, SET_RANGE
from causalcast.store.data.keyspace import LIBRARIES
from causalcast.store.data.operations import NEVER, Flush, Put, Write, database_of, key_of, unpack
from causalcast.store.data.places import FIRST
from causalcast.store.data.values import Hash, List, Set, SortedSet, Stream, String
from causalcast.store.resp import Arguments, quoted

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

    from causalcast import Lost

logger = logging.getLogger("causalcast")


class LostWrites:
    """A file to which lost batches are appended. Only its owner can read it."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self.count = self._synced = 0

    def sync(self) -> None:
        """Bring the file to the disk, before the journal forgets these writes. Raises `OSError`."""
        if self._synced < self.count:
            for path in (self._path, self._path.parent):
                file = os.open(path, os.O_RDONLY)
                try:
                    os.fsync(file)
                finally:
                    os.close(file)
            self._synced = self.count

    def add(self, lost: Lost) -> None:
        """Append a batch's writes. Raises `OSError`."""
        lines: list[Arguments] = []
        selected = None
        for operation in unpack(lost.payload, lost.dot[0]).operations:
            if isinstance(operation, Put | Write | Flush) and (commands := list(_commands(operation))):
                database = operation.database if isinstance(operation, Flush) else database_of(operation.name)
                if database not in {selected, LIBRARIES}:
                    lines.append([b"SELECT", b"%d" % database])
                    selected = database
                lines += map(_on_library, commands) if database == LIBRARIES else commands
        if not lines:
            return
        if not self.count:
            logger.warning(
                "writes that the other sites never got are in %s; `redis-cli < FILE` replays them", self._path
            )
        if not lost.certain:
            lines.insert(0, [b"ECHO", b"the other sites may have the following batch already"])
        with open(self._path, "a", opener=partial(os.open, mode=0o600)) as file:
            file.writelines(quoted(line) + "\n" for line in lines)
        self.count += len(lines)


def _on_library(words: Arguments) -> Arguments:
    if words[0] == b"SET":
        return [b"FUNCTION", b"LOAD", b"REPLACE", words[2]]
    return [b"FUNCTION", b"DELETE" if words[1:] else b"FLUSH", *words[1:]]


def _commands(operation: Put | Write | Flush) -> Iterator[Arguments]:
    if isinstance(operation, Flush):
        yield [b"FLUSHDB"]
        return
    key = key_of(operation.name)
    if isinstance(operation, Put):
        yield [b"DEL", key] if operation.value is None else [b"SET", key, operation.value]
    elif not operation.expired:
        if operation.ends:
            yield [b"DEL", key]
        yield from _assignments(key, operation)
        if edit := operation.add or operation.patch:
            yield _edit(key, operation.kind, *edit)
        elif operation.deadline == NEVER and not operation.assign:
            yield [b"PERSIST", key]
    if operation.deadline is not None and operation.deadline != NEVER:
        yield [b"PEXPIREAT", key, b"%d" % operation.deadline]


def _assignments(key: bytes, write: Write) -> Iterator[Arguments]:
    changes: list[tuple[bytes, Any]] = list((write.assign or {}).items())
    if write.kind == List.kind and changes:
        # Places mean nothing to a client, so only pushes can be said again.
        elements = [value for _, value in changes if value is not None]
        if not elements:
            yield [b"ECHO", b"not replayed: %d elements were removed from the list %b" % (len(changes), key)]
        else:
            yield [b"LPUSH", key, *elements[::-1]] if changes[0][0] < FIRST else [b"RPUSH", key, *elements]
        return
    for field, value in changes:
        match write.kind:
            case String.kind:
                yield [b"SET", key, value, b"KEEPTTL"]
            case Hash.kind:
                yield [b"HDEL", key, field] if value is None else [b"HSET", key, field, value]
            case Set.kind:
                yield [b"SREM" if value is None else b"SADD", key, field]
            case SortedSet.kind:
                yield [b"ZREM", key, field] if value is None else [b"ZADD", key, b"%r" % value, field]
            case Stream.kind if value is None:
                yield [b"XDEL", key, Stream.text(field)]
            case Stream.kind if len(field) == Stream.ID_BYTES:
                yield [b"XADD", key, b"*", *msgspec.msgpack.decode(value)]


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
