"""This module gives a joiner of 0.1.1 the rows of format 1, which has no packed rows, owners, tombstones or flushes.

Of a row that the copy brings, only the name is used. The content is read from the key space, so it includes its patches
and is never garbage. A packed row becomes the rows of the `Key` that it stands for. All else that format 1 lacks comes
only with messages of format 2. The giver's keys do not change.

The contact recognizes such a joiner by its unnumbered fetches. Translating the stored change instead of reading the
keys would need a model of the joiner's garbage and patches.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

from causalcast.store.data import rows
from causalcast.store.data.forms import counters, packed
from causalcast.store.data.forms.key import Key
from causalcast.store.data.keys.shards import Shards
from causalcast.store.data.operations import FORMAT, Name
from causalcast.store.data.row_header import IS_COMPACT

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator

    from causalcast.store.data.replication.replica import SiteReplica

_OWN_MARK: Final = rows.FORMAT_ROW[0]
_LEFT_OUT: Final = rows.OWNER_MARK + rows.TOMBSTONE_MARK + rows.FLUSH_MARK + rows.WRITTEN_MARK
_Rows = dict[str, bytes | None]
_Reading = tuple[Name, bytes | None, _Rows]
"""A key, its packed row if it has one, and rows that are not made from that."""


class Format1:
    """A converter of the copy for one joiner. It keeps a reference to each packed row that it has given."""

    def __init__(self, replica: SiteReplica) -> None:
        self._replica = replica
        self._keyspace = replica.keyspace
        self._given = Shards()
        """The joiner has the rows that these stand for, and must lose them when the key changes."""

    @property
    def obstacle(self) -> str:
        """Why no site of 0.1.1 can join, or nothing."""
        number = self._replica.format
        return f"the store has format {number}, which 0.1.1 cannot read: upgrade this site" if number > FORMAT else ""

    def complete(self) -> None:
        """Delete all garbage now, since the joiner may have some and knows no tombstones."""
        while self._keyspace.storage.disposal.step():
            self._replica.save()
        self._replica.save()

    def convert(self, keys: Iterable[str], *, at_once: bool) -> Iterator[tuple[str, bytes | None]]:
        """Return what the joiner gets for these rows. Packed rows are expanded in steps, even if read `at_once`."""
        readings = self._read(keys)
        return self._expand(list(readings) if at_once else readings)

    def _read(self, row_names: Iterable[str]) -> Iterator[_Reading]:
        patched = set()
        for row_name in row_names:
            first = row_name[0]
            if first == _OWN_MARK:
                row = b"%d" % FORMAT if row_name == rows.FORMAT_ROW else self._replica.own_rows.get(row_name)
                yield row_name, None, {row_name: row}
            elif first == rows.PATCH_MARK:
                if (field_row := row_name.partition(":")[2]) not in patched:
                    patched.add(field_row)
                    yield self._field(field_row)
            elif first == rows.KEY_MARK:
                yield self._header(row_name[1:])
            elif first.islower():
                yield self._field(row_name)
            elif first not in _LEFT_OUT:
                yield row_name, self._packed(row_name), {row_name: self._compact(row_name)}

    def _packed(self, name: Name) -> bytes | None:
        row = self._keyspace.shard(name).get(name)
        return row if type(row) is bytes and not row[IS_COMPACT] else self._keyspace.emptied.get(name)

    def _compact(self, name: Name) -> bytes | None:
        row = self._keyspace.shard(name).get(name)
        return row if type(row) is bytes and row[IS_COMPACT] else None

    def _header(self, name: Name) -> _Reading:
        if short := self._packed(name):
            return name, short, {}
        key = self._keyspace.keys.get(name)
        row_name = rows.KEY_MARK + name
        return name, None, {row_name: None if key is None else key.row()}

    def _field(self, stored_as: str) -> _Reading:
        owner, kind, field = rows.parse_field_row(stored_as)
        name = rows.name_of_owner(owner)
        key = self._keyspace.keys.get(name)
        row_name = rows.field_row(name, kind, field)
        if short := self._packed(name):
            has_it = packed.is_of(short, kind) and packed.get(short, field) is not None
            return name, short, {} if has_it else {row_name: None}
        return name, None, {row_name: key.parts[kind].row(field) if key and kind in key.parts else None}

    def _expand(self, readings: Iterable[_Reading]) -> Iterator[tuple[str, bytes | None]]:
        # A key's first reading after it was unpacked deletes what was given for it. All its new rows come later.
        for name, short, others in readings:
            given: dict[Name, Any] = self._given.of(name)
            if given.get(name) is not short:
                changes: _Rows = dict.fromkeys(_rows_of(name, given.pop(name))) if name in given else {}
                if short is not None:
                    given[name] = short
                    changes |= _rows_of(name, short)
                yield from changes.items()
            yield from others.items()


def _rows_of(name: Name, short: bytes) -> _Rows:
    counters.expand(short, key := Key(name))
    (part,) = key.parts.values()
    return {rows.KEY_MARK + name: key.row()} | {rows.field_row(name, part.kind, at): part.row(at) for at in part.items}
