"""This module writes RDB files and DUMP payloads.

It uses only the plain encodings of version 9, which every Redis from 5.0 on and every Valkey reads. A file with
functions needs version 10. Deadlines of fields need version 12, which only Redis from 7.4 on reads. A file is `header`,
then any sequence of `select`, `record` and `library`, then `trailer`.
"""

import struct
from collections.abc import Iterator, Mapping
from itertools import chain, islice
from typing import Final

from causalcast.store.rdb import model
from causalcast.store.rdb.model import HASH, LIST, SAME_FIELDS, SET, STREAM, STRING, ZSET, RdbValue, crc64
from causalcast.store.rdb.packed import as_listpack

VERSION: Final = 9
VERSION_WITH_FUNCTIONS: Final = 10
VERSION_WITH_FIELD_DEADLINES: Final = 12
HEADER_BYTES: Final = 16
"""The number of bytes of a file's header that precede its time."""
SITE: Final = b"causalcast-site"
"""The auxiliary field, behind the time, with a digest of the name of the site that has written a backup."""
SITE_HEADER_BYTES: Final = 512
NODE_ENTRIES: Final = 100
NODE_BYTES: Final = 4096
"""A node of a stream ends at either bound, as by Redis's default settings."""

_TYPES: Final = {STRING: b"\0", LIST: b"\1", SET: b"\2", HASH: b"\4", ZSET: b"\5", STREAM: b"\x0f"}
_EXPIRING_HASH: Final = b"\x18"
_SHORT: Final = [size.to_bytes() for size in range(64)]
_JOINED_AT_ONCE: Final = 1000
"""`bytes.join` takes 80 bytes for each piece, which for a large value would not stay in the processor's cache."""
_double: Final = struct.Struct("<d").pack


def _length(number: int) -> bytes:
    """Encode a length or count in 6, 14, 32 or 64 bits, whichever is the shortest."""
    if number < 2**14:
        return _SHORT[number] if number < 64 else (0x4000 | number).to_bytes(2)
    return b"\x80" + number.to_bytes(4) if number < 2**32 else b"\x81" + number.to_bytes(8)


def _string(data: bytes) -> bytes:
    return (_SHORT[len(data)] if len(data) < 64 else _length(len(data))) + data


def _strings(elements: list[bytes]) -> Iterator[bytes]:
    """Return each element's length and then the element, without a call for each while they are short."""
    lengths = list(map(len, elements))
    encode = _SHORT.__getitem__ if max(lengths, default=0) < len(_SHORT) else _length
    return chain.from_iterable(zip(map(encode, lengths), elements, strict=True))


def _type(value: RdbValue) -> bytes:
    return _EXPIRING_HASH if value.field_deadlines else _TYPES[value.kind]


def _expiring_hash(content: dict[bytes, bytes], deadlines: dict[bytes, int]) -> bytes:
    """Encode a hash with deadlines.

    A field's deadline is 0 for none, or else 1 more than its distance from the earliest.
    """
    before = min(deadlines.values()) - 1
    rows = [_length(deadlines.get(each, before) - before) + _string(each) + _string(content[each]) for each in content]
    return b"".join([struct.pack("<q", before + 1), _length(len(rows)), *rows])


def _content(value: RdbValue) -> bytes:
    """Encode a value, without the number of its type."""
    kind = value.kind
    content = value.content
    if kind == STRING:
        return _string(content)
    if kind == STREAM:
        top, entries = content
        nodes = [_string(node[0][0]) + _string(as_listpack(_node(node))) for node in _nodes(entries)]
        groups = value.groups or []
        counts = map(_length, (len(entries), *_halves(top), len(groups)))
        return b"".join([_length(len(nodes)), *nodes, *counts, *chain.from_iterable(map(_group, groups))])
    if value.field_deadlines:
        return _expiring_hash(content, value.field_deadlines)
    pieces = _strings(list(chain.from_iterable(content.items()) if kind == HASH else content))
    if kind == ZSET:
        pieces = chain.from_iterable(zip(pieces, pieces, map(_double, content.values()), strict=True))
    parts = [_length(len(content))]
    while part := b"".join(islice(pieces, _JOINED_AT_ONCE)):
        parts.append(part)
    return b"".join(parts)


def _group(group: model.RdbGroup) -> Iterator[bytes]:
    yield _string(group.name)
    yield from map(_length, (*_halves(group.last_id), len(group.pending)))
    for stream_id, (delivered_ms, deliveries) in group.pending.items():
        yield stream_id + delivered_ms.to_bytes(8, "little") + _length(deliveries)
    yield _length(len(group.consumers))
    for name, ids in group.consumers.items():
        yield _string(name) + group.served_ms[name].to_bytes(8, "little") + _length(len(ids))
        yield from ids


def _halves(stream_id: bytes) -> tuple[int, ...]:
    return struct.unpack(">QQ", stream_id)


def _nodes(entries: list[tuple[bytes, list[bytes]]]) -> Iterator[list[tuple[bytes, list[bytes]]]]:
    """Yield the entries of a stream in nodes, each of which ends at `NODE_BYTES` or `NODE_ENTRIES`."""
    start = 0
    size = 0
    for stop, (_, words) in enumerate(entries, 1):
        size += sum(map(len, words))
        is_node_full = size >= NODE_BYTES or stop - start == NODE_ENTRIES
        if is_node_full or stop == len(entries):
            yield entries[start:stop]
            start = stop
            size = 0


def _node(entries: list[tuple[bytes, list[bytes]]]) -> list[bytes | int]:
    """Encode one node of a stream.

    The first entry lends its fields to those with the same, and IDs are differences from its ID.
    """
    first = _halves(entries[0][0])
    fields = entries[0][1][::2]
    elements: list[bytes | int] = [len(entries), 0, len(fields), *fields, 0]
    for stream_id, words in entries:
        distance = [(own - base + 2**63) % 2**64 - 2**63 for own, base in zip(_halves(stream_id), first, strict=True)]
        if words[::2] == fields:
            elements += SAME_FIELDS, *distance, *words[1::2], len(fields) + 3
        else:
            elements += 0, *distance, len(words) // 2, *words, len(words) + 4
    return elements


def payload(value: RdbValue) -> bytes:
    """Return the reply to DUMP."""
    version = VERSION_WITH_FIELD_DEADLINES if value.field_deadlines else VERSION
    body = _type(value) + _content(value) + version.to_bytes(2, "little")
    return body + int.to_bytes(crc64(body), 8, "little")


def header(
    made_s: int, *, functions: bool, field_deadlines: bool = False, fields: Mapping[bytes, bytes] | None = None
) -> bytes:
    """Return the beginning of a file with the data of the second `made_s`. Redis skips auxiliary `fields` of others."""
    if field_deadlines:
        version = VERSION_WITH_FIELD_DEADLINES
    elif functions:
        version = VERSION_WITH_FUNCTIONS
    else:
        version = VERSION
    auxiliary = {b"ctime": b"%d" % made_s, **(fields or {})}
    records = (model.AUX.to_bytes() + _string(name) + _string(value) for name, value in auxiliary.items())
    return b"REDIS%04d%b" % (version, b"".join(records))


def is_own(beginning: bytes) -> bool:
    """Return whether the first `HEADER_BYTES` of a file are those of `header`. Redis begins with its own version."""
    return beginning[:5] == b"REDIS" and beginning[9:] == header(0, functions=False)[9:HEADER_BYTES]


def is_of_another_site(beginning: bytes, site: bytes) -> bool:
    """Return whether a file's first `SITE_HEADER_BYTES` name a site in the field `SITE`, and not this one."""
    _, has_field, rest = beginning.partition(model.AUX.to_bytes() + _string(SITE))
    return bool(has_field) and not rest.startswith(_string(site))


def select(database: int) -> bytes:
    """Return what precedes the keys of a database."""
    return model.SELECT.to_bytes() + _length(database)


def record(key: bytes, value: RdbValue, deadline: int | None) -> bytes:
    """Return a key of the selected database."""
    head = b"" if deadline is None else struct.pack("<Bq", model.DEADLINE_MS, deadline)
    return b"".join((head, _type(value), _string(key), _content(value)))


def library(code: bytes) -> bytes:
    """Return a library of functions."""
    return model.LIBRARY.to_bytes() + _string(code)


def libraries_payload(codes: list[bytes]) -> bytes:
    """Return the reply to FUNCTION DUMP."""
    body = b"".join(map(library, codes)) + VERSION_WITH_FUNCTIONS.to_bytes(2, "little")
    return body + int.to_bytes(crc64(body), 8, "little")


def trailer(checksum: int) -> bytes:
    """Return the end of a file whose bytes so far have this `crc64`."""
    return model.END.to_bytes() + int.to_bytes(crc64(model.END.to_bytes(), checksum), 8, "little")
