"""Buffers state rows between the journal or a contact and an application that keeps them in its own structures.

Such an application reads each row once. A dict of all rows would cost it three times their memory, and a miss of the
processor's cache for each row that is entered, found or freed. The module has no input or output.

The rows come in the order in which they were first written, since reading them by key would visit SQLite's pages at
random. A thread reads and checks all of them first, and keeps them packed. So a damaged journal is refused before the
member dials anyone, and the event loop never waits for the disk.
"""

import mmap
from collections import deque
from collections.abc import Iterator, Mapping
from itertools import islice
from typing import Final, TypeAlias

import msgspec

from causalcast.runtime.journal.database import EncodedRows, decoded_keys, encoded_keys

PACKED_VALUE_BYTES: Final = 2 * 2**20
"""The largest total size of values for which a group of rows is packed into one block of memory.

With larger values, the overhead of separate Python objects is negligible, and copying would take long.
"""
CHANGES_AT_ONCE: Final = 2_048
"""The most changed rows that `BulkRows.take` yields in one group."""

RowGroup: TypeAlias = tuple[list[str], list[bytes]]
"""The keys of some rows, and their values in the same order."""

_decode_group: Final = msgspec.msgpack.Decoder(tuple[list[bytes], list[bytes]]).decode


class BulkRows:
    """Holds the state's rows whose keys sort at or after `first_key`: the snapshot's rows, and later changes."""

    def __init__(self, first_key: str) -> None:
        self._first_key = first_key
        self._stored: deque[mmap.mmap | EncodedRows] = deque()
        self._changes: dict[str, bytes | None] = {}

    def __bool__(self) -> bool:
        """Return whether any row or change is buffered, even if a change has since deleted the row."""
        return bool(self._stored or self._changes)

    def add_stored(self, group: EncodedRows) -> list[tuple[str, bytes]]:
        """Buffer the rows in a snapshot's `group` whose keys sort at or after `first_key`; return the other rows."""
        (first_key,) = encoded_keys([self._first_key])
        keys, values = group
        others = []
        if min(keys) < first_key:
            rows = list(zip(keys, values, strict=True))
            others = [(decoded_keys([key])[0], value) for key, value in rows if key < first_key]
            keys = [key for key in keys if key >= first_key]
            values = [value for key, value in rows if key >= first_key]
        if keys:
            is_small = sum(map(len, values)) <= PACKED_VALUE_BYTES
            self._stored.append(_packed((keys, values)) if is_small else (keys, values))
        return others

    def change(self, rows: Mapping[str, bytes | None]) -> list[tuple[str, bytes | None]]:
        """Buffer the changes of keys at or after `first_key`, and return the other changes. `None` deletes a row."""
        first_key = self._first_key
        changes = self._changes
        changes.update(rows)
        return [(key, changes.pop(key)) for key in rows if key < first_key]

    def take(self) -> Iterator[RowGroup]:
        """Yield and release each buffered row once, mostly in the order in which the rows were first written."""
        changes = self._changes
        while self._stored:
            group = self._stored.popleft()
            stored_keys, values = _decode_group(group) if isinstance(group, mmap.mmap) else group
            keys = decoded_keys(stored_keys)
            if changes and not changes.keys().isdisjoint(keys):
                values = [value for key, value in zip(keys, values, strict=True) if key not in changes]
                keys = [key for key in keys if key not in changes]
            yield keys, list(values)
        self._changes = {}
        changed_rows = iter(changes.items())
        while some := list(islice(changed_rows, CHANGES_AT_ONCE)):
            yield [key for key, value in some if value is not None], [value for _, value in some if value is not None]


def _packed(group: EncodedRows) -> mmap.mmap:
    """Return a group of rows encoded in its own `mmap`, whose memory, unlike that of `bytes`, is freed at once."""
    data = msgspec.msgpack.encode(group)
    block = mmap.mmap(-1, len(data), flags=mmap.MAP_PRIVATE)
    block.write(data)
    return block
