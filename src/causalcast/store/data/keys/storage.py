"""This module stores the keys in the rows of the group's state: it knows which have changed, writes them and reads
them.
"""

import collections
from bisect import bisect_left
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from itertools import chain, compress
from operator import itemgetter
from typing import Any, Final

import msgspec

from causalcast import State
from causalcast.datatypes.core.timeline import Context, context_of, label_of
from causalcast.store.data import rows
from causalcast.store.data.forms.key import Key
from causalcast.store.data.keys.loading import RowLoader, ValueLoader
from causalcast.store.data.keys.pushed_rows import PushedRows
from causalcast.store.data.memory.disposal import Disposal, StoredGarbage, cells_of, groups_of
from causalcast.store.data.memory.trimmed import StoredTrims, TrimmedRows
from causalcast.store.data.operations import Name, PushedPositions
from causalcast.store.data.types.field_deadlines import value_of
from causalcast.store.data.types.kinds import KINDS
from causalcast.store.data.types.list_values import List
from causalcast.store.data.types.sorted_set_values import SortedSet
from causalcast.store.data.types.values import WHOLE, Ordered, String, Value, plain_rows

SPARE_PATCH_ROWS: Final = 1000
"""A field is written whole once so many of its patch rows have been folded into its value.

A string has further rows to spare in proportion to its size, so that the cost of a patch does not grow with it.
"""
PATCH_ROW_OVERHEAD: Final = 2048
"""A patch's row counts as so many bytes beside its content, since it takes about as long to read or delete."""
MAX_UNSORTED_FIELDS: Final = 2000
"""The rows of more changed fields are made in the order of the fields."""
_Field = tuple[Name, str, bytes]


@dataclass(frozen=True, slots=True, eq=False)
class AddedFields:
    """The new fields that one write has given a value through `Value.add_all` or `List.add_pushed`."""

    name: Name
    part: Value
    fields: list[bytes] | PushedPositions
    values: list[Any]
    timestamp: bytes


class _JoinerCopy:
    """What has happened to owners while the rows for a joiner are given."""

    def __init__(self) -> None:
        self.moved: dict[tuple[str, str], Value] = {}
        """The moved values, by owner and kind. A move may have carried them past the names that are still to come."""
        self.released: set[tuple[str, str]] = set()
        """The owners and kinds whose values were emptied. The joiner learns from the changes what became of them."""

    def needs(self, row: tuple[str, bytes]) -> bool:
        """Return whether a row is no field of a released owner."""
        return not (self.released and row[0][0] in KINDS and rows.parse_field_row(row[0])[:2] in self.released)


class KeyStorage:
    """The storage keeps a row for each field of a `Key`, so that a write costs only what it changes.

    These rows are not kept in memory.

    A patch gets a row of its own until its field is next written whole. Otherwise each SETBIT would write its whole
    bitmap, and, while a site is away, all the patches before it.

    The rows of a value's fields are named by its *owner*. That is the name of its key, unless the value was moved
    there, or that name was taken by a value that was moved away or is being removed. So a move rewrites no field.
    """

    def __init__(self, state: State, keys: dict[Name, Key]) -> None:
        self._state = state
        self._keys = keys
        self.written: dict[str, bytes | None] = {}
        """Rows that `save` will pass to the state together; `None` deletes."""
        self.changed_keys: set[Name] = set()
        """The names whose `Key.row` must be written again."""
        self.changed_fields: dict[_Field, None] = {}
        """The name, kind and field of each field whose row must be written again.

        They keep the order of the writes, in which the chunks of a list are unpacked once each.
        """
        self._added: dict[AddedFields, None] = {}
        """Further fields whose rows must be written. One that has changed again is also in `changed_fields`."""
        self.taken_ranges: dict[Ordered | SortedSet, Name] = {}
        """What trims have taken since the last `collect`, each with the name of its key."""
        self.followed: dict[Name, dict[bytes, set[bytes]]] = {}
        """Sets to which the changed fields of a key are added, each under a name of its own."""
        self.owners: dict[Name, dict[str, str]] = {}
        """By key and kind, the owners that are not simply the name."""
        self.disposal = Disposal(state, self.written)
        self._trimmed = TrimmedRows(self.written, self.disposal)
        self.pushed = PushedRows(self.written, self.changed_fields, self.disposal)
        self._patch_rows: collections.Counter[_Field] = collections.Counter()
        """By field, the number of rows of patches that follow its row."""
        self._patch_bytes: collections.Counter[_Field] = collections.Counter()
        """By field, about the bytes of those rows."""
        self._next_owner = 0
        self._copies: list[_JoinerCopy] = []

    def load(self, key: Callable[[Name], Key], set_short_form: Callable[[Name, bytes], None], horizon: int) -> None:
        """Read all rows into the keys that `key` finds or makes, or pass them to `set_short_form`.

        Timestamps up to the epoch `horizon` are dropped from the fields. The removal of garbage goes on.
        """
        state = self._state
        row_names = sorted(state)
        data_names = row_names[bisect_left(row_names, rows.FIRST_DATA_ROW) :]
        del row_names[len(row_names) - len(data_names) :]
        garbage = StoredGarbage(self.disposal, state, row_names)
        trims = StoredTrims(self.written, state, row_names)

        def are_alive(names: list[str]) -> list[bool]:
            return [not (garbage.claims(name) or trims.claims(name)) for name in names]

        if garbage:
            row_names = list(compress(row_names, are_alive(row_names)))
        names = self._load_control_rows(row_names, key)

        def begin_value(owner: str, kind: str) -> ValueLoader:
            found = key(names.get((owner, kind), owner))
            return ValueLoader(found.part(kind), _horizon_of(found, horizon))

        loader = RowLoader(begin_value, set_short_form)
        for some, contents in chain([(data_names, [state[name] for name in data_names])], state.take_bulk()):
            if garbage or trims:
                alive = are_alive(some)
                loader.add_all(list(compress(some, alive)), list(compress(contents, alive)))
            else:
                loader.add_all(some, contents)
        loader.finish()
        for row_name in rows.beginning_with(rows.PUSH_MARK, row_names):
            owner, kind, _ = rows.parse_push_row(row_name)
            found = key(names.get((owner, kind), owner))
            self.pushed.load(found.name, found.part(kind), row_name, state[row_name], _horizon_of(found, horizon))
        if garbage or trims:
            # A joiner gets the rows of a piece's elements too, and these may have passed for garbage. Their deletion
            # would take the elements from the next joiner, which gets no piece that is older than its copy.
            self.pushed.open_all()
        self._load_patches(key)

    def _load_control_rows(self, row_names: list[str], key: Callable[[Name], Key]) -> dict[tuple[str, str], Name]:
        """Read the rows of keys and owners, and count those of patches. The names must be sorted.

        Returns the key of each owner and kind that is not simply the key's name.
        """
        names = {}
        for row_name in rows.beginning_with(rows.KEY_MARK, row_names):
            key(row_name[1:]).restore(self._state[row_name])
        for row_name in rows.beginning_with(rows.OWNER_MARK, row_names):
            kind = row_name[1]
            name = row_name[2:]
            owner = self._state[row_name].decode()
            self.owners.setdefault(name, {})[kind] = owner
            names[owner, kind] = name
            self.disposal.taken.add((owner, kind))
        for row_name in rows.beginning_with(rows.PATCH_MARK, row_names):
            owner, kind, field = rows.parse_field_row(row_name.partition(":")[2])
            at = names.get((owner, kind), owner), kind, field
            self._patch_rows[at] += 1
            self._patch_bytes[at] += len(self._state[row_name])
        return names

    def _load_patches(self, key: Callable[[Name], Key]) -> None:
        """Apply the stored patches to their fields, which must be loaded."""
        for (name, kind, field), count in self._patch_rows.items():
            part = key(name).part(kind)
            owner = self._owner(name, kind)
            cell = part.cell(field)
            cell.defer()
            for number in range(count):
                patch, label, *batch = msgspec.msgpack.decode(self._state[rows.patch_row(number, owner, kind, field)])
                cell.patch(patch, context_of(*batch).labelled(label) if label else context_of(*batch))
            part.show(field, value_of(cell))

    def change_all(self, name: Name, part: Value) -> None:
        """Have the rows of all fields of a key's value written again."""
        self.changed_fields.update({(name, part.kind, field): None for field in part.fields()})

    def add(self, added: AddedFields) -> None:
        """Have the rows of new fields written."""
        self._added[added] = None
        self.changed_keys.add(added.name)

    def retract(self, added: AddedFields) -> None:
        """Take back `add`, before its rows are saved."""
        self._added.pop(added, None)

    def unsaved_fields(self) -> int:
        """Return about how many fields have changed since the last `collect`."""
        return len(self.changed_fields) + sum(len(added.fields) for added in self._added)

    def patched(self, name: Name, part: Value, field: bytes, patch: Any, context: Context) -> str | None:
        """Record a patch of a field in a row of its own, and return the name of that row.

        Returns `None` if the whole field is due to be written instead.
        """
        at = name, part.kind, field
        if at in self.changed_fields or self._has_outgrown(at, part):
            self.changed_fields[at] = None
            return None
        for follower in self.followed.get(name, {}).values():
            follower.add(field)
        batch = context.origin, context.counter, context.clock, context.epoch, context.missed
        row = msgspec.msgpack.encode((patch, label_of(context.timestamp), *batch))
        row_name = rows.patch_row(self._patch_rows[at], self._owner(name, part.kind), part.kind, field)
        self.written[row_name] = row
        self._patch_rows[at] += 1
        self._patch_bytes[at] += len(row)
        return row_name

    def _has_outgrown(self, at: _Field, part: Value) -> bool:
        """Return whether the rows of a field's settled patches cost more than writing the field whole."""
        count = self._patch_rows.get(at, 0)
        settled = count - part.patches(at[2])
        if settled <= 0:
            return False
        spare = SPARE_PATCH_ROWS * PATCH_ROW_OVERHEAD + (part.size if part.kind == String.kind else 0)
        return settled * (PATCH_ROW_OVERHEAD + self._patch_bytes[at] // count) > spare

    def patched_names(self) -> list[Name]:
        """Return the keys that have rows of patches. A large string may have some although it is settled."""
        return [name for name, _, _ in self._patch_rows]

    def unpatch(self, at: _Field, row_name: str) -> None:
        """Take back the last row of a field that `patched` has made, before it is saved."""
        self._patch_bytes[at] -= len(self.written.get(row_name) or b"")
        self.written[row_name] = None
        self._patch_rows[at] -= 1
        if not self._patch_rows[at]:
            del self._patch_rows[at], self._patch_bytes[at]

    def save(self) -> None:
        """Write the rows of what has changed."""
        if self.changed_keys or self.changed_fields:
            self.collect()
        if self.written:
            if self.disposal.flushes:
                self.disposal.mark_written()
            if self._state.recording:
                self._state.record(self.written)
            self.written.clear()

    def _needs_rows(self) -> bool:
        """Return whether rows must be made. During a flush they must, since a joiner may come and need their marks."""
        return self._state.recording or bool(self.disposal.flushes)

    def collect(self) -> None:
        """Add the rows of the changed keys and fields to `written`."""
        keys = self._keys
        written = self.written
        plain = not self.disposal.taken
        self.tell_followers()
        if self._added:
            self._collect_added()
        if self.pushed.pending:
            self._collect_pushed()
        if self.taken_ranges or self._trimmed.pending:
            self._collect_trims()
        for at in self.changed_fields if self._patch_rows else ():
            self._patch_bytes.pop(at, 0)
            for number in range(self._patch_rows.pop(at, 0)):
                written[rows.patch_row(number, self._owner(at[0], at[1]), at[1], at[2])] = None
        if self._needs_rows():
            for name in self.changed_keys:
                written[rows.KEY_MARK + name] = keys[name].row() if name in keys else None
            # In the order of a set, each element of a long push would unpack its whole chunk again.
            is_long = len(self.changed_fields) > MAX_UNSORTED_FIELDS
            changed = sorted(self.changed_fields, key=itemgetter(2)) if is_long else self.changed_fields
            for name, kind, field in changed:
                key = keys.get(name)
                row = key.parts[kind].row(field) if key is not None and kind in key.parts else None
                written[rows.field_row(name if plain else self._owner(name, kind), kind, field)] = row
        for name in self.changed_keys if self.owners else ():
            for kind in list(self.owners.get(name, ())):
                part = keys[name].parts.get(kind) if name in keys else None
                if part is None or not (part.items or part.unsettled):
                    released = self._unbind(name, kind), kind
                    self.disposal.taken.remove(released)
                    for copy in self._copies:
                        copy.released.add(released)
        self.changed_keys.clear()
        self.changed_fields.clear()

    def _collect_added(self) -> None:
        """Make the rows of added fields from what was assigned, unless their value has since been trimmed or replaced.

        The rows of `changed_fields` must be made afterwards, since these are newer.
        """
        trimmed_names = set(self.taken_ranges.values())
        for added in self._added:
            name = added.name
            kind = added.part.kind
            is_replaced = name not in self._keys or self._keys[name].parts.get(kind) is not added.part
            if isinstance(added.fields, PushedPositions) and not is_replaced:
                if self._needs_rows():
                    self.pushed.add(name, self._owner(name, kind), added.fields, added.values, added.timestamp)
            elif is_replaced or name in trimmed_names or (self._owner(name, kind), kind) in self._trimmed.pending:
                self.changed_fields.update({(name, kind, field): None for field in added.fields})
            elif self._needs_rows():
                prefix = rows.field_row(self._owner(name, kind), kind, b"")
                row_names = [prefix + field.decode("latin-1") for field in added.fields]
                self.written.update(zip(row_names, plain_rows(added.values, added.timestamp), strict=True))
        self._added.clear()

    def _collect_pushed(self) -> None:
        """Open or delete the pieces of pushes that are no longer as they were stored."""
        for taken, name in self.taken_ranges.items():
            if isinstance(taken, List):
                self.pushed.trim(name, taken, self._keys[name].parts.get(List.kind) if name in self._keys else None)
        self.pushed.open_changed()

    def _collect_trims(self) -> None:
        """Give the taken ranges their tombstones, and delete those that cover a changed field with state."""
        for taken, name in self.taken_ranges.items():
            self._trimmed.add(self._owner(name, taken.kind), taken)
        self.taken_ranges.clear()
        for name, kind, field in self.changed_fields:
            owner = self._owner(name, kind)
            if (owner, kind) in self._trimmed.pending:
                part = self._keys[name].parts.get(kind) if name in self._keys else None
                if part is not None and (field in part.unsettled or field in part.items):
                    self._trimmed.uncover(owner, kind, field)

    def take(self, name: Name, taken: Ordered | SortedSet) -> None:
        """Record that a trim has taken fields out of a key's value."""
        self.taken_ranges[taken] = name
        self.changed_keys.add(name)
        for follower in self.followed.get(name, {}).values():
            follower.update(taken.items)

    def tell_followers(self) -> None:
        """Bring the sets in `followed` up to date."""
        for name, _, field in self.changed_fields if self.followed else ():
            for follower in self.followed.get(name, {}).values():
                follower.add(field)
        for added in self._added if self.followed else ():
            for follower in self.followed.get(added.name, {}).values():
                follower.update(added.fields)

    def _owner(self, name: Name, kind: str) -> str:
        """Return the owner that names the rows of a key's value. If the key's name is taken, a spare owner is bound."""
        taken = self.disposal.taken
        owner = name
        if kind in self.owners.get(name, ()):
            return self.owners[name][kind]
        if (name, kind) in taken:
            while (owner, kind) in taken:
                owner = f"{rows.SPARE_OWNER_MARK}{self._next_owner}:{name}"
                self._next_owner = self._next_owner + 1
            self._bind(name, kind, owner)
        return owner

    def _bind(self, name: Name, kind: str, owner: str) -> None:
        self.owners[name] = self.owners.get(name, {}) | {kind: owner}  # a new dict, since `checkpoint` shares the old
        self.disposal.taken.add((owner, kind))
        self.written[rows.OWNER_MARK + kind + name] = owner.encode()

    def _unbind(self, name: Name, kind: str) -> str:
        """Return the owner of a value that leaves its key."""
        owner = self._owner(name, kind)
        kinds = self.owners.pop(name, {})
        if others := {each: its for each, its in kinds.items() if each != kind}:
            self.owners[name] = others
        if kind in kinds:
            self.written[rows.OWNER_MARK + kind + name] = None
        return owner

    def _detach(self, name: Name, kind: str, cells: Iterable[bytes]) -> str:
        """Store what has changed, with the patches of these `cells` folded in, and return the owner that the value
        leaves.
        """
        self.changed_fields.update({at: None for field in cells if (at := (name, kind, field)) in self._patch_rows})
        self.collect()
        return self._unbind(name, kind)

    def drop(self, name: Name, part: Value, cells: list[bytes]) -> None:
        """Have a value's rows and memory removed in steps. Call it before the value, with these `cells`, leaves."""
        self.disposal.drop(self._detach(name, part.kind, [WHOLE, *cells]), part, cells)
        if part.kind == List.kind:
            self.pushed.drop(name)

    def move(self, source: Name, target: Name, part: Value) -> None:
        """Give a value's rows to a key that has no fields of that kind. Call it before the value moves."""
        self.changed_keys.add(target)
        owner = self._detach(source, part.kind, [field for name, _, field in self._patch_rows if name == source])
        self._bind(target, part.kind, owner)
        if part.kind == List.kind:
            self.pushed.move(source, target)
        for copy in self._copies:
            copy.moved[owner, part.kind] = part

    def checkpoint(self) -> Callable[[], None]:
        """Return the step that takes back what follows, once the keys are again as they are now.

        It is needed before `collect` within a transaction, and costs O(unsaved changes + owners + patched fields).
        """
        tables: list[Any] = [self.written, self.changed_keys, self.changed_fields, self._added]
        tables += self.owners, self.disposal.taken, self.disposal.flushes
        tables += self.taken_ranges, self._trimmed.pending, self._trimmed.tombstones, self.pushed.pending
        tables += (table for copy in self._copies for table in (copy.moved, copy.released))
        copies = [table.copy() for table in tables]
        patch_rows = self._patch_rows.copy()
        chores = len(self.disposal.chores)

        def restore() -> None:
            for table, copy in zip(tables, copies, strict=True):
                table.clear()
                table.update(copy)
            self._patch_rows = patch_rows
            while len(self.disposal.chores) > chores:
                self.disposal.chores.pop()

        return restore

    def with_moved(self, found: Iterator[tuple[str, bytes]]) -> Iterator[tuple[str, bytes]]:
        """Yield a joiner's rows, and then those of the values that were moved meanwhile."""
        copy = _JoinerCopy()
        self._copies.append(copy)
        try:
            # A key that is absent when its turn comes keeps its owner if it is written again before the next `collect`.
            yield from [row for name in self.owners for row in self._owner_rows(name)]
            yield from filter(copy.needs, found)
            while copy.moved:
                (owner, _), part = copy.moved.popitem()
                yield from filter(copy.needs, _rows_of(owner, part))
        finally:
            self._copies.remove(copy)

    def _owner_rows(self, name: Name) -> list[tuple[str, bytes]]:
        return [(rows.OWNER_MARK + kind + name, owner.encode()) for kind, owner in self.owners.get(name, {}).items()]

    def rows_of(self, key: Key) -> Iterator[tuple[str, bytes]]:
        """Yield the rows of a key for a joiner, each as it is when its turn comes."""
        name = key.name
        parts = [(self._owner(name, each.kind), each) for each in key.parts.values() if each.items or each.unsettled]
        heads = self._owner_rows(name)
        if row := key.row():
            heads.append((rows.KEY_MARK + name, row))
        yield from heads
        for owner, part in parts:
            for row_name, row in _rows_of(owner, part):
                if self._patch_rows and (at := (name, *rows.parse_field_row(row_name)[1:])) in self._patch_rows:
                    self.changed_fields[at] = None  # this row includes its patches, so their own rows must go
                yield row_name, row


def _horizon_of(key: Key, horizon: int) -> int:
    """Return the epoch up to which the fields of a key lose their timestamps when they are read."""
    # Beside an adopted value, a field that lost its timestamp would pass for a part of it.
    return -1 if key.adopted else horizon


def _rows_of(owner: str, part: Value) -> Iterator[tuple[str, bytes]]:
    return ((rows.field_row(owner, part.kind, field), row) for field, row in field_rows(part))


def field_rows(part: Value) -> Iterator[tuple[bytes, bytes]]:
    """Yield the fields of a value with their rows, each as it is when its turn comes."""
    hidden = [field for field in cells_of(part) if field not in part.items]
    for fields in chain([hidden], groups_of(part)):
        for field in fields:
            if row := part.row(field):
                yield field, row
