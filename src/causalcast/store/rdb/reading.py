"""This module reads the RDB files and DUMP payloads of Redis up to 8.10 and of Valkey 7 to 9.1.

A later version is read too, as long as it has no type that is new: types keep their numbers. Redis and Valkey give
numbers from 22 on to different types. Any bytes either give values or raise `RdbError`. No announced length is trusted,
so time and memory are linear in the bytes that are there, times the ratio of their compression.
"""

import contextlib
import math
import re
import struct
from collections.abc import Callable, Iterator
from functools import partial
from itertools import chain, islice
from mmap import mmap
from typing import Any, Final

import lzf

from causalcast.store.rdb import model
from causalcast.store.rdb.model import (
    DELETED,
    HASH,
    ID_BYTES,
    LIST,
    SAME_FIELDS,
    SET,
    STREAM,
    STRING,
    ZSET,
    Pending,
    RdbError,
    RdbGroup,
    RdbKey,
    RdbLibrary,
    RdbValue,
    crc64,
)
from causalcast.store.rdb.packed import intset, listpack, ziplist, zipmap

MAX_LZF_RATIO: Final = 88
"""Three compressed bytes give at most 264."""
FIRST_VALKEY_VERSION: Final = 80

_MAGIC: Final = re.compile(rb"REDIS(\d{4})|VALKEY(\d{3})").fullmatch
_FIRST_WITH_CHECKSUM: Final = 5
_MODULE_LETTERS: Final = "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_"
_MALFORMED: Final = (ValueError, LookupError, OverflowError, struct.error)


class ExpansionError(RdbError):
    """A payload unpacks to more bytes than its reader allows."""


class _EndError(Exception):
    """The bytes end within a record."""


class _UnknownError(Exception):
    """A type or opcode is unknown, so nothing after it can be found."""


class _Cursor:
    """A position in the bytes, from which the primitive encodings of RDB are read.

    `at` is the offset of the next byte, and never passes `end`: a read that would pass it raises `_EndError`. `room` is
    how many more bytes unpacking may make. Bytes that are no valid encoding raise `ValueError`.
    """

    __slots__ = ("at", "data", "end", "room", "templates")

    def __init__(self, data: bytes | mmap, at: int, end: int, room: float = math.inf) -> None:
        self.data = data
        self.at = at
        self.end = end
        self.room = room
        self.templates: dict[int, list[bytes]] = {}
        """By ID, the fields that hashes of this file share."""

    def spend(self, size: int) -> None:
        """Count bytes that are made by unpacking against `room`. Raises `ExpansionError`."""
        self.room -= size
        if self.room < 0:
            raise ExpansionError("unpacks to too many bytes")

    def take(self, size: int) -> bytes:
        start = self.at
        if (stop := start + size) > self.end:
            raise _EndError
        self.at = stop
        return self.data[start:stop]

    def byte(self) -> int:
        if (at := self.at) >= self.end:
            raise _EndError
        self.at = at + 1
        return self.data[at]

    def length(self) -> int:
        return self._length(self.byte())

    def _length(self, first: int) -> int:
        """Read the rest of a length, whose `first` byte says whether it has 6, 14, 32 or 64 bits."""
        if first < 0x40:
            return first
        if first < 0x80:
            return (first & 0x3F) << 8 | self.byte()
        if first > 0x81:
            raise ValueError("a length has an unknown encoding")
        return int.from_bytes(self.take(4 if first == 0x80 else 8))

    def skip_lengths(self, count: int) -> None:
        for _ in range(count):
            self.length()

    def times(self) -> range:
        """Read a count, and return its range. Each turn of the loop must read, so that a false count ends soon."""
        return range(self.length())

    def string(self) -> bytes:
        """Read a string: bytes after their length, an integer of 1, 2 or 4 bytes, or bytes compressed with LZF."""
        if (first := self.byte()) < 0xC0:
            return self.take(first if first < 0x40 else self._length(first))
        if first < 0xC3:
            return b"%d" % int.from_bytes(self.take(1 << (first - 0xC0)), "little", signed=True)
        packed = self.length()
        size = self.length()
        if first > 0xC3 or not 0 < size <= min(MAX_LZF_RATIO * packed, 2**31 - 2):
            raise ValueError("a string has an unknown encoding")
        data = self.take(packed)
        self.spend(size)
        if len(data := lzf.decompress(data, size) or b"") != size:
            raise ValueError("a compressed string has the wrong size")
        return data

    def strings(self, each: int = 1) -> list[bytes]:
        """Read a count, and then `each` strings for every item counted."""
        return [self.string() for _ in range(each * self.length())]

    def milliseconds(self) -> int:
        return int.from_bytes(self.take(8), "little", signed=True)

    def stream_id(self) -> bytes:
        return struct.pack(">QQ", self.length(), self.length())


def _mapping(kind: str, fields: list[bytes], values: list[Any], deadlines: list[int] | None = None) -> RdbValue:
    """Return a hash, set or sorted set. A field whose deadline is not above 0 has none. Raises `ValueError`."""
    content = dict(zip(fields, values, strict=True))
    has_repeated_field = len(content) != len(fields)
    has_invalid_score = kind == ZSET and any(map(math.isnan, values))
    if has_repeated_field or has_invalid_score:
        raise ValueError(f"a {kind} has an element twice, or a score that is no number")
    if deadlines is None:
        return RdbValue(kind, content)
    given = zip(fields, deadlines, strict=True)
    return RdbValue(kind, content, {field: min(at, model.MAX_FIELD_DEADLINE) for field, at in given if at > 0} or None)


def _set(members: list[bytes]) -> RdbValue:
    return _mapping(SET, members, [b""] * len(members))


def _hash(words: list[bytes]) -> RdbValue:
    return _mapping(HASH, words[::2], words[1::2])


def _packed_zset(words: list[bytes]) -> RdbValue:
    return _mapping(ZSET, words[::2], list(map(float, words[1::2])))


def _zset(cursor: _Cursor, score: Callable[[_Cursor], float]) -> RdbValue:
    words = [word for _ in cursor.times() for word in (cursor.string(), score(cursor))]
    return _mapping(ZSET, words[::2], words[1::2])  # type: ignore[arg-type]


def _text_score(cursor: _Cursor) -> float:
    """Read a score in text after its length. The lengths 253 to 255 stand for NaN and the two infinities."""
    size = cursor.byte()
    return float(cursor.take(size)) if size < 253 else (math.nan, math.inf, -math.inf)[size - 253]


def _quicklist(cursor: _Cursor) -> RdbValue:
    """Read a list whose nodes are each one plain element (container 1) or a listpack (container 2)."""
    elements = []
    for _ in cursor.times():
        container = cursor.length()
        node = cursor.string()
        if container not in {1, 2}:
            raise ValueError("a list has an unknown kind of node")
        elements += listpack(node) if container == 2 else [node]
    return RdbValue(LIST, elements)


def _expiring_hash(cursor: _Cursor) -> RdbValue:
    """Read a hash with deadlines.

    A field's deadline is 0 for none, or else 1 more than its distance from the earliest.
    """
    before = cursor.milliseconds() - 1
    rows = [(cursor.length(), cursor.string(), cursor.string()) for _ in cursor.times()]
    return _mapping(HASH, [row[1] for row in rows], [row[2] for row in rows], [at and before + at for at, *_ in rows])


def _packed_expiring_hash(cursor: _Cursor) -> RdbValue:
    cursor.milliseconds()
    words = listpack(cursor.string())
    return _mapping(HASH, words[::3], words[1::3], list(map(int, words[2::3])))


def _template_fields(cursor: _Cursor) -> list[bytes]:
    """Read the fields that precede the values of a hash with a template in a payload."""
    form = cursor.length()
    if form > 1:
        raise ValueError("the fields of a template have an unknown encoding")
    return cursor.strings() if form else listpack(cursor.string())


def _define_template(cursor: _Cursor) -> None:
    identity = cursor.length()
    cursor.templates[identity] = cursor.strings()


def _packed_template_hash(cursor: _Cursor, *, has_fields: bool) -> RdbValue:
    """Read a hash of Redis 8.10 whose listpack has the ID of a template, and then only values."""
    fields = _template_fields(cursor) if has_fields else None
    identity, *values = listpack(cursor.string())
    return _mapping(HASH, cursor.templates[int(identity)] if fields is None else fields, values)


def _template_hash(cursor: _Cursor, *, has_fields: bool) -> RdbValue:
    """Read a hash of Redis 8.10: its fields or the ID of their template, and then the values."""
    fields = _template_fields(cursor) if has_fields else cursor.templates[cursor.length()]
    return _mapping(HASH, fields, [cursor.string() for _ in fields])


def _valkey_expiring_hash(cursor: _Cursor) -> RdbValue:
    rows = [(cursor.string(), cursor.string(), cursor.milliseconds()) for _ in cursor.times()]
    return _mapping(HASH, [row[0] for row in rows], [row[1] for row in rows], [row[2] for row in rows])


def _stream(cursor: _Cursor, version: int) -> RdbValue:
    """Read a stream. `version` is that of the encoding of streams, from 1 to 5, and not that of the file."""
    entries: list[tuple[bytes, list[bytes]]] = []
    for _ in cursor.times():
        entries += _stream_node(cursor)
    length = cursor.length()
    top = cursor.stream_id()
    ids = [stream_id for stream_id, _ in entries]
    ids_rise = ids == sorted(set(ids))
    ids_are_in_range = not ids or bytes(ID_BYTES) < ids[0] <= ids[-1] <= top
    if length != len(ids) or not ids_rise or not ids_are_in_range:
        raise ValueError("the IDs of a stream are out of order")
    counters = None
    if version >= 2:
        cursor.stream_id()  # the first
        deleted = cursor.stream_id()
        counters = min(cursor.length(), 2**63 - 1), deleted
    groups = [_group(cursor, version) for _ in cursor.times()]
    value = RdbValue(STREAM, (top, entries), groups=groups or None, counters=counters if groups else None)
    if version >= 4:
        cursor.skip_lengths(2)  # for how long, and how many, entries of producers are remembered
        value.producers = cursor.length()
        for _ in range(value.producers):
            cursor.string()
            for _ in cursor.times():
                cursor.string()
                cursor.stream_id()
        cursor.skip_lengths(2)  # statistics
    return value


def _stream_node(cursor: _Cursor) -> list[tuple[bytes, list[bytes]]]:
    """Read one node of a stream. It begins with two counts and its usual fields.

    An entry is flags, ID, content and its number of elements.
    """
    first = struct.unpack(">QQ", cursor.string())
    elements = iter(listpack(cursor.string()))

    def number() -> int:
        return int(next(elements, b""))

    def some(count: int) -> list[bytes]:
        if not 0 < count == len(words := list(islice(elements, count))):
            raise ValueError("an entry of a stream lacks fields")
        return words

    count = number() + number()  # the entries that are valid, and those that are marked as deleted
    fields = some(number())
    entries = []
    size = sum(map(len, fields))
    number()
    for _ in range(count):
        flags = number()
        stream_id = struct.pack(">QQ", *[(base + number()) % 2**64 for base in first])
        if flags & SAME_FIELDS:
            cursor.spend(size)
            words = list(chain.from_iterable(zip(fields, some(len(fields)), strict=True)))
        else:
            words = some(2 * number())
        number()
        if not flags & DELETED:
            entries.append((stream_id, words))
    if next(elements, None) is not None:
        raise ValueError("a node of a stream has more entries than it says")
    return entries


def _group(cursor: _Cursor, version: int) -> RdbGroup:
    """Read a consumer group: its position, its pending entries, and its consumers. `version` is as in `_stream`."""
    name = cursor.string()
    last_id = cursor.stream_id()
    read = cursor.length() if version >= 2 else None
    group = RdbGroup(name, last_id, {}, {}, {}, read and (read if read < 2**63 else -1))
    for _ in cursor.times():
        stream_id = cursor.take(ID_BYTES)
        group.pending[stream_id] = Pending(
            min(max(cursor.milliseconds(), 0), 2**63 - 1), min(cursor.length(), 2**63 - 1)
        )
    for _ in cursor.times():
        name = cursor.string()
        group.served_ms[name] = max(cursor.milliseconds(), 0)
        cursor.take(8 if version >= 3 else 0)  # when it was last active
        group.consumers[name] = [cursor.take(ID_BYTES) for _ in cursor.times()]
    if version >= 5 and (released := [cursor.take(ID_BYTES) for _ in cursor.times()]):
        group.consumers[b""] = sorted(group.consumers.get(b"", []) + released)
        group.served_ms.setdefault(b"", 0)
    if sorted(chain.from_iterable(group.consumers.values())) != sorted(group.pending):
        raise ValueError("the pending entries of a group are not those of its consumers")
    return group


def _skip_module_items(cursor: _Cursor) -> None:
    """Skip a module's data, in which each item follows a number for its type."""
    while item := cursor.length():
        if item > 5:
            raise ValueError("a module's data has an unknown encoding")
        if item < 3:  # an integer
            cursor.length()
        elif item == 5:
            cursor.string()
        else:  # a float or a double
            cursor.take(4 if item == 3 else 8)


def _skip_key_metadata(cursor: _Cursor) -> None:
    """Skip what modules of Redis 8.6 have attached to the next key: for each, four bytes of its name, and its data."""
    for _ in cursor.times():
        cursor.take(4)
        _skip_module_items(cursor)


def _module(cursor: _Cursor) -> RdbValue:
    """Skip a value of a module's type, and return the type's name."""
    identity = cursor.length()
    _skip_module_items(cursor)
    return RdbValue("".join(_MODULE_LETTERS[identity >> shift & 63] for shift in range(58, 4, -6)), None)


def _array(cursor: _Cursor) -> RdbValue:
    """Skip an array of Redis 8.8."""
    count = cursor.length()
    cursor.skip_lengths(bool(cursor.length()))  # where the next insertion goes
    for _ in range(count):
        cursor.length()
        has_fixed_width = cursor.length() in {1, 2}
        if has_fixed_width:
            cursor.take(8)
        else:
            cursor.string()
    return RdbValue("array", None)


_Types = dict[int, "Callable[[_Cursor], RdbValue]"]
_SHARED: Final[_Types] = {
    0: lambda cursor: RdbValue(STRING, cursor.string()),
    1: lambda cursor: RdbValue(LIST, cursor.strings()),
    2: lambda cursor: _set(cursor.strings()),
    3: partial(_zset, score=_text_score),
    4: lambda cursor: _hash(cursor.strings(2)),
    5: partial(_zset, score=lambda cursor: struct.unpack("<d", cursor.take(8))[0]),
    7: _module,
    9: lambda cursor: _hash(zipmap(cursor.string())),
    10: lambda cursor: RdbValue(LIST, ziplist(cursor.string())),
    11: lambda cursor: _set(intset(cursor.string())),
    12: lambda cursor: _packed_zset(ziplist(cursor.string())),
    13: lambda cursor: _hash(ziplist(cursor.string())),
    14: lambda cursor: RdbValue(LIST, [each for node in cursor.strings() for each in ziplist(node)]),
    15: partial(_stream, version=1),
    16: lambda cursor: _hash(listpack(cursor.string())),
    17: lambda cursor: _packed_zset(listpack(cursor.string())),
    18: _quicklist,
    19: partial(_stream, version=2),
    20: lambda cursor: _set(listpack(cursor.string())),
    21: partial(_stream, version=3),
}
"""By the number of a type, the function that reads a value of it. Redis and Valkey agree on these numbers."""
_REDIS: Final[_Types] = _SHARED | {
    24: _expiring_hash,
    25: _packed_expiring_hash,
    26: partial(_stream, version=4),
    27: partial(_stream, version=5),
    28: _array,
    29: partial(_packed_template_hash, has_fields=True),
    30: partial(_packed_template_hash, has_fields=False),
    31: partial(_template_hash, has_fields=True),
    32: partial(_template_hash, has_fields=False),
}
_VALKEY: Final[_Types] = _SHARED | {22: _valkey_expiring_hash}


def _types(version: int) -> _Types:
    return _VALKEY if version >= FIRST_VALKEY_VERSION else _REDIS


def is_empty(value: RdbValue) -> bool:
    """Return whether this is a collection without elements, which no key can hold. A stream may be empty."""
    return value.kind in {HASH, SET, ZSET, LIST} and not value.content


def has_checksum(data: bytes | mmap) -> bool:
    """Return whether a payload or file ends with the checksum of all before it."""
    with memoryview(data) as view, view[:-8] as body:
        return len(data) >= 10 and bool(crc64(body) == int.from_bytes(data[-8:], "little"))


def read_payload(payload: bytes, room: float = math.inf) -> RdbValue:
    """Return the value of a reply to DUMP.

    Raises `RdbError`, and `ExpansionError` if what was compressed or shared in it takes more than `room` bytes.
    """
    if not has_checksum(payload):
        raise RdbError("has a wrong checksum")
    cursor = _Cursor(payload, 0, len(payload) - 10, room)
    version = int.from_bytes(payload[-10:-8], "little")
    try:
        code = cursor.byte()
        if code == model.KEY_METADATA and version < FIRST_VALKEY_VERSION:
            _skip_key_metadata(cursor)
            code = cursor.byte()
        if (read := _types(version).get(code)) is None:
            raise RdbError(f"has the unknown type {code} of RDB version {version}")
        value = read(cursor)
    except (*_MALFORMED, _EndError):
        raise RdbError("is damaged") from None
    if cursor.at != cursor.end or is_empty(value):
        raise RdbError("is damaged")
    return value


def read_libraries(payload: bytes, room: float) -> list[bytes]:
    """Return the sources in a reply to FUNCTION DUMP whose checksum is right. Raises as `read_payload` does."""
    cursor = _Cursor(payload, 0, len(payload) - 10, room)
    codes = []
    try:
        while cursor.at < cursor.end:
            if cursor.byte() != model.LIBRARY:
                raise RdbError("holds something other than functions")
            codes.append(cursor.string())
    except (*_MALFORMED, _EndError):
        raise RdbError("is damaged") from None
    return codes


def read_file(data: bytes | mmap) -> Iterator[RdbKey | RdbLibrary]:
    """Yield the keys and libraries of a file, also keys that have expired. Raises `RdbError`.

    The checksum is the last thing that is checked: read the file to its end before you act on it. Data of modules that
    belongs to no key is left out.
    """
    if not (magic := _MAGIC(data[:9])):
        raise RdbError("is no RDB file" if len(data) >= 9 else "is empty or cut short")
    version = int(magic[1] or magic[2])
    cursor = _Cursor(data, 9, len(data))
    try:
        yield from _records(cursor, version)
        checksum = cursor.take(8 * (version >= _FIRST_WITH_CHECKSUM))
    except _EndError:
        raise RdbError(f"is cut short or damaged: it ends within a record, after {len(data):,} bytes") from None
    except _UnknownError as error:
        if version >= _FIRST_WITH_CHECKSUM and any(data[-8:]) and not has_checksum(data):
            raise RdbError(f"is damaged at or before byte {cursor.at:,}") from None
        raise RdbError(
            f"has the unknown type {error} of RDB version {version} at byte {cursor.at:,}; "
            "load it into the server that wrote it, and import from there"
        ) from None
    except _MALFORMED:
        raise RdbError(f"is damaged at or before byte {cursor.at:,}") from None
    if cursor.at != cursor.end:
        raise RdbError(f"is damaged, or an append-only file: more follows its end at byte {cursor.at:,}")
    if any(checksum) and not has_checksum(data):  # `rdbchecksum no` writes zeros
        raise RdbError("is damaged: its checksum is wrong")


def read_fields(data: bytes | mmap) -> dict[bytes, bytes]:
    """Return the auxiliary fields at the beginning of a file, as far as they can be read. `read_file` names damage."""
    fields = {}
    cursor = _Cursor(data, 9, len(data))
    with contextlib.suppress(_EndError, _UnknownError, RdbError, *_MALFORMED):
        while _MAGIC(data[:9]) and cursor.byte() == model.AUX:
            name = cursor.string()
            fields[name] = cursor.string()
    return fields


def _records(cursor: _Cursor, version: int) -> Iterator[RdbKey | RdbLibrary]:
    """Yield the keys and libraries up to the end mark. A deadline applies to the key that follows it."""
    types = _types(version)
    hints = _HINTS if version >= FIRST_VALKEY_VERSION else _REDIS_HINTS
    database = 0
    deadline = None
    while (code := cursor.byte()) != model.END:
        if read := types.get(code):
            key = RdbKey(database, cursor.string(), read(cursor), deadline)
            deadline = None
            if not is_empty(key.value):  # some versions of Redis have written such keys, and all skip them
                yield key
        elif code == model.DEADLINE_MS:
            deadline = cursor.milliseconds()
        elif code == model.DEADLINE_S:
            deadline = 1000 * int.from_bytes(cursor.take(4), "little", signed=True)
        elif code == model.SELECT:
            database = cursor.length()
        elif code == model.LIBRARY:
            yield RdbLibrary(cursor.string())
        elif code in hints:
            hints[code](cursor)
        else:
            raise _UnknownError(code)


_HINTS: Final[dict[int, Callable[[_Cursor], object]]] = {
    model.AUX: lambda cursor: (cursor.string(), cursor.string()),
    model.SIZES: lambda cursor: cursor.skip_lengths(2),
    model.SLOT_INFO: lambda cursor: cursor.skip_lengths(3),
    model.IDLE: _Cursor.length,
    model.FREQUENCY: _Cursor.byte,
    model.MODULE_AUX: _module,
}
"""How to skip the records that hold no data."""
_REDIS_HINTS: Final = _HINTS | {model.KEY_METADATA: _skip_key_metadata, model.HASH_TEMPLATE: _define_template}
