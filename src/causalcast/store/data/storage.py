"""The rows of the key space: which have changed, and their writing and reading."""

from __future__ import annotations

import collections
from typing import TYPE_CHECKING, Any, Final

import msgspec

from causalcast.datatypes.timeline import Context, context_of, label_of
from causalcast.store.data import rows
from causalcast.store.data.operations import Name
from causalcast.store.data.values import KINDS, Value

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator

    from causalcast import State
    from causalcast.store.data.counters import Counter
    from causalcast.store.data.key import Key

SPARE_PATCH_ROWS: Final = 1000
"""A field is written whole once so many of its patch rows have been folded into its value."""
_Field = tuple[Name, str, bytes]


class Storage:
    """A row for each field, so that a write costs what it changes. Rows are not kept in memory.

    A patch gets a row of its own until its field is next written whole. Otherwise each SETBIT would write its whole
    bitmap, and, while a site is away, all the patches before it.
    """

    def __init__(self, state: State, keys: dict[Name, Key]) -> None:
        self._state, self._keys = state, keys
        self.written: dict[str, bytes | None] = {}
        """Rows that `save` will pass to the state together; `None` deletes."""
        self.changed_keys: set[Name] = set()
        self.changed_fields: set[_Field] = set()
        self.changed_counters: set[Counter] = set()
        self._patch_rows: collections.Counter[_Field] = collections.Counter()

    def load(self, row_names: Iterable[str], key: Callable[[Name], Key], horizon: int) -> None:
        """Read rows into the keys that `key` finds or makes."""
        for row_name in row_names:
            if row_name[0] == rows.KEY_MARK:
                key(row_name[1:]).restore(self._state[row_name])
            elif row_name[0] == rows.PATCH_MARK:
                self._patch_rows[rows.parse_field_row(row_name.partition(":")[2])] += 1
            elif row_name[0] in KINDS:
                name, kind, field = rows.parse_field_row(row_name)
                key(name).part(kind).restore(field, self._state[row_name], horizon)
        for (name, kind, field), count in self._patch_rows.items():
            part = key(name).part(kind)
            cell = part.cell(field)
            cell.defer()
            for number in range(count):
                patch, label, *batch = msgspec.msgpack.decode(self._state[rows.patch_row(number, name, kind, field)])
                cell.patch(patch, context_of(*batch).labelled(label) if label else context_of(*batch))
            part.show(field, cell.value)

    def patched(self, name: Name, part: Value, field: bytes, patch: Any, context: Context) -> None:
        """Note a patch of a field."""
        at = name, part.kind, field
        if at in self.changed_fields or self._patch_rows[at] > len(part.cell(field).patches) + SPARE_PATCH_ROWS:
            self.changed_fields.add(at)
            return
        batch = context.origin, context.counter, context.clock, context.epoch, context.missed
        row = msgspec.msgpack.encode((patch, label_of(context.stamp), *batch))
        self.written[rows.patch_row(self._patch_rows[at], *at)] = row
        self._patch_rows[at] += 1

    def save(self) -> None:
        """Write the rows of what has changed."""
        if not (self.written or self.changed_keys or self.changed_fields or self.changed_counters):
            return
        keys, written = self._keys, self.written
        for at in self.changed_fields if self._patch_rows else ():
            for number in range(self._patch_rows.pop(at, 0)):
                written[rows.patch_row(number, *at)] = None
        if self._state.recording:
            for name in self.changed_keys:
                written[rows.KEY_MARK + name] = keys[name].row() if name in keys else None
            for name, kind, field in self.changed_fields:
                written[rows.field_row(name, kind, field)] = self._field(name, kind, field)
            for counter in self.changed_counters:
                key_row, field_row = counter.row_names()
                written[key_row], written[field_row] = counter.rows()
            self._state.record(written)
        written.clear()
        self.changed_keys.clear()
        self.changed_fields.clear()
        self.changed_counters.clear()

    def rows_of(self, key: Key) -> Iterator[tuple[str, bytes]]:
        """The rows of a key for a joiner, each as it is when its turn comes."""
        name = key.name
        parts = [(each.kind, each.fields()) for each in key.parts.values()]
        if row := key.row():
            yield rows.KEY_MARK + name, row
        for kind, fields in parts:
            while fields:
                at = name, kind, fields.pop()
                if at in self._patch_rows:
                    self.changed_fields.add(at)  # this row includes its patches, so their own rows must go
                if row := self._field(*at):
                    yield rows.field_row(*at), row

    def _field(self, name: Name, kind: str, field: bytes) -> bytes | None:
        key = self._keys.get(name)
        return key.parts[kind].row(field) if key is not None and kind in key.parts else None
