"""This module keeps the file of lost writes: batches that a site had, and its group has not.

Each batch is an entry (see `engine.replay`), in lines that `redis-cli` reads. So it can be read, edited and piped.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import mmap
import os
import zlib
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, cast

from causalcast.store.data import groups
from causalcast.store.data.cells import ADD_FLOAT, APPEND, RAISE_REGISTERS, SET_RANGE
from causalcast.store.data.field_deadlines import EXPIRED
from causalcast.store.data.hyperloglog import raised
from causalcast.store.data.keyspace import LIBRARIES, TRANSFERS
from causalcast.store.data.operations import NEVER, Flush, Move, Operation, Put, Write, database_of, key_of, unpack
from causalcast.store.data.places import FIRST
from causalcast.store.data.values import Hash, List, Set, SortedSet, Stream, String
from causalcast.store.engine.replay import Header
from causalcast.store.errors import ReplyError
from causalcast.store.resp import Arguments, quoted, words

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Iterable, Iterator

    from causalcast import Gap, Lost

    Entries = list[tuple[Header, list[Arguments]]]

logger = logging.getLogger("causalcast")

LINES_AT_ONCE: Final = 500
BYTES_AT_ONCE: Final = 256 * 1024
"""Entries are read and replayed in groups of about so many lines or bytes."""
_INTRODUCTION: Final = b"lost writes: CAUSAL LOST LIST counts them, and CAUSAL LOST REPLAY or redis-cli replays them"


class LostWrites:
    """A file to which lost batches are appended. Only its owner can read it."""

    def __init__(self, path: Path) -> None:
        self.path, self.withheld_path = path, Path(f"{path}.withheld")
        self.count = self._synced = 0
        """Commands that this process has listed."""
        self.batches = {"certain": 0, "unproven": 0}
        self.given_up: list[str] = []
        """The ranges of stable batches that this site has given up."""
        self.other_lines = 0
        """Commands outside entries, as earlier releases wrote them, that the last reading has found."""
        self._unreported = dict(self.batches)

    def sync(self) -> None:
        """Bring the file to the disk, before the journal forgets these writes. Raises `OSError`."""
        if self._synced < self.count:
            _sync(self.path)
            self._synced = self.count
            logger.warning(
                "%d batches of writes that the other sites lack, and %d that they may lack, were added to %s; "
                "see CAUSAL LOST LIST, and replay them with CAUSAL LOST REPLAY",
                *self._unreported.values(),
                self.path,
            )
            self._unreported = dict.fromkeys(self.batches, 0)

    def add(self, lost: Lost) -> None:
        """Append a batch's writes. Raises `OSError`."""
        batch, lines, selected = unpack(lost.payload, lost.dot[0]), [], None
        for operation in _writes(batch.operations):
            if commands := list(_commands(operation)):
                database = operation.database if isinstance(operation, Flush) else database_of(operation.name)
                if database not in {selected, LIBRARIES}:
                    lines.append([b"SELECT", b"%d" % database])
                    selected = database
                lines += map(_on_library, commands) if database == LIBRARIES else commands
        if not lines:
            return
        # The payload tells batches of one dot apart also where an earlier release has left no stamp.
        header = Header(lost.certain, (*lost.dot, zlib.crc32(lost.payload)), batch.clock)
        self._append([[b"MULTI"], header.words(), *lines, [b"EXEC"]])
        self.count += len(lines)
        for counts in (self.batches, self._unreported):
            counts["certain" if lost.certain else "unproven"] += 1

    def note_given_up(self, gaps: Iterable[Gap]) -> None:
        """Name stable batches that a resync has given up. Raises `OSError`."""
        for text in (f"{gap.origin}:{gap.first}-{gap.last}" for gap in gaps):
            if text not in self.given_up:
                self.given_up.append(text)
                line = [b"ECHO", b"given up, and only in the previous journal: the batches " + text.encode()]
                with self._content() as content:
                    known = content.find(quoted(line).encode()) >= 0
                if not known:
                    self._append([line])
                    logger.warning("the batches %s were given up; only the previous journal has their writes", text)

    async def entries(self) -> AsyncIterator[Entries]:
        """Yield the whole entries in groups, which another thread reads. Raises `ReplyError`."""
        pieces, nothing = self._read(), cast("Entries", [])
        try:
            while group := await asyncio.to_thread(next, pieces, nothing):
                yield group
        except OSError as error:
            raise ReplyError(f"ERR cannot read {self.path}: {error.strerror}") from None

    async def withhold(self, commands: list[bytes]) -> None:
        """Keep commands that a replay has not run, each given after its database's number. Raises `ReplyError`."""

        def write() -> None:
            with open(self.withheld_path, "ab", opener=partial(os.open, mode=0o600)) as file:
                file.writelines(b"SELECT %b\n%b\n" % tuple(each.split(b" ", 1)) for each in commands)
            _sync(self.withheld_path)

        try:
            if commands:
                await asyncio.to_thread(write)
        except OSError as error:
            raise ReplyError(f"ERR cannot write {self.withheld_path}: {error.strerror}; {self.path} has all") from None

    def _read(self) -> Iterator[Entries]:
        group: Entries = []
        entry: list[Arguments] | None = None
        lines = size = self.other_lines = 0
        with contextlib.suppress(FileNotFoundError), self.path.open("rb") as file:
            for number, line in enumerate(file, 1):
                lines, size = lines + 1, size + len(line)
                try:
                    if not (args := words(line.removeprefix(b"\xef\xbb\xbf"))):
                        continue
                    if (word := args[0].upper()) == b"MULTI":
                        entry = []
                    elif entry is None:
                        self.other_lines += word != b"ECHO"
                    elif word != b"EXEC":
                        entry.append(args)
                    elif entry and (header := Header.parse(entry[0])):
                        group.append((header, entry[1:]))
                        entry = None
                    else:
                        self.other_lines, entry = self.other_lines + len(entry), None
                except ReplyError as error:
                    if line.endswith(b"\n"):  # else a crash has cut it short, and the journal lists it again
                        raise ReplyError(f"ERR {self.path}, line {number}: {str(error)[4:]}") from None
                if group and (lines >= LINES_AT_ONCE or size >= BYTES_AT_ONCE):
                    yield group
                    group, lines, size = [], 0, 0
        yield group

    @contextlib.contextmanager
    def _content(self) -> Iterator[bytes | mmap.mmap]:
        if not (self.path.exists() and self.path.stat().st_size):
            yield b""
            return
        with self.path.open("rb") as file, mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ) as content:
            yield content

    def _append(self, lines: list[Arguments]) -> None:
        with open(self.path, "a", opener=partial(os.open, mode=0o600)) as file:
            if not file.tell():
                lines = [[b"ECHO", _INTRODUCTION], *lines]
            elif self.count == self._synced:
                # An entry that a crash has cut short must not run as a part of the next one.
                with self._content() as content:
                    last = content.rfind(b'\n"MULTI"\n')
                    cut = last >= 0 and content.find(b'\n"EXEC"', last) < 0
                    ends_line = content[-1:] == b"\n"
                if cut:
                    file.truncate(last + 1)
                elif not ends_line:
                    file.write("\n")
            file.writelines(quoted(line) + "\n" for line in lines)


def _sync(path: Path) -> None:
    for each in (path, path.parent):
        file = os.open(each, os.O_RDONLY)
        try:
            os.fsync(file)
        finally:
            os.close(file)


def _on_library(words: Arguments) -> Arguments:
    if words[0] == b"SET":
        return [b"FUNCTION", b"LOAD", b"REPLACE", words[2]]
    return [b"FUNCTION", b"DELETE" if words[1:] else b"FLUSH", *words[1:]]


def _writes(operations: list[Operation]) -> Iterator[Put | Write | Flush | Move]:
    """Yield the writes that clients have asked for. A `Move` stands for its transfer and for the end of its source."""
    ending = None
    for each in operations:
        if isinstance(each, Move):
            ending = None if each.stays else each.original
        elif isinstance(each, Put | Write) and each.name == ending:
            ending = None
            continue
        if isinstance(each, Flush) or (isinstance(each, Put | Write | Move) and database_of(each.name) != TRANSFERS):
            yield each


def _commands(operation: Put | Write | Flush | Move) -> Iterator[Arguments]:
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
        yield from _assignments(key, operation)
        if edit := operation.add or operation.patch:
            yield from _edits(key, operation, *edit)
        elif operation.stated:
            yield from (_statement(key, *each) for each in operation.stated.items())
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
            case Hash.kind if isinstance(value, tuple):
                yield [b"HSETEX", key, b"PXAT", b"%d" % value[1], b"FIELDS", b"1", field, value[0]]
            case Hash.kind:
                yield [b"HDEL", key, field] if value is None else [b"HSET", key, field, value]
            case Set.kind:
                yield [b"SREM" if value is None else b"SADD", key, field]
            case SortedSet.kind:
                yield [b"ZREM", key, field] if value is None else [b"ZADD", key, b"%r" % value, field]
            case Stream.kind if groups.is_of_group(field):
                yield from _on_group(key, field, value, write.assign or {})
            case Stream.kind if len(field) == Stream.ID_BYTES:
                yield (
                    [b"XDEL", key, Stream.text(field)] if value is None else [b"XADD", key, b"*", *Stream.words(value)]
                )


def _on_group(key: bytes, field: bytes, value: bytes | None, changes: dict[bytes, Any]) -> Iterator[Arguments]:
    """Yield what says a change to a group again. Deliveries are left out, so their entries are delivered again."""
    name, sort, subject = groups.parse(field)
    if sort == groups.PENDING and not value:
        yield [b"XACK", key, name, Stream.text(subject)]
    elif sort == groups.POSITION and value:
        position = groups.load_position(value)
        if groups.lease_of(field) in changes:
            yield [b"XGROUP", b"CREATE", key, name, Stream.text(position.last), b"MKSTREAM"]
        elif position.generation and all(len(bounds) == 1 for bounds in position.lanes.values()):
            yield [b"XGROUP", b"SETID", key, name, Stream.text(position.last)]


def _statement(key: bytes, field: bytes, at: int) -> Arguments:
    return [*([b"HPERSIST", key] if at == NEVER else [b"HPEXPIREAT", key, b"%d" % at]), b"FIELDS", b"1", field]


def _edits(key: bytes, write: Write, field: bytes, change: Any) -> list[Arguments]:
    if write.kind == Stream.kind:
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
