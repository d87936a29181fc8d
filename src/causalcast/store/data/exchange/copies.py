"""This module copies single keys between sites with their metadata, and removes them at one site only.

None of it is an operation. A copy is exact: the writes that follow have the same effect on it as on its original.
"""

from collections.abc import Iterable, Iterator
from typing import Final, NamedTuple

from causalcast.store.data.database import Database
from causalcast.store.data.exchange.portable import plain_of
from causalcast.store.data.forms.key import Key
from causalcast.store.data.keys.keyspace import Keyspace
from causalcast.store.data.keys.large import MAX_REMOVED_AT_ONCE
from causalcast.store.data.keys.storage import field_rows
from causalcast.store.data.memory.disposal import cells_of
from causalcast.store.data.operations import NEVER, Name, Write
from causalcast.store.data.types.values import String
from causalcast.store.rdb.model import RdbKey

_END: Final = ""
_SHORT: Final = "="
_HEADER: Final = "#"


class Row(NamedTuple):
    """A part of a key: its short form, its header, or a field of some kind. A row of no kind ends the key."""

    name: Name
    kind: str
    field: bytes = b""
    content: bytes = b""


def names(keyspace: Keyspace) -> Iterator[list[Name]]:
    """Yield in groups at least the names that have any state from now until the last group, also hidden ones."""
    hidden = list(keyspace.unsettled)
    for values in keyspace.values.values():
        yield from (list(shard) for shard in values.dicts if shard)
    yield [name for name in hidden if name not in keyspace.shard(name)]


def rows_of(keyspace: Keyspace, name: Name) -> Iterator[Row]:
    """Yield the rows of a key, which may be absent. If it is written meanwhile, they are of no use."""
    if key := keyspace.keys.get(name):
        yield Row(name, _HEADER, content=key.row() or b"")
        for part in list(key.parts.values()):
            yield from (Row(name, part.kind, field, row) for field, row in field_rows(part))
        yield Row(name, _END)
    else:
        yield Row(name, _SHORT, content=keyspace.shard(name).get(name) or keyspace.emptied.get(name, b""))


class Receiver:
    """A receiver takes rows in the order of `rows_of`, and replaces each key once it is whole."""

    def __init__(self, keyspace: Keyspace) -> None:
        self._keyspace = keyspace
        self._key = Key("")

    def take(self, rows: Iterable[Row]) -> None:
        """Take the next rows. The last of a key costs O(its fields)."""
        for name, kind, field, content in rows:
            if kind == _SHORT:
                forget(self._keyspace, name)
                self._keyspace.install(name, content or None)
            elif kind == _HEADER:
                self._key = Key(name)
                self._key.restore(content or None)
            elif kind == _END:
                forget(self._keyspace, name)
                self._keyspace.install(name, self._key)
            else:
                self._key.part(kind).restore(field, content, -1)


def revive(db: Database, entry: RdbKey) -> None:
    """Replace a key at this site alone. It gets the timestamp of the open batch, which does not carry the key."""
    keyspace = db.replica.keyspace
    name = db.name(entry.key)
    kind, content = plain_of(entry.value)
    deadline = NEVER if entry.deadline is None else entry.deadline
    forget(keyspace, name)
    if kind == String.kind:
        keyspace.put(name, content, deadline, db.replica.begin())
    else:
        write = Write(name, kind, db.fields_for(kind, content), deadline=deadline, ends=True)
        keyspace.write(write, db.replica.begin())


def forget(keyspace: Keyspace, name: Name) -> None:
    """Remove all state of a key at this site. A large value goes in steps."""
    storage = keyspace.storage
    keyspace.check_recording()
    if key := keyspace.find(name):
        for part in key.parts.values():
            if name in storage.owners or len(part) > MAX_REMOVED_AT_ONCE:
                storage.drop(name, part, cells_of(part))
            else:
                storage.change_all(name, part)
    keyspace.install(name, None)
