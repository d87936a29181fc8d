"""All keys of a site: operations are applied here, and kept in rows."""

from __future__ import annotations

import collections
import heapq
from functools import partial
from typing import TYPE_CHECKING, Any, Final

from causalcast.store.data import rows
from causalcast.store.data.counters import Counter, counter_for
from causalcast.store.data.key import Deadline, Key
from causalcast.store.data.operations import NEVER, Flush, Name, Put, Write, name_of
from causalcast.store.data.shards import SHARDS, Shards
from causalcast.store.data.storage import Storage
from causalcast.store.data.values import WHOLE, String, Value

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from causalcast import State
    from causalcast.datatypes.timeline import Context

DATABASES: Final = 16
LIBRARIES: Final = DATABASES
"""A database that no client can select. It holds the libraries of functions."""
STRING_OVERHEAD: Final = 130
KEY_OVERHEAD: Final = 800
"""Estimated bytes of memory beside the data, for a compact string and for any other key."""
COUNTER_OVERHEAD: Final = 500
"""Beside those of its compact row."""
_SPARE_TIMERS: Final = 1024


class Keyspace:
    """The keys of all databases. It knows no time: an expired key is here until an operation removes it."""

    def __init__(self, state: State, horizon: int) -> None:
        self._state = state
        letters = [name_of(number, b"") for number in range(LIBRARIES + 1)]
        self.values = {letter: Shards() for letter in letters}
        """By the database's letter."""
        self.deadlines: dict[str, dict[Name, int]] = {letter: {} for letter in letters}
        self.timers: list[tuple[int, Name]] = []
        """A heap with an entry for each deadline, no later than it. Stale entries are left to the reader."""
        self._timer_limit = _SPARE_TIMERS
        self.keys: dict[Name, Key] = {}
        self.counters: dict[Name, Counter] = {}
        """Their values are compact rows that are not stored yet."""
        self.unsettled: set[Name] = set()
        self.size = 0
        self.conflicts: collections.Counter[str] = collections.Counter()
        self.interest: set[Name] = set()
        """Names that clients watch or wait for. A write to one is noted in `touched`."""
        self.touched: list[Name] = []
        self.undo: list[Callable[[], object]] | None = None
        """While this is a list, each change adds the step that takes it back."""
        self.storage = Storage(state, self.keys)
        self._header = self._header_stamp = b""
        self._load(horizon)

    def _load(self, horizon: int) -> None:
        others = []
        for row_name, row in self._state.items():
            if (values := self.values.get(row_name[0])) is not None:
                values.dicts[hash(row_name) % SHARDS][row_name] = row
                self.size += STRING_OVERHEAD + len(row_name) + len(row)
                if row[1]:
                    self._set_deadline(row_name, rows.compact_deadline(row))
            else:
                others.append(row_name)
        self.storage.load(others, self._key, horizon)
        for key in list(self.keys.values()):
            self._show(key)
            if key.heads or String.kind in key.parts or any(part.unsettled for part in key.parts.values()):
                self.unsettled.add(key.name)
        self.storage.changed_keys.clear()

    def all_rows(self) -> Iterator[tuple[str, bytes]]:
        """The rows for a joiner. Keys may change between any two."""
        # Hidden keys are among the unsettled ones. The others come twice, which does no harm.
        for shard in [*(each for values in self.values.values() for each in values.dicts), self.unsettled]:
            for name in list(shard):
                if key := self.keys.get(name):
                    yield from self.storage.rows_of(key)
                elif counter := self.counters.get(name):
                    yield from zip(counter.row_names(), counter.rows(), strict=True)
                elif isinstance(row := self.values[name[0]].get(name), bytes):
                    yield name, row

    def put(self, put: Put, context: Context) -> None:
        """Apply a SET or DEL. Unless there is a conflict, this only replaces a compact row."""
        name, value = put.name, put.value
        values = self.values[name[0]].dicts[hash(name) % SHARDS]
        old: bytes | None = values.get(name)  # type: ignore[assignment]  # a Value has a Key
        if (
            name in self.keys
            or name in self.counters
            or self.undo is not None
            or (context.missed and old and (stamp := rows.compact_stamp(old)) and not context.saw(stamp))
        ):
            if value is None:
                self.write(Write(name, ends=True), context)
            else:
                self.write(Write(name, String.kind, {WHOLE: value}, deadline=put.deadline, ends=True), context)
            return
        if value is None:
            if old is None:
                return
            del values[name]
            self.storage.written[name] = None
            self.size -= STRING_OVERHEAD + len(name) + len(old)
        else:
            if context.stamp is not self._header_stamp:
                self._header, self._header_stamp = rows.compact_header(context.stamp, NEVER), context.stamp
            header = self._header if put.deadline == NEVER else rows.compact_header(context.stamp, put.deadline)
            row = values[name] = self.storage.written[name] = header + value
            self.size += len(row) - len(old) if old else STRING_OVERHEAD + len(name) + len(row)
        if put.deadline != NEVER or (old and old[1]):
            self._set_deadline(name, put.deadline)
        if name in self.interest:
            self.touched.append(name)

    def write(self, write: Write, context: Context) -> None:
        """Apply any change to a key."""
        name = write.name
        key = self.keys.get(name)
        if key is None:
            if write.add and self._add(write, write.add[1], context):
                return
            key = self.expand(name)
        elif write.assign and self._assign(key, write, write.assign, context):
            return
        if self.undo is not None:
            self.undo.append(partial(self._restore, name, key.row()))
        if context.missed:
            self._count_conflict(key, write, context)
        values = self.values[name[0]].of(name)
        existed = name in values
        key.apply(write, context, self.changing)
        self.unsettled.add(name)
        self._show(key)
        # WATCH finds out by itself that a key has expired; its removal may come after the WATCH.
        if name in self.interest and (name in values or (existed and not write.expired)):
            self.touched.append(name)

    def _add(self, write: Write, amount: int, context: Context) -> bool:
        """A short cut for an addition to what is or can be a counter; returns whether it applied."""
        if write.kind != String.kind or self.undo is not None:
            return False
        name = write.name
        values, counter = self.values[name[0]].dicts[hash(name) % SHARDS], self.counters.get(name)
        old: bytes | None = values.get(name)  # type: ignore[assignment]  # a Value has a Key
        if counter is None:
            if (counter := counter_for(write, old, context)) is None:
                return False
            self.counters[name] = counter
            self.unsettled.add(name)
            self.storage.written[name] = None
            self.size += COUNTER_OVERHEAD
        elif write.deadline is not None or write.lease != counter.lease:
            return False
        if not counter.add(amount, context):
            return False
        if counter.concurrent:
            self.conflicts["value"] += 1
        row = values[name] = counter.header + b"%d" % counter.value
        self.size += len(row) - len(old) if old else STRING_OVERHEAD + len(name) + len(row)
        self.storage.changed_counters.add(counter)
        if name in self.interest:
            self.touched.append(name)
        return True

    def _assign(self, key: Key, write: Write, changes: dict[bytes, Any], context: Context) -> bool:
        """A short cut for assignments that meet no conflict and keep type and deadline; returns whether it applied."""
        name, kind, heads = key.name, write.kind, key.heads
        if write.ends or write.observed or write.deadline is not None or self.undo is not None:
            return False
        if (part := key.parts.get(kind)) is None or not part.items or len(key.parts) > 1 or len(heads) > 1:
            return False
        if write.lease:
            if write.lease not in key.leases:
                return False
            context = context.labelled(write.lease)
        if not heads or heads[0][0] != context.stamp:
            if not key.follow(kind, context):
                return False
            self.unsettled.add(name)
            self.storage.changed_keys.add(name)
        size, changed = part.size, self.storage.changed_fields
        for field, value in changes.items():
            changed.add((name, kind, field))
            part.assign(field, value, None, context)
        if not write.lease:
            key.covered = False
        if part.items:
            key.size += (growth := part.size - size)
            self.size += growth
        else:
            self._show(key)
        if name in self.interest:
            self.touched.append(name)
        return True

    def flush(self, flush: Flush, context: Context) -> None:
        """End every key of a database."""
        letter = name_of(flush.database, b"")
        for name in {*self.values[letter], *(name for name in self.unsettled if name[0] == letter)}:
            if self.find(name):
                self.write(Write(name, ends=True, observed=flush.observed.get(name)), context)
            else:
                self.put(Put(name), context)

    def settle(self, name: Name, horizon: int) -> None:
        """Drop the stable metadata of a key, and make a settled string compact."""
        if (counter := self.counters.get(name)) and counter.epoch < horizon:
            self._forget_counter(name)
            self.unsettled.discard(name)
            self.storage.written[name] = self.values[name[0]].of(name)[name] = counter.header + b"%d" % counter.value
        key = self.keys.get(name)
        if key is None or not key.settle(horizon, self.changing):
            return
        self.unsettled.discard(name)
        self._show(key)
        if string := key.parts.get(String.kind):
            self.changing(key, string, WHOLE)
            del self.keys[name]
            header = rows.compact_header(max(key.leases, default=b""), key.deadline(String.kind) or NEVER)
            row = self.values[name[0]].of(name)[name] = self.storage.written[name] = header + string.items[WHOLE]
            self.size += STRING_OVERHEAD + len(name) + len(row) - key.size

    def lease(self, name: Name) -> bytes:
        """The newest lease of a key that has a deadline."""
        found = self.values[name[0]][name]
        return rows.compact_stamp(found) if isinstance(found, bytes) else max(self.keys[name].leases)

    def find(self, name: Name) -> Key | None:
        """The `Key` of a name, unless it is absent or a compact string. A counter becomes one."""
        return self.expand(name) if name in self.counters else self.keys.get(name)

    def _forget_counter(self, name: Name) -> None:
        counter = self.counters.pop(name)
        self.size -= COUNTER_OVERHEAD
        self.storage.changed_counters.discard(counter)
        for row_name in counter.names or ():
            self.storage.written[row_name] = None

    def expand(self, name: Name) -> Key:
        """The `Key` for a name that has none, with the content of its counter or compact row."""
        key = self._key(name)
        self.unsettled.add(name)
        row = self.values[name[0]].get(name)
        if isinstance(row, bytes):
            self.storage.written[name] = None
            key.size = STRING_OVERHEAD + len(name) + len(row)
            string = key.part(String.kind)
            string.show(WHOLE, row[row[0] :])
            if counter := self.counters.get(name):
                self._forget_counter(name)
                key_row, field_row = counter.rows()
                key.restore(key_row)
                key.covered = bool(counter.lease)
                string.restore(WHOLE, field_row, 0)
                self._show(key)
            elif stamp := rows.compact_stamp(row):
                string.unsettled[WHOLE] = stamp
                key.heads = ((stamp, String.kind),)
                key.deadlines = (Deadline(stamp, String.kind, rows.compact_deadline(row), of_set=True),)
                key.leases, key.covered = (stamp,) if row[1] else (), True
            self.storage.changed_fields.add((name, String.kind, WHOLE))
        return key

    def _key(self, name: Name) -> Key:
        key = self.keys.get(name)
        if key is None:
            key = self.keys[name] = Key(name)
        return key

    def changing(self, key: Key, part: Value, field: bytes, patch: tuple[Any, Context] | None = None) -> None:
        """Note that a field is about to change, perhaps only by a patch."""
        if self.undo is not None:
            if patch is not None and part.patches(field):  # remembering would copy them all
                self.undo.append(partial(self._retract, key.name, part.kind, field, part.cell(field).value))
            else:
                self.undo.append(partial(self._restore_field, key.name, part.kind, field, part.remember(field)))
        if patch is None:
            self.storage.changed_fields.add((key.name, part.kind, field))
        else:
            self.storage.patched(key.name, part, field, *patch)

    def _retract(self, name: Name, kind: str, field: bytes, value: Any) -> None:
        cell = self._key(name).part(kind).cell(field)
        cell.retract(value)
        self._restore_field(name, kind, field, (value, cell))

    def _restore_field(self, name: Name, kind: str, field: bytes, remembered: tuple[Any, Any]) -> None:
        self._key(name).part(kind).revert(field, *remembered)
        self.storage.changed_fields.add((name, kind, field))

    def _restore(self, name: Name, row: bytes | None) -> None:
        key = self._key(name)
        key.restore(row)
        self.unsettled.add(name)
        self._show(key)

    def _show(self, key: Key) -> None:
        name, shown = key.name, key.shown()
        self.storage.changed_keys.add(name)
        self.size -= key.size
        if shown is None:
            key.size = 0
            self.values[name[0]].of(name).pop(name, None)
            self._set_deadline(name, NEVER)
            if not key.heads and not any(part.unsettled for part in key.parts.values()):
                del self.keys[name]
                self.unsettled.discard(name)
        else:
            key.size = KEY_OVERHEAD + len(name) + shown.size
            self.size += key.size
            self.values[name[0]].of(name)[name] = shown
            if key.deadlines or name in self.deadlines[name[0]]:
                self._set_deadline(name, key.deadline(shown.kind) or NEVER)

    def _set_deadline(self, name: Name, deadline: int) -> None:
        deadlines = self.deadlines[name[0]]
        if deadline == NEVER:
            deadlines.pop(name, None)
            return
        if deadline < deadlines.get(name, NEVER):
            heapq.heappush(self.timers, (deadline, name))
        deadlines[name] = deadline
        if len(self.timers) > self._timer_limit:
            self._timer_limit = 2 * sum(map(len, self.deadlines.values())) + _SPARE_TIMERS
            if len(self.timers) > self._timer_limit:
                self.timers[:] = [(at, each) for table in self.deadlines.values() for each, at in table.items()]
                heapq.heapify(self.timers)

    def _count_conflict(self, key: Key, write: Write, context: Context) -> None:
        concurrent = {kind for stamp, kind in key.heads if not context.saw(stamp)}
        if write.lease and write.lease not in key.leases:
            self.conflicts["lease"] += 1
        elif concurrent:
            self.conflicts["removal" if not write.kind else "value" if concurrent == {write.kind} else "type"] += 1
