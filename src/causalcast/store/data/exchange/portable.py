"""This module converts between the keys of a site and the values of RDB, and says what a site cannot keep."""

import hashlib
from typing import Any, Final

import msgspec

from causalcast.store.data.database import Database
from causalcast.store.data.exchange.portable_groups import exported_groups, imported_stream
from causalcast.store.data.types import values
from causalcast.store.data.types.field_deadlines import parts_of
from causalcast.store.data.types.groups import BEFORE_ENTRIES, GROUPS
from causalcast.store.data.types.kinds import KINDS
from causalcast.store.data.types.sorted_set_values import SortedSet
from causalcast.store.data.types.stream_values import StreamValue
from causalcast.store.rdb.model import HASH, SET, STREAM, STRING, ZSET, RdbValue

UNKEPT: Final = {
    "producers": "record of idempotent producers",
}
"""The parts of an `RdbValue` that the store has no place for, each with its name in messages. Once it has a place for
one, take that out here, and carry it in `as_value`, `plain_of`, `rdb.writing`, and `transfer.writes` and `.servers`."""

_LETTERS: Final = {kind.title: letter for letter, kind in KINDS.items()}


def value_of(db: Database, key: bytes) -> RdbValue | None:
    """Return the value of a key, unless it is absent or has expired. O(elements)."""
    return None if (found := db.get(key)) is None else as_value(found)


def as_value(found: bytes | values.Value) -> RdbValue:
    """Return what `Database.get` has found as a value. O(elements)."""
    if isinstance(found, bytes):
        return RdbValue(STRING, found)
    if isinstance(found, StreamValue):
        return RdbValue(STREAM, found.plain(), groups=exported_groups(found) or None)
    if isinstance(found, SortedSet):
        return RdbValue(ZSET, {member: score for score, member in found.order})
    if found.expiring:
        content = {field: parts_of(value)[0] for field, value in found.plain()}
        return RdbValue(HASH, content, {field: at for at, field in found.expiring})
    return RdbValue(found.title, dict(found.plain()) if found.title in {HASH, SET} else found.plain())


def plain_of(value: RdbValue) -> tuple[str, Any]:
    """Return kind and content for `Database.restore`. The value must have no `obstacle`."""
    if value.groups:
        return StreamValue.kind, imported_stream(value)
    if value.field_deadlines:
        pairs = {field: (value.content[field], at) for field, at in value.field_deadlines.items()}
        return _LETTERS[HASH], (value.content | pairs).items()
    return _LETTERS[value.kind], value.content.items() if value.kind in {HASH, SET, ZSET} else value.content


def digest_of_groups(found: object, name: str) -> int:
    """Return what a key's consumer groups add to `Database.digest`, which leaves them out since WATCH ignores them."""
    if not (isinstance(found, StreamValue) and found.by_name):
        return 0
    data = msgspec.msgpack.encode((name, list(found.items.after(GROUPS, BEFORE_ENTRIES))))
    return int.from_bytes(hashlib.blake2b(data, digest_size=20).digest())


def obstacle(value: RdbValue) -> str:
    """Return why the store can keep nothing of a value; empty if it can."""
    return "" if value.kind in _LETTERS else f"the store has no type {value.kind!r}"


def unkept(value: RdbValue) -> str:
    """Return the names of the parts of a value that the store would drop; empty if there are none."""
    if value.kind == STRING:
        return ""
    return " and ".join(name for part, name in UNKEPT.items() if getattr(value, part))
