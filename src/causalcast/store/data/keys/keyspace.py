"""All keys of a site. Operations are applied here, those of this site and those of the others alike.

`Key` gives every write its meaning. While its writes meet no conflict, a key has a *short form* instead: one row of
bytes, which stands for the `Key` that the same writes would make. That row is a compact string (`rows`), a small
collection (`packed`) or a counter (`counters`). A write that the row cannot take *expands* the row into its `Key`.

A write is *unsettled* until no concurrent write can arrive any more: see `Timeline` for epochs and the horizon.
*Settling* drops the timestamps of such writes, and gives the key a short form again. A *lease* ties writes to a
deadline: see `Key`.
"""

from __future__ import annotations

import collections
import heapq
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from gc import is_tracked
from itertools import chain
from typing import Any, Final

from causalcast import State
from causalcast.datatypes.core.timeline import HORIZON_LAG, LABEL_MARK, Context, epoch_of
from causalcast.store.data import rows
from causalcast.store.data.forms import counters, packed
from causalcast.store.data.forms.counters import Adder
from causalcast.store.data.forms.key import Deadline, Key
from causalcast.store.data.forms.packed import Packer
from causalcast.store.data.keys.announced import AnnouncedExpiries
from causalcast.store.data.keys.large import MAX_REMOVED_AT_ONCE, LargeKeys
from causalcast.store.data.keys.pushes import LongPushes, stamp_unseen
from causalcast.store.data.keys.shards import SHARDS, Shards
from causalcast.store.data.keys.storage import AddedFields, KeyStorage
from causalcast.store.data.keys.trims import Trims
from causalcast.store.data.memory.collector import hide
from causalcast.store.data.memory.disposal import drained
from causalcast.store.data.operations import NEVER, Flush, Name, Write, name_of
from causalcast.store.data.row_header import ELEMENT_COUNT, HAS_DEADLINE, IS_COMPACT, VALUE_AT
from causalcast.store.data.types.field_deadlines import Timers, value_of
from causalcast.store.data.types.values import WHOLE, String, Value
from causalcast.store.primitives import joined

DATABASES: Final = 16
LIBRARIES: Final = DATABASES
"""The number of a database that no client can select. It contains the libraries of functions."""
MOVING_VALUES: Final = DATABASES + 1
"""The number of another such database.

It contains large values while they are sent in parts, before they move to a key.
"""
STRING_OVERHEAD: Final = 130
KEY_OVERHEAD: Final = 800
"""Estimated bytes of memory beside the data, for a key in one row and for any other key."""
_STRING_OVERHEAD = STRING_OVERHEAD  # as an integer of C
MAX_COMPACT_BYTES: Final = 2**20
"""A SET of a longer string makes a `Key`. Otherwise its first edit or EXPIRE would copy it and store it again."""
_MAX_COMPACT_BYTES = MAX_COMPACT_BYTES  # as an integer of C
MAX_ADDED_SINGLY: Final = 64
"""More new fields than this are added to a `Key` together, which costs a fraction for each."""
_LIBRARIES_LETTER = name_of(LIBRARIES, b"")  # as a character of C
_LAST_SHARD: Final = SHARDS - 1
_SPARE_TIMERS: Final = 1024
_LAST_PATCH: Final = object()
"""In the undo step of a patch, this stands for the cell as it is without its last patch."""
_STRING: Final = String.kind


def _is_shown(row: bytes | None) -> bool:
    """Return whether there is a row, and commands see it. A packed row without elements is not shown."""
    return row is not None and (row[IS_COMPACT] > 0 or row[ELEMENT_COUNT] > 0)


def _share_deadline(old: bytes, row: bytes) -> bool:
    """Return whether two rows are packed and have one deadline."""
    return not (old[IS_COMPACT] or row[IS_COMPACT]) and packed.deadline(old) == packed.deadline(row)


def _has_seen(context: Context, row: bytes | None) -> bool:
    """Return whether all writes of a row happened before the batch `context`, so that none is concurrent with it."""
    if row is None:
        return True
    if counters.is_counter(row):
        return all(map(context.saw, counters.heads(row)))
    timestamp = rows.compact_timestamp(row) if row[IS_COMPACT] else packed.head(row)
    return not timestamp or rows.is_settled(timestamp, context.epoch) or context.saw(timestamp)


class Keyspace:
    """The keys of all databases. A key space has no clock: an expired key is here until an operation removes it.

    Operations must be applied in causal order. Between two calls, these invariants hold:

    - A name has at most one form: a row in `values`, a row in `emptied`, or a `Key` in `keys`.
    - `values` has exactly what commands can see. For a `Key` that is its shown `Value`, if it has one.
    - `deadlines` has exactly the names in `values` that have a deadline.
    - Every counter, every emptied row, and every `Key` with a timestamp to drop is in `unsettled`.
    - Every change is known to `storage`, which writes the rows at its next `save`.

    The methods that work on short forms return false, with no key changed, if only a `Key` can take the write. The
    caller then passes the write to `write`.
    """

    # CPython is slower at all attributes of an object that has 30 or more outside slots.
    __slots__ = ("__dict__", "_shards", "_written", "emptied", "interest", "keys", "size", "undo", "unsettled")

    def __init__(self, state: State, horizon: int) -> None:
        self._state = state
        letters = [name_of(number, b"") for number in range(MOVING_VALUES + 1)]
        self.values = {letter: Shards() for letter in letters}
        """By the letter of a database, and then by name, the row or `Value` that commands see."""
        self._shards: dict[str, list[dict[Name, Any]]] = {
            letter: values.dicts for letter, values in self.values.items()
        }
        self.deadlines: dict[str, dict[Name, int]] = {letter: {} for letter in letters}
        """By the letter of a database, and then by name, the deadline in milliseconds since 1970."""
        self.timers: list[tuple[int, Name]] = []
        """A heap with an entry for each deadline, no later than it. Stale entries are left to the reader."""
        self._timer_limit = _SPARE_TIMERS
        self.announced = AnnouncedExpiries()
        self.field_timers = Timers()
        self.expiring = self.field_timers.times
        """The hashes whose fields have deadlines."""
        self.keys: dict[Name, Key] = {}
        """The keys that have no short form, shown or not."""
        self.emptied: dict[Name, bytes] = {}
        """Packed rows without elements. A concurrent write may still need their deadline, so they stay until stable."""
        self.unsettled: set[Name] = set()
        """The names that settling must visit: of counters, of emptied rows, and of `keys` with metadata."""
        self.size = 0
        """The estimated bytes of memory of the keys that commands can see."""
        self.library_changes = 0
        """A number that rises with each change to a key of `LIBRARIES`, other than by a large flush."""
        self.conflicts: collections.Counter[str] = collections.Counter()
        """How many writes have met a concurrent one, by the kind of conflict."""
        self.interest: set[Name] = set()
        """The names that clients watch or wait for. A write to one of them adds the name to `touched`."""
        self.touched: list[Name] = []
        self.tracking = False
        """Whether client tracking needs `changes`."""
        self.changes: list[Any] = []
        """While `tracking`: each written name, `Flush` and `Answer`, in order. Client tracking takes them."""
        self.undo: list[Callable[[], object]] | None = None
        """During an atomic block, the steps that take its changes back, to be called last first. Otherwise `None`."""
        self.short_forms = True
        """Tests set this to false, so that each `Write` goes to `Key.apply`, and compare the results of the two paths.
        """
        self.storage = KeyStorage(state, self.keys)
        self._written = self.storage.written
        self._recording = True
        """Whether changed rows must be passed to `storage`: see `check_recording`."""
        self._changed_fields = self.storage.changed_fields
        self.large = LargeKeys(self, self._key, self._show)
        self.pushes = LongPushes(self, self._show)
        self._trims = Trims(self)
        self._packer = Packer()
        self._adder = Adder(self.conflicts)
        self._context: Any = None
        """The batch that `_enter` has seen last. `_missed`, `_timestamp` and `_epoch` are copies of its fields."""
        self._missed = False
        self._timestamp = b""
        self._epoch = 0
        self._header = b""
        """The beginning of a compact row for that batch and `_header_deadline`. It is empty until a SET needs it."""
        self._reverter = self._revert  # binding it for each write would cost as much as the `partial`
        self._header_deadline = NEVER
        self.hide()
        self._load(horizon)

    def hide(self) -> None:
        """Hide the tables of names from the garbage collector."""
        hide(self.timers, self.unsettled, self.keys, self.emptied, *self.deadlines.values())
        hide(*(values.dicts for values in self.values.values()))

    def _load(self, horizon: int) -> None:
        """Read all stored rows into memory. Timestamps up to the epoch `horizon` are dropped from the fields."""
        self.storage.load(self._key, self._load_short_form, horizon)
        for key in list(self.keys.values()):
            self._show(key)
            for part in key.parts.values():
                part.compact()
            key.hide()
            if key.heads or any(
                part.unsettled or len(part) <= packed.MAX_PACKED_ELEMENTS for part in key.parts.values()
            ):
                self.unsettled.add(key.name)
        self.storage.changed_keys.clear()

    def _load_short_form(self, name: Name, row: bytes) -> None:
        if name[0] in self.values:
            self._swap_row(name, self.shard(name), None, row)

    def check_recording(self) -> None:
        """Find out whether anybody takes the changed rows: a journal, a joiner, or a flush that is under way.

        Call it before each batch and each pass of settling. If nobody takes them, a SET spares the recording of its
        row.
        """
        self._recording = self._state.recording or bool(self.storage.disposal.flushes)

    def all_rows(self) -> Iterator[tuple[str, bytes]]:
        """Return the rows of all keys, for a joiner. Keys may change between any two rows."""
        self._recording = True
        return self.storage.with_moved(self._rows_by_name())

    def _rows_by_name(self) -> Iterator[tuple[str, bytes]]:
        # Hidden keys are among the unsettled ones. The others come twice, which does no harm.
        for shard in [*(each for values in self.values.values() for each in values.dicts), self.unsettled]:
            for name in list(shard):
                if key := self.keys.get(name):
                    yield from self.storage.rows_of(key)
                elif isinstance(row := self.shard(name).get(name) or self.emptied.get(name), bytes):
                    yield name, row

    def shard(self, name: Name) -> dict[Name, Any]:
        """Return the dict in which a name belongs."""
        shards = self._shards[name[0]]
        return shards[hash(name) & _LAST_SHARD]

    def track(self, change: object) -> None:
        """Add a name or an operation to `changes`. A rollback removes the entry again."""
        self.changes.append(change)
        if self.undo is not None:
            self.undo.append(self.changes.pop)

    def put(self, name: Name, value: bytes | None, deadline: int, context: Context) -> None:
        """Apply a SET, or a DEL if `value` is `None`. Unless a write is concurrent, this only replaces a row."""
        if self.tracking:
            self.track(name)
        if context is not self._context:
            self._enter(context)
        shard = self._shards[name[0]][hash(name) & _LAST_SHARD]
        old = shard.get(name)
        if old is None and self.emptied:
            old = self.emptied.get(name)
        is_compact = type(old) is bytes and old[IS_COMPACT] > 0
        # A put that has seen every write of the old row removes all of that row, as `Key.apply` would.
        replaces_row = (is_compact or self.is_one_row(name)) and (not self._missed or _has_seen(context, old))
        if replaces_row and (value is None or len(value) <= _MAX_COMPACT_BYTES):
            if not self._header or deadline != self._header_deadline:
                self._header = rows.compact_header(self._timestamp, deadline)
                self._header_deadline = deadline
            self._write_row(name, shard, old, None if value is None else joined(self._header, value), True)
        elif value is None:
            self.write(Write(name, ends=True), context)
        else:
            self.write(Write(name, String.kind, {WHOLE: value}, deadline=deadline, ends=True), context)

    def is_one_row(self, name: Name) -> bool:
        """Return whether a name has neither a `Key` nor a counter, so that a removal has no running sums to carry."""
        if self.keys and name in self.keys:
            return False
        return not self.unsettled or name not in self.unsettled or name in self.emptied

    def _enter(self, context: Context) -> None:
        """Copy from a batch's context what each of its writes needs."""
        self._context = context
        self._missed = bool(context.missed)
        self._header = b""
        self._timestamp = context.timestamp
        self._epoch = context.epoch

    def write(self, write: Write, context: Context) -> None:
        """Apply any change to a key: to its short form if that can take the change, and otherwise to its `Key`."""
        name = write.name
        if self.tracking:
            self.track(name)
        key = self.keys.get(name)
        if key is None:
            if self._write_short_form(name, write, context):
                return
            key = self.expand(name)
        if self.short_forms and write.trim is None and self._write_fields(key, write, context):
            return
        if self.undo is not None:
            self.undo.append(partial(self._restore, name, key.row()))
        if context.missed:
            self._count_conflict(key, write, context)
            stamp_unseen(key, write, context)
        values = self.shard(name)
        existed = name in values
        has_other_kinds = len(key.parts) > (write.kind in key.parts)
        if key.adopted or write.ends or has_other_kinds:
            self.large.prepare(key, write, context)
        if write.trim is not None:
            self._trims.apply(key, write.kind, write.trim, context)
        key.apply(write, context, self.changing, self.add_all)
        self.unsettled.add(name)
        self._show(key)
        if self.undo is not None and name not in self.keys:
            # The undo step of an earlier move holds this key's value, so the fields must return to that very object.
            self.undo.append(partial(self.keys.setdefault, name, key))
        # WATCH finds out by itself that a key has expired; its removal may come after the WATCH.
        if name in self.interest and (name in values or (existed and not write.expired)):
            self.touched.append(name)

    def _write_short_form(self, name: Name, write: Write, context: Context) -> bool:
        """Try to apply a write to a name that has no `Key`, and return whether that was possible."""
        if write.revives or write.patch or write.trim is not None:
            return False
        if write.ends:
            return self._replace(name, write, context)
        if write.add is None:
            return self.edit(name, write.kind, write.assign, write.lease, write.deadline, context)
        only_adds = write.kind == _STRING and not write.assign
        return only_adds and self.add(name, write.add[1], write.lease, write.deadline, context)

    def _replace(self, name: Name, write: Write, context: Context) -> bool:
        """Try to apply a write that ends a key to the key's short form, and return whether that was possible."""
        kind = write.kind
        changes = write.assign
        at = write.deadline
        if not self.short_forms:
            return False
        shard = self._shards[name[0]][hash(name) & _LAST_SHARD]
        old = shard.get(name) or self.emptied.get(name)
        has_sums = counters.is_counter(old) or write.add is not None
        if has_sums or (context.missed and not _has_seen(context, old)):
            return False
        row = None
        if kind:
            if not changes or at is None or write.lease:
                return False
            row = self._created(kind, changes, at, context.timestamp)
            if row is None:
                return False
        self._write_row(name, shard, old, row, not write.expired)
        return True

    def add(self, name: Name, amount: int, lease: bytes, at: int | None, context: Context) -> bool:
        """Try to apply an addition to a string's short form, and return whether that was possible.

        The name must have no `Key`. `lease` and `at` are the `lease` and the `deadline` of a `Write`.
        """
        if not self.short_forms:
            return False
        if self.tracking:
            self.track(name)
        shard = self._shards[name[0]][hash(name) & _LAST_SHARD]
        old = shard.get(name)
        if old is None:
            if at != NEVER or lease or name in self.emptied:
                return False  # a new counter has no deadline, and follows no emptied row
        elif at is not None:
            return False  # the author has not found the key, so its deadline must be merged with the row's
        row = self._adder.added(old, amount, lease, context)
        if row is None:
            return False
        self._write_row(name, shard, old, row, True)
        if old is not None and old[IS_COMPACT]:
            self.unsettled.add(name)
        return True

    def edit(
        self, name: Name, kind: str, changes: dict[bytes, Any] | None, lease: bytes, at: int | None, context: Context
    ) -> bool:
        """Try to apply new fields or a new deadline to a key's short form, and return whether that was possible.

        The name must have no `Key`. `changes`, `lease` and `at` are the `assign`, `lease` and `deadline` of a `Write`
        that neither ends its key nor adds.
        """
        if not self.short_forms:
            return False
        if self.tracking:
            self.track(name)
        if context is not self._context:
            self._enter(context)
        shard = self._shards[name[0]][hash(name) & _LAST_SHARD]
        old = shard.get(name)
        if old is None and self.emptied:
            old = self.emptied.get(name)
        is_counter = counters.is_counter(old)
        if self._missed and not _has_seen(context, old):
            return False
        # A write that finds an emptied key without a lease owes nothing to what was there.
        is_leaseless_remnant = old is not None and not (is_counter or old[HAS_DEADLINE] or _is_shown(old))
        base = None if is_leaseless_remnant else old
        row = None
        if base is None and (at != NEVER or lease):
            return False
        if base is None:
            row = self._created(kind, changes, NEVER, self._timestamp) if changes and kind != _STRING else None
        elif not (is_counter and changes):
            row = self._edited(counters.with_one_head(base) if is_counter else base, kind, changes, lease, at)
        if row is None:
            return False
        self._write_row(name, shard, old, row, True)
        return True

    def _created(self, kind: str, changes: dict[bytes, Any], at: int, timestamp: bytes) -> bytes | None:
        """Return the row for a write that finds no key, or `None` if the fields do not fit one row."""
        if kind == _STRING:
            value = changes[WHOLE]
            return joined(rows.compact_header(timestamp, at), value) if len(value) <= _MAX_COMPACT_BYTES else None
        row = self._packer.empty(kind, timestamp, at, b"" if at == NEVER else timestamp)
        return None if row is None else self._packer.assigned(row, changes, timestamp, 0)

    def _edited(
        self, old: bytes, kind: str, changes: dict[bytes, Any] | None, lease: bytes, at: int | None
    ) -> bytes | None:
        """Return a row after a write that has seen all of it, or `None` if the result has no short form."""
        shows_this_kind = not old[IS_COMPACT] and packed.length(old) > 0 and packed.is_of(old, kind)
        if not shows_this_kind or lease != packed.lease(old):
            return None
        timestamp = self._labelled(lease) if lease else self._timestamp
        if changes:
            return self._packer.assigned(old, changes, timestamp, self._epoch - HORIZON_LAG) if at is None else None
        return None if at is None or at == NEVER else self._packer.expiring(old, at, timestamp)

    def _labelled(self, lease: bytes) -> bytes:
        """Return the timestamp of a write of the current batch that names a lease."""
        return joined(joined(self._timestamp, LABEL_MARK), lease)

    def _write_row(
        self, name: Name, shard: dict[Name, Any], old: bytes | None, row: bytes | None, noticed: bool
    ) -> None:
        """Replace the row of a name, in memory and for the storage. `None` stands for no row.

        WATCH and blocked clients learn of the change only if it is `noticed`. A caller that turns a compact row into a
        counter, or back, must update `unsettled` itself.
        """
        if old is None and row is None:
            return
        if self.undo is not None:
            self.undo.append(partial(self._reverter, name, old))
        if old is None or row is None:
            self._swap_row(name, shard, old, row)
        else:
            both_are_shown = (old[IS_COMPACT] or old[ELEMENT_COUNT]) and (row[IS_COMPACT] or row[ELEMENT_COUNT])
            keeps_deadline = not (old[HAS_DEADLINE] or row[HAS_DEADLINE]) or _share_deadline(old, row)
            if both_are_shown and keeps_deadline:
                shard[name] = row  # the commonest write: no other table tells the two rows apart
                self.size += len(row) - len(old)
            else:
                self._swap_row(name, shard, old, row)
        self._count_change(name)
        if self._recording or self._written:  # a joiner may come, and must get no outdated row
            self._written[name] = row
        if noticed and self.interest and name in self.interest and (_is_shown(old) or _is_shown(row)):
            self.touched.append(name)

    def _count_change(self, name: Name) -> None:
        if name[0] == _LIBRARIES_LETTER:
            self.library_changes += 1

    def _swap_row(self, name: Name, shard: dict[Name, Any], old: bytes | None, row: bytes | None) -> None:
        """Replace the row of a name in memory, and update `emptied`, `unsettled`, `size` and `deadlines` to match."""
        at = NEVER
        had_deadline = False
        if old is not None:
            if old[IS_COMPACT] or old[ELEMENT_COUNT]:
                self.size -= _STRING_OVERHEAD + len(name) + len(old)
                had_deadline = old[HAS_DEADLINE] > 0
                if not old[IS_COMPACT] and counters.is_counter(old):
                    self.unsettled.discard(name)
            else:
                del self.emptied[name]
                self.unsettled.discard(name)
        if row is not None and (row[IS_COMPACT] or row[ELEMENT_COUNT]):
            shard[name] = row
            self.size += _STRING_OVERHEAD + len(name) + len(row)
            if row[HAS_DEADLINE]:
                at = rows.compact_deadline(row) if row[IS_COMPACT] else packed.deadline(row)
            if not row[IS_COMPACT] and counters.is_counter(row):
                self.unsettled.add(name)
        else:
            shard.pop(name, None)
            if row is not None:
                self.emptied[name] = row
                self.unsettled.add(name)
        if had_deadline or at != NEVER:
            self._set_deadline(name, at)

    def _revert(self, name: Name, row: bytes | None) -> None:
        """Undo a change by giving a key its earlier short form.

        If the key was expanded since, its `Key` can simply be dropped, because the rows of that `Key` are not stored
        yet.
        """
        shard = self.shard(name)
        if name in self.keys:
            self._forget_key(name)
        self._swap_row(name, shard, shard.get(name) or self.emptied.get(name), row)
        self._count_change(name)
        self._written[name] = row

    def _write_fields(self, key: Key, write: Write, context: Context) -> bool:
        """Try a shortcut for the commonest write to a `Key`, and return whether it applied.

        That write changes only fields of the key's sole value, and has seen all heads. The result is that of
        `Key.apply`.
        """
        name = key.name
        kind = write.kind
        lease = write.lease
        changes = write.assign
        patch = write.patch
        part = key.parts.get(kind)
        if write.ends or write.observed or write.deadline is not None or self.undo is not None:
            return False
        if part is None or not part.items or len(key.parts) > 1 or (lease and lease not in key.leases):
            return False
        is_patch_in_order = bool(patch) and kind == _STRING and not context.missed and not part.outdated
        if not (changes or is_patch_in_order):
            return False
        if lease:
            context = context.labelled(lease)
        if len(key.heads) != 1 or key.heads[0][0] != context.timestamp:
            if not key.follow(kind, context):
                return False
            self.unsettled.add(name)
            self.storage.changed_keys.add(name)
        key.covered = key.covered and bool(lease)
        size = part.size
        if patch and not changes:
            self._patch(name, part, patch[1], context)
        elif changes and (len(changes) <= MAX_ADDED_SINGLY or not self.add_all(key, part, changes, context)):
            for field, value in changes.items():
                self._changed_fields[name, kind, field] = None
                part.assign(field, value, None, context)
        has_field_timers = part.expiring is not None or name in self.expiring
        if part.items and not has_field_timers:
            growth = part.size - size
            key.size += growth
            self.size += growth
        else:
            self._show(key)
        if name in self.interest:
            self.touched.append(name)
        return True

    def _patch(self, name: Name, part: Value, patch: Any, context: Context) -> None:
        """Apply a patch, such as an APPEND, that has seen all other writes to its string."""
        if self._recording:
            self.storage.patched(name, part, WHOLE, patch, context)
        else:
            self._changed_fields[name, _STRING, WHOLE] = None
        cell: Any = part.unsettled.get(WHOLE)
        if cell is not None and type(cell) is not bytes and cell.patches:
            part.show(WHOLE, cell.follow(patch, context.timestamp))
        else:
            cell = part.cell(WHOLE)
            cell.patch(patch, context)
            part.show(WHOLE, cell.value)

    def flush(self, flush: Flush, context: Context, unseen: Iterable[Name] | None = ()) -> None:
        """Apply a FLUSHDB, which ends every key of a database. Writes that are concurrent with it stay.

        `unseen` must include the names with writes that the flush has not seen. With `None`, all rows are searched for
        them.
        """
        letter = name_of(flush.database, b"")
        self._recording = True
        if self.tracking:
            self.track(flush)
        values = self.values[letter]
        many = len(values) > MAX_REMOVED_AT_ONCE
        if not many:
            unseen = values
        elif unseen is None:
            found = (each for shard in values.dicts for each in shard.items())
            unseen = (name for name, row in found if type(row) is bytes and not _has_seen(context, row))
        special = chain(unseen, self.unsettled, self.interest, self.storage.owners, self.storage.patched_names())
        names = {name for name in special if name[0] == letter}
        for name in names:
            if self.find(name):
                self.write(Write(name, ends=True, observed=flush.observed.get(name)), context)
            else:
                self.put(name, None, NEVER, context)
        if many:
            self.large.flush(letter, [name for name in names if name in self.keys], STRING_OVERHEAD)

    def settle(self, name: Name, horizon: int) -> None:
        """Drop the stable metadata of a key, and give a settled one a short form if it can have one."""
        key = self.keys.get(name)
        if key is None:
            shard = self._shards[name[0]][hash(name) & _LAST_SHARD]
            if (old := shard.get(name)) is not None:
                if counters.is_counter(old) and (row := counters.settled(old, horizon)) is not None:
                    self._write_row(name, shard, old, row, False)
                    self.unsettled.discard(name)
            elif (old := self.emptied.get(name)) is not None and epoch_of(packed.head(old)) < horizon:
                self._write_row(name, shard, old, None, False)
        elif key.settle(horizon, self.changing):
            self.unsettled.discard(name)
            self._show(key)
            for part in key.parts.values():  # at most one is left
                self._shorten(key, part)

    def _shorten(self, key: Key, part: Value) -> None:
        """Replace a settled `Key` by its short form, unless its value is large."""
        name = key.name
        lease = max(key.leases, default=b"")
        at = key.deadline(part.kind) or NEVER
        if isinstance(part, String):
            row = None if part.is_large() else rows.compact_header(lease, at) + part.items[WHOLE]
        else:
            row = self._packer.settled(part, at, lease)
        if row is None:
            part.compact()
            return
        for field in part.items:
            self.changing(key, part, field)
        del self.keys[name]
        self.size -= key.size
        self._write_row(name, self.shard(name), None, row, False)

    def install(self, name: Name, found: bytes | Key | None) -> None:
        """Replace a key by a row, a `Key` or nothing, at this site alone.

        The caller removes the rows of the old fields.
        """
        if self.tracking:
            self.track(name)
        if name in self.keys:
            self._forget_key(name)
            self.storage.changed_keys.add(name)
        shard = self.shard(name)
        self._write_row(name, shard, shard.get(name) or self.emptied.get(name), None, False)
        if isinstance(found, bytes):
            self._write_row(name, shard, None, found, False)
        elif found is not None:
            self.keys[name] = found
            for part in found.parts.values():
                self.storage.change_all(name, part)
            self.unsettled.add(name)
            self._show(found)

    def lease(self, name: Name) -> bytes:
        """Return the newest lease of a key. The key must be shown and have a deadline."""
        found = self.shard(name)[name]
        if isinstance(found, bytes):
            return rows.compact_timestamp(found) if found[IS_COMPACT] else packed.lease(found)
        return max(self.keys[name].leases)

    def last_write(self, name: Name) -> bytes:
        """Return the timestamp of a shown key's latest write. It is empty if the key has dropped it."""
        found = self.shard(name)[name]
        if isinstance(found, bytes):
            return rows.compact_timestamp(found) if found[IS_COMPACT] else packed.head(found)
        return max(self.keys[name].heads, default=(b"", ""))[0]

    def size_of(self, name: Name) -> int:
        """Return the bytes that `size` counts for a shown key."""
        found = self.shard(name)[name]
        return STRING_OVERHEAD + len(name) + len(found) if isinstance(found, bytes) else self.keys[name].size

    def find(self, name: Name) -> Key | None:
        """Return the `Key` of a name, or `None` if the name is absent or `is_one_row`.

        A counter is expanded for this.
        """
        return None if self.is_one_row(name) else self.keys.get(name) or self.expand(name)

    def contended(self, name: Name, context: Context) -> Key | None:
        """Return what `find` does, but also expand a row that has a write which `context` has not seen."""
        key = self.find(name)
        if key is None and not _has_seen(context, self.shard(name).get(name)):
            return self.expand(name)
        return key

    def _forget_key(self, name: Name) -> None:
        self._count_change(name)
        self.size -= self.keys.pop(name).size
        self.unsettled.discard(name)
        self.shard(name).pop(name, None)
        self._set_deadline(name, NEVER)
        self.field_timers.set(name, NEVER)

    def expand(self, name: Name) -> Key:
        """Make and return the `Key` that a name's short form stands for. The name must have no `Key` yet."""
        key = self._key(name)
        row = self.shard(name).get(name) or self.emptied.pop(name, None)
        if self.undo is not None:  # a checkpoint of the storage needs every key back in its form
            self.undo.append(partial(self._reverter, name, row))
        if isinstance(row, bytes):
            self._written[name] = None
            key.size = STRING_OVERHEAD + len(name) + len(row) if _is_shown(row) else 0
            if row[IS_COMPACT]:
                timestamp = rows.compact_timestamp(row)
                key.part(_STRING).revert(WHOLE, row[row[VALUE_AT] :], timestamp or None)
                if timestamp:
                    key.heads = ((timestamp, _STRING),)
                    key.deadlines = (Deadline(timestamp, _STRING, rows.compact_deadline(row), of_set=True),)
                    key.leases = (timestamp,) if row[HAS_DEADLINE] else ()
                    key.covered = True
            else:
                counters.expand(row, key)
            for part in key.parts.values():
                for field in part.items:
                    self.storage.changed_fields[name, part.kind, field] = None
            self._show(key)
        self.unsettled.add(name)
        return key

    def _key(self, name: Name) -> Key:
        """Return the `Key` of a name, which is made empty if there is none."""
        key = self.keys.get(name)
        if key is None:
            key = Key(name)
            self.keys[name] = key
        return key

    def changing(self, key: Key, part: Value, field: bytes, patch: tuple[Any, Context] | None = None) -> None:
        """Record that a field of a `Key` is about to change, for the storage and for a rollback.

        If the change is only a patch, pass it with its batch: the storage then need not write the whole field.
        """
        name = key.name
        undo = self.undo
        if patch is None:
            if undo is not None:
                undo.append(partial(self._restore_field, name, part.kind, field, part.remember(field)))
            self.storage.changed_fields[name, part.kind, field] = None
            return
        row_name = self.storage.patched(name, part, field, *patch)
        if undo is None:
            return
        # Remembering a cell with patches would copy them all.
        before = (part.cell(field).value, _LAST_PATCH) if part.patches(field) else part.remember(field)
        undo.append(partial(self._retract, (name, part.kind, field), row_name, *before))

    def add_all(self, key: Key, part: Value, changes: dict[bytes, Any], context: Context) -> bool:
        """Try `Value.add_all`, with one record for the storage and one for a rollback. Returns whether it applied."""
        is_long = len(changes) > MAX_ADDED_SINGLY and self.short_forms
        if not (is_long and part.add_all(changes, context.timestamp)):
            return False
        self.record_added(AddedFields(key.name, part, list(changes), list(changes.values()), context.timestamp))
        return True

    def record_added(self, added: AddedFields) -> None:
        """Record that a `Key` has got many new fields, for the storage and for a rollback."""
        self.storage.add(added)
        if self.undo is not None:
            self.undo.append(partial(self._remove_added, added))

    def _remove_added(self, added: AddedFields) -> None:
        self._key(added.name).part(added.part.kind).remove_added(added.fields)
        self.storage.retract(added)

    def _retract(self, at: tuple[Name, str, bytes], row_name: str | None, value: Any, found: Any) -> None:
        """Undo a patch of the field `at`, and its row if it has got one.

        `value` and `found` are what `Value.remember` returned before, or the earlier value and `_LAST_PATCH`.
        """
        name, kind, field = at
        part = self._key(name).part(kind)
        if found is _LAST_PATCH:
            found = part.cell(field)
            found.retract(value)
            value = value_of(found)
        part.revert(field, value, found)
        if row_name is None:
            self.storage.changed_fields[at] = None
        else:
            self.storage.unpatch(at, row_name)

    def _restore_field(self, name: Name, kind: str, field: bytes, remembered: tuple[Any, Any]) -> None:
        """Undo a change to a field, given what `Value.remember` returned before."""
        self._key(name).part(kind).revert(field, *remembered)
        self.storage.changed_fields[name, kind, field] = None

    def _restore(self, name: Name, row: bytes | None) -> None:
        """Undo a change to a key's heads, deadlines and leases, given what `Key.row` returned before."""
        key = self._key(name)
        key.restore(row)
        self.unsettled.add(name)
        self._show(key)

    def _show(self, key: Key) -> None:
        """Bring `values`, `size`, `deadlines` and the timers up to date with a `Key` that has changed.

        A `Key` that shows nothing and has nothing to settle is dropped.
        """
        name = key.name
        shown = key.shown()
        self._count_change(name)
        self.storage.changed_keys.add(name)
        self.size -= key.size
        if shown is not None and shown.expiring is not None:
            self.field_timers.set(name, shown.expiring[0][0])
        elif name in self.expiring:
            self.field_timers.set(name, NEVER)
        if shown is None:
            key.size = 0
            self.shard(name).pop(name, None)
            self._set_deadline(name, NEVER)
            if not (key.heads or key.unsettled_fields()):
                del self.keys[name]
                self.unsettled.discard(name)
        else:
            key.size = KEY_OVERHEAD + len(name) + shown.size
            self.size += key.size
            shard = self.shard(name)
            shard[name] = shown
            if is_tracked(shard) or is_tracked(self.keys):  # in plain Python, a key or value makes its dict known
                hide(shard, self.keys)
            if key.deadlines or name in self.deadlines[name[0]]:
                self._set_deadline(name, key.deadline(shown.kind) or NEVER)

    def _set_deadline(self, name: Name, deadline: int) -> None:
        """Enter a key's deadline, or `NEVER`, and see that `timers` has an entry no later than it."""
        deadlines = self.deadlines[name[0]]
        if deadline == NEVER:
            deadlines.pop(name, None)
            return
        had = deadlines.get(name)
        if had is None or deadline < had:
            heapq.heappush(self.timers, (deadline, name))
        deadlines[name] = deadline
        if len(self.timers) > self._timer_limit:
            self._timer_limit = 2 * sum(map(len, self.deadlines.values())) + _SPARE_TIMERS
            if len(self.timers) > self._timer_limit:
                self._timer_limit = 2 * len(self.timers)
                self.storage.disposal.chores.append(self.renew_timers())

    def renew_timers(self) -> Iterator[int]:
        """Replace the heap of timers by one without stale entries, in steps. Meanwhile removals may come late."""
        stale = self.timers
        self.timers = []
        hide(self.timers)
        for letter in self.deadlines:
            names = list(self.deadlines[letter])
            hide(names)
            for group in drained(names):
                for name in filter(self.deadlines[letter].__contains__, group):
                    heapq.heappush(self.timers, (self.deadlines[letter][name], name))
                yield len(group)
        self._timer_limit = 2 * len(self.timers) + _SPARE_TIMERS
        yield from map(len, drained(stale))

    def _count_conflict(self, key: Key, write: Write, context: Context) -> None:
        """Count a write in `conflicts` if its lease has ended, or if it has not seen all heads of its key."""
        concurrent = {kind for timestamp, kind in key.heads if not context.saw(timestamp)}
        if write.lease and write.lease not in key.leases:
            self.conflicts["lease"] += 1
        elif concurrent:
            self.conflicts["removal" if not write.kind else "value" if concurrent == {write.kind} else "type"] += 1
