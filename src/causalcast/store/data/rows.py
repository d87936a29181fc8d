"""The layout of the group's state, format 2. The first character of a row's name says what the row contains.

| name | content |
|---|---|
| `!format` | that of the rows, a dot, and that of the site's messages; `1` stands for `1.1` |
| `!store`, `!timeline` | the random ID of the store, its `Timeline` |
| `!replayed:`, a number, `:`, an origin | lost batches that were replayed: see `Replayed` |
| `!homes`, `!home:` and a log, `!clocks` | in format 2: see `HomeDirectory` and `Staging` |
| `!witnesses` | in format 2: see `Witnesses` |
| `!places`, `!debts`, `!private-key`, `!public-keys` | in format 2: see `Places`, `Custody` and `Sealing` |
| a key's `Name` | compact row: value's offset (1 byte), deadline flag (1), deadline (8 or 0), timestamp, value |
| a key's `Name`, beginning with 0 | a small collection: see `packed` |
| `#` name | `Key.row` |
| kind, length of the owner, `:`, owner, field | `Value.row`. The owner is as a rule the key's name: see `KeyStorage` |
| `@` kind, name | the owner of that value. One that was never a name is `~`, a number, `:` and the name |
| `-` kind, owner | a tombstone: see `Disposal` for this, `*` and `=` |
| `%`, a number, `:`, the name of a tombstone | with format 3, the tombstone of some fields: see `TrimmedRows` |
| `&`, the name of a field's row | with format 3, the elements of a list from that field on: see `PushedRows` |
| `*` the letter of a database | the number of a flush |
| `=`, that number, `:`, the name of a row | the mark of a row that was written since |
| `+`, a number from 0, `:`, the name of a field's row | a patch made since that row was written, and its batch |

Format 1 has no small collections, and none of `@`, `-`, `*` and `=`.

A compact row is the string's only copy in memory. It keeps its timestamp, so a SET is written once and never visited
again.
"""

from __future__ import annotations

from bisect import bisect_left
from typing import Final

from causalcast.datatypes.core.timeline import EPOCH_AT, HORIZON_LAG, ORIGIN_AT
from causalcast.store.data.operations import NEVER, Name
from causalcast.store.data.row_header import HAS_DEADLINE, VALUE_AT
from causalcast.store.primitives import big_endian, joined, number

ROW_FORMAT: Final = 2
FORMAT_ROW: Final = "!format"
STORE_ROW: Final = "!store"
TIMELINE_ROW: Final = "!timeline"
REPLAYED_ROW: Final = "!replayed:"
KEY_MARK: Final = "#"
PATCH_MARK: Final = "+"
OWNER_MARK: Final = "@"
SPARE_OWNER_MARK: Final = "~"
TOMBSTONE_MARK: Final = "-"
TRIM_MARK: Final = "%"
PUSH_MARK: Final = "&"
FLUSH_MARK: Final = "*"
WRITTEN_MARK: Final = "="
FIRST_DATA_ROW: Final = "A"
"""The rows of short forms and of fields have names from this one on. The *control* rows, which say how to read these,
sort before it.
"""
MAX_SITE_NAME_BYTES: Final = 128
"""The longest name of a site. A timestamp contains the name, and must leave a value's offset within one byte."""


def compact_header(timestamp: bytes, deadline: int) -> bytes:
    """Return the bytes that precede the value in a compact row."""
    if deadline == NEVER:
        return b"%c\0%b" % (2 + len(timestamp), timestamp) if timestamp else b"\2\0"
    return joined(joined(big_endian((10 + len(timestamp)) << 8 | 1, 2), big_endian(deadline, 8)), timestamp)


def compact_timestamp(row: bytes) -> bytes:
    """Return the timestamp of a compact row, which is also its lease. A settled string without a deadline has none."""
    return row[10 if row[HAS_DEADLINE] else 2 : row[VALUE_AT]]


def compact_deadline(row: bytes) -> int:
    """Return the deadline of a compact row, or `NEVER`."""
    return number(row, 2, 10) if row[HAS_DEADLINE] else NEVER


def is_settled(timestamp: bytes, epoch: int) -> bool:
    """Return whether a timestamp lies before the horizon of an epoch. Every batch of that epoch has then seen it."""
    return number(timestamp, EPOCH_AT, ORIGIN_AT) + HORIZON_LAG < epoch


def beginning_with(prefix: str, sorted_names: list[str]) -> list[str]:
    """Return the names of rows that begin with `prefix`, in O(log n) and a step for each."""
    beyond = prefix[:-1] + chr(ord(prefix[-1]) + 1)
    return sorted_names[bisect_left(sorted_names, prefix) : bisect_left(sorted_names, beyond)]


def field_row(name: Name, kind: str, field: bytes) -> str:
    """Return the name of a field's row."""
    return f"{kind}{len(name)}:{name}{field.decode('latin-1')}"


def patch_row(number: int, name: Name, kind: str, field: bytes) -> str:
    """Return the name of the row of one of a field's patches."""
    return f"{PATCH_MARK}{number}:{field_row(name, kind, field)}"


def parse_field_row(row_name: str) -> tuple[Name, str, bytes]:
    """Return the owner, the kind and the field from the name of a field's row."""
    length, _, rest = row_name[1:].partition(":")
    return rest[: int(length)], row_name[0], rest[int(length) :].encode("latin-1")


def mark_row(flush: int, row_name: str) -> str:
    """Return the name of the mark of a row that was written after a flush."""
    return f"{WRITTEN_MARK}{flush}:{row_name}"


def parse_mark_row(row_name: str) -> tuple[int, str]:
    """Return the number of the flush and the name of the marked row, from the name of a mark."""
    flush, _, rest = row_name[1:].partition(":")
    return int(flush), rest


def trim_row(number: int, owner: str, kind: str) -> str:
    """Return the name of a tombstone for some fields of a value."""
    return f"{TRIM_MARK}{number}:{TOMBSTONE_MARK}{kind}{owner}"


def parse_trim_row(row_name: str) -> tuple[str, str]:
    """Return the owner and the kind from the name that `trim_row` gave."""
    tombstone = row_name.partition(":")[2]
    return tombstone[2:], tombstone[1]


def push_row(owner: str, kind: str, first: bytes) -> str:
    """Return the name of the row for a piece of a push."""
    return PUSH_MARK + field_row(owner, kind, first)


def parse_push_row(row_name: str) -> tuple[str, str, bytes]:
    """Return the owner, the kind and the first position from the name that `push_row` gave."""
    return parse_field_row(row_name[1:])


def letter_of(row_name: str) -> str:
    """Return the letter of the database whose flush makes a row garbage.

    For other rows it is the letter of no database.
    """
    first = row_name[0]
    if first == KEY_MARK:
        return row_name[1]
    if first == PATCH_MARK:
        return row_name.split(":", 2)[2][0]
    return row_name[row_name.index(":") + 1] if first.islower() else first


def name_of_owner(owner: str) -> Name:
    """Return the key that an owner is named after, or a name of no database."""
    return (owner.partition(":")[2] or owner) if owner[0] == SPARE_OWNER_MARK else owner


def name_in(row_name: str) -> Name:
    """Return the key that a row is named after, or a name of no database."""
    while row_name[0] in {PATCH_MARK, WRITTEN_MARK, TRIM_MARK}:
        row_name = row_name.partition(":")[2]
    first = row_name[0]
    if first in {OWNER_MARK, TOMBSTONE_MARK}:
        return name_of_owner(row_name[2:])
    if first == PUSH_MARK:
        return name_of_owner(parse_push_row(row_name)[0])
    if first.islower():
        return name_of_owner(parse_field_row(row_name)[0])
    return row_name[1:] if first == KEY_MARK else row_name
