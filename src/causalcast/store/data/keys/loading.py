"""This module builds the values of large keys from the rows of their fields, when a site starts.

The rows are read once, in any order, and are decoded in groups. So loading takes little more memory than the values.
It is quickest if the elements of a list or a stream come in runs, as they do in the order in which they were written.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Callable
from operator import itemgetter
from typing import Final

from causalcast.store.data import rows
from causalcast.store.data.types.kinds import KINDS
from causalcast.store.data.types.stream_values import StreamValue
from causalcast.store.data.types.values import Ordered, Value

LOADED_AT_ONCE: Final = 2048
LOADED_BYTES_AT_ONCE: Final = 2**20
"""The rows of one value are decoded together once they are so many, or have so many bytes."""
MIN_RUN: Final = 32
"""So many neighbouring elements of a list or a stream get chunks of their own. Fewer are inserted one by one."""
_PLAIN_BEGINNINGS: Final = (b"\x92\xc4", b"\x92\xc5", b"\x92\xc6", b"\x92\xcb")
"""In MessagePack, a pair that begins with bytes or a float. Such a row has a value and a timestamp, and no cell."""


class ValueLoader:
    """The rows of one value on their way into it. Timestamps up to the epoch `horizon` are dropped."""

    def __init__(self, part: Value, horizon: int) -> None:
        self._part = part
        self._horizon = horizon
        self._is_stream = isinstance(part, StreamValue)
        self._fields: list[bytes] = []
        self._rows: list[bytes] = []
        """The plain rows that wait to be decoded together. `_fields` has their fields, and `_row_bytes` their size."""
        self._row_bytes = 0
        self._decoded_fields: list[bytes] = []
        self._decoded_values: list[object] = []
        """What a value without chunks gets in one call at the end, so that a sorted set is sorted only once."""
        self._scattered_fields: list[bytes] = []
        self._scattered_rows: list[bytes] = []
        """The plain rows of a list or a stream that were in no run. Together they may form runs at the end."""
        self._singles: list[tuple[bytes, bytes]] = []
        """The fields and rows that are restored one by one at the end."""

    def add(self, field: bytes, row: bytes) -> None:
        """Take the row of a field that has not come before."""
        # The empty field may be a string's, and of a stream's fields only the entries are independent of each other.
        is_element = len(field) == StreamValue.ID_BYTES if self._is_stream else len(field) > 0
        if not (is_element and row.startswith(_PLAIN_BEGINNINGS)):
            self._singles.append((field, row))
            return
        self._fields.append(field)
        self._rows.append(row)
        self._row_bytes += len(row)
        if len(self._rows) >= LOADED_AT_ONCE or self._row_bytes >= LOADED_BYTES_AT_ONCE:
            self._decode()

    def finish(self) -> None:
        """Bring all rows that were added into the value."""
        if self._rows:
            self._decode()
        if self._decoded_fields:
            self._part.show_all(self._decoded_fields, self._decoded_values)
        if self._scattered_rows:
            self._singles += zip(*self._insert_runs(self._scattered_fields, self._scattered_rows), strict=True)
        self._singles.sort(key=itemgetter(0))  # so that each chunk is unpacked once
        for field, row in self._singles:
            self._part.restore(field, row, self._horizon)

    def _decode(self) -> None:
        if isinstance(self._part, Ordered):
            fields, plain_rows = self._insert_runs(self._fields, self._rows)
            self._scattered_fields += fields
            self._scattered_rows += plain_rows
        else:
            self._decoded_fields += self._fields
            self._decoded_values += self._part.restore_timestamps(self._fields, self._rows, self._horizon)
        self._fields = []
        self._rows = []
        self._row_bytes = 0

    def _insert_runs(self, fields: list[bytes], plain_rows: list[bytes]) -> tuple[list[bytes], list[bytes]]:
        """Insert the runs of elements between which the value has none, and return the other fields and their rows."""
        part = self._part
        order = sorted(range(len(fields)), key=fields.__getitem__)
        fields = [fields[index] for index in order]
        plain_rows = [plain_rows[index] for index in order]
        other_fields = []
        other_rows = []
        start = 0
        while start < len(fields):
            limit = min(start + LOADED_AT_ONCE, len(fields))
            obstacles = part.items.fields_after(fields[start], fields[limit - 1], 1)
            stop = bisect_left(fields, obstacles[0], start, limit) if obstacles else limit
            if stop - start >= MIN_RUN:
                run = fields[start:stop]
                part.show_all(run, part.restore_timestamps(run, plain_rows[start:stop], self._horizon))
            else:
                stop = start + MIN_RUN  # to look at each short run would unpack a chunk for each
                other_fields += fields[start:stop]
                other_rows += plain_rows[start:stop]
            start = stop
        return other_fields, other_rows


class RowLoader:
    """Sorts out the rows of data: those of fields go to their values, and all others to `set_short_form`.

    `begin_value` is called once for each owner and kind that has rows.
    """

    def __init__(
        self, begin_value: Callable[[str, str], ValueLoader], set_short_form: Callable[[str, bytes], None]
    ) -> None:
        self._begin_value = begin_value
        self._set_short_form = set_short_form
        self._values: dict[str, ValueLoader] = {}
        """By what the names of its rows begin with, the loader of each value."""

    def add_all(self, row_names: list[str], contents: list[bytes]) -> None:
        """Take rows that have not come before."""
        prefix = ""
        loader = None
        for index in range(len(row_names)):
            row_name = row_names[index]
            if loader is None or not row_name.startswith(prefix):
                if row_name[0] not in KINDS:
                    self._set_short_form(row_name, contents[index])
                    continue
                colon = row_name.index(":")
                prefix = row_name[: colon + 1 + int(row_name[1:colon])]
                loader = self._loader_of(prefix)
            loader.add(row_name[len(prefix) :].encode("latin-1"), contents[index])

    def _loader_of(self, prefix: str) -> ValueLoader:
        loader = self._values.get(prefix)
        if loader is None:
            owner, kind, _ = rows.parse_field_row(prefix)
            loader = self._begin_value(owner, kind)
            self._values[prefix] = loader
        return loader

    def finish(self) -> None:
        """Complete all values."""
        while self._values:
            self._values.popitem()[1].finish()
