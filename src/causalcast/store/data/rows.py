"""The layout of the group's state, format 1. The first character of a row's name says what it holds.

| name | content |
|---|---|
| `!format`, `!store`, `!timeline` | the format, the random ID of the store, its `Timeline` |
| `!replayed:`, a number, `:`, an origin | lost batches that were replayed: see `Replayed`. Earlier releases ignore it |
| `!homes`, `!home:` and a log, `!clocks` | in format 2: see `Placement` and `Staging` |
| a key's `Name` | a compact string: offset of the value (1 byte), deadline flag (1), deadline (8 or 0), stamp, value |
| `#` name | `Key.row` |
| kind, length of the name, `:`, name, field | `Value.row` |
| `+`, a number from 0, `:`, the name of a field's row | a patch made since that row was written, and its batch |

A compact row is the string's only copy in memory. It keeps its stamp, so a SET is written once and never visited again.
"""

from __future__ import annotations

from typing import Final

from causalcast.store.data.operations import NEVER, Name

FORMAT_ROW: Final = "!format"
STORE_ROW: Final = "!store"
TIMELINE_ROW: Final = "!timeline"
REPLAYED_ROW: Final = "!replayed:"
KEY_MARK: Final = "#"
PATCH_MARK: Final = "+"
MAX_SITE_NAME_BYTES: Final = 128
"""The stamp must leave the offset of the value within a byte."""


def compact_header(stamp: bytes, deadline: int) -> bytes:
    """What precedes the value in a compact row."""
    if deadline == NEVER:
        return b"%c\0%b" % (2 + len(stamp), stamp)
    return b"%c\1%b%b" % (10 + len(stamp), deadline.to_bytes(8), stamp)


def compact_stamp(row: bytes) -> bytes:
    """The stamp of a compact row, which is also its lease; a settled string without a deadline has none."""
    return row[10 if row[1] else 2 : row[0]]


def compact_deadline(row: bytes) -> int:
    """The deadline of a compact row."""
    return int.from_bytes(row[2:10]) if row[1] else NEVER


def field_row(name: Name, kind: str, field: bytes) -> str:
    """The name of a field's row."""
    return f"{kind}{len(name)}:{name}{field.decode('latin-1')}"


def patch_row(number: int, name: Name, kind: str, field: bytes) -> str:
    """The name of the row of one of a field's patches."""
    return f"{PATCH_MARK}{number}:{field_row(name, kind, field)}"


def parse_field_row(row_name: str) -> tuple[Name, str, bytes]:
    """The inverse of `field_row`."""
    length, _, rest = row_name[1:].partition(":")
    return rest[: int(length)], row_name[0], rest[int(length) :].encode("latin-1")
