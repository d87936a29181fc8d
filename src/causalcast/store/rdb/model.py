"""This module defines what an RDB file holds, and the numbers by which the format names it."""

from bisect import bisect_right
from operator import itemgetter
from typing import Any, Final, NamedTuple

import anycrc
import msgspec

from causalcast.store.errors import StoreError

STRING: Final = "string"
HASH: Final = "hash"
SET: Final = "set"
ZSET: Final = "zset"
LIST: Final = "list"
STREAM: Final = "stream"
KINDS: Final = STRING, HASH, SET, ZSET, LIST, STREAM
"""The types of values, as TYPE names them."""
ID_BYTES: Final = 16
"""The length of an ID in a stream: milliseconds, then sequence number, both big-endian."""
MAX_FIELD_DEADLINE: Final = 2**46 - 1
"""Redis takes no later one. It lies in the year 4199, and a later one of Valkey is read as this."""

# The opcodes of a file. Lower numbers are types of values.
HASH_TEMPLATE = 242
KEY_METADATA = 243
"""These two are Redis's. Valkey gives their numbers other meanings."""
SLOT_INFO = 244
LIBRARY = 245
MODULE_AUX = 247
IDLE = 248
FREQUENCY = 249
AUX = 250
SIZES = 251
DEADLINE_MS = 252
DEADLINE_S = 253
SELECT = 254
END = 255

# The flags of an entry in a stream.
DELETED = 1
SAME_FIELDS = 2

crc64: Final = anycrc.Model("CRC64-REDIS").calc
"""The checksum of RDB. The function takes bytes, and optionally the checksum of the bytes before them."""


class RdbError(StoreError):
    """Bytes are no whole RDB file or payload. The text continues a sentence that begins with their name."""


class Pending(NamedTuple):
    """An entry that a consumer group has handed out, and that is not acknowledged."""

    delivered_ms: int
    deliveries: int


class RdbGroup(NamedTuple):
    """A consumer group of a stream."""

    name: bytes
    last_id: bytes
    pending: dict[bytes, Pending]
    consumers: dict[bytes, list[bytes]]
    """By name, the pending IDs of each. Those that no consumer has belong to the empty name."""
    served_ms: dict[bytes, int]
    """By a consumer's name, the time in milliseconds at which that consumer was last seen."""
    read: int | None = None
    """Redis's `entries-read`, which is -1 if that is unknown. Files before version 10 have none."""


class RdbValue(msgspec.Struct, gc=False):
    """The value of a key.

    | `kind` | `content` |
    |---|---|
    | string | bytes |
    | hash, set, zset | a dict from field or member to value, to empty bytes, or to score |
    | list | a list |
    | stream | the greatest ID ever given, and a list of entries: each an ID, and a list of fields and values in turn |
    | the name of any other type, such as a module's | `None` |
    """

    kind: str
    content: Any
    field_deadlines: dict[bytes, int] | None = None
    groups: list[RdbGroup] | None = None
    counters: tuple[int, bytes] | None = None
    """Of a stream with groups, whose lag they tell: how many entries were ever added, and the greatest deleted ID."""
    producers: int = 0
    """How many producers a stream remembers, to drop entries that they repeat."""


class RdbKey(msgspec.Struct, gc=False):
    """A key. Deadlines are milliseconds since 1970."""

    database: int
    key: bytes
    value: RdbValue
    deadline: int | None = None


class RdbLibrary(msgspec.Struct, frozen=True, gc=False):
    """The source of a library of functions."""

    code: bytes


def counted(value: RdbValue) -> RdbValue:
    """Return a stream whose groups know their lag. If it has no counters, they begin with the entries that it has."""
    if value.counters or not value.groups:
        return value
    top, entries = value.content
    groups = [
        each._replace(read=bisect_right(entries, each.last_id, key=itemgetter(0)) if each.last_id <= top else -1)
        for each in value.groups
    ]
    return msgspec.structs.replace(value, groups=groups, counters=(len(entries), bytes(ID_BYTES)))


def id_text(stream_id: bytes) -> bytes:
    """Return an ID as clients write it."""
    return b"%d-%d" % (int.from_bytes(stream_id[:8]), int.from_bytes(stream_id[8:]))
