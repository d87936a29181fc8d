"""This module removes and moves large values, and flushes large databases, in a time that is not that of their size.

Nothing here changes what a write means. A removal *sheds* a value: it keeps only the fields that it cannot simply take,
and goes on with those as usual. A flush does the same with the keys of a database. Both cost O(what is unsettled), at
the speed of a scan, and the usual price for each field or key that has a concurrent write or running sums.

A `Move` means the same as a write that ends its target and assigns all fields of its source. The target *adopts* the
value without giving each field that write's timestamp. A field gets it when a write comes that depends on it.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from functools import partial
from typing import TYPE_CHECKING, Any, Final

from causalcast.datatypes.core.timeline import Context, dot_of
from causalcast.store.data import rows
from causalcast.store.data.forms.key import Key
from causalcast.store.data.memory.disposal import cells_of, drained
from causalcast.store.data.operations import NEVER, Move, Name, Write
from causalcast.store.data.types.kinds import KINDS
from causalcast.store.data.types.list_values import List
from causalcast.store.data.types.stream_values import StreamValue
from causalcast.store.data.types.values import Value

if TYPE_CHECKING:
    from causalcast.store.data.keys.keyspace import Keyspace

MAX_REMOVED_AT_ONCE: Final = 64
"""Fields of a value, or keys of a database. More are removed in steps."""


class LargeKeys:
    """The part of a key space that handles much data in short steps.

    The key space lends it two methods: `key` finds or makes a `Key`, and `show` updates the tables after a change to
    one.
    """

    def __init__(self, keyspace: Keyspace, key: Callable[[Name], Key], show: Callable[[Key], None]) -> None:
        self._keyspace = keyspace
        self._storage = keyspace.storage
        self._key = key
        self._show = show
        self.on_flush: list[Callable[[], None]] = []
        """The functions to call when a database has got another dict of deadlines."""

    def prepare(self, key: Key, write: Write, context: Context) -> None:
        """Make a key ready for `Key.apply`: give adopted fields their timestamp, and shed a large value that the write
        clears.
        """
        for part in key.parts.values():
            clears = write.ends or part.kind != write.kind
            if key.adopted:
                self._timestamp(key, part, _depending(key, part, write, context, clears=clears))
            if clears and len(part.items) > MAX_REMOVED_AT_ONCE:
                self._shed(key, part, context)

    def _timestamp(self, key: Key, part: Value, fields: Iterable[bytes]) -> None:
        """Give adopted fields their timestamp. They have none, or one from before the move."""
        origin, counter = dot_of(key.adopted)
        for field in fields:
            found = part.remember(field)[1] if isinstance(part, List) else part.unsettled.get(field)
            if isinstance(found, bytes):
                # One that has the timestamp may have it from a write that was rolled back, and its row may lack it.
                adopted = found == key.adopted or ((dot := dot_of(found))[0] == origin and dot[1] < counter)
            else:
                adopted = found is None and field in part.items
            if adopted:
                part.unsettled[field] = key.adopted
                self._storage.changed_fields[key.name, part.kind, field] = None

    def _shed(self, key: Key, part: Value, context: Context) -> None:
        """Replace a large value by its fields that a removal cannot simply take, and have the rest freed in steps.

        Nothing happens if more than half of the fields would have to be kept.
        """
        kept = contested_fields(key, part, context)
        if 2 * len(kept) > len(part.items):
            return
        self._before_change(self._undo_step(key, part))
        cells = [field for field in kept if not isinstance(part.unsettled[field], bytes)]
        self._storage.drop(key.name, part, cells)
        rest = KINDS[part.kind]()
        key.parts[part.kind] = rest
        for field in kept:
            rest.revert(field, *part.remember(field))
            self._storage.changed_fields[key.name, part.kind, field] = None

    def _before_change(self, *steps: Callable[[], object]) -> None:
        """Within a transaction, note how to take a change back: by these steps, in this order."""
        if (undo := self._keyspace.undo) is not None:
            undo += (*reversed(steps), self._storage.checkpoint())

    def _undo_step(self, key: Key, part: Value) -> Callable[[], None]:
        """Return the undo step that gives a key this part and its present header again."""
        return partial(self._put_back, key.name, key.row(), part)

    def _put_back(self, name: Name, row: bytes | None, part: Value) -> None:
        key = self._key(name)
        key.restore(row)
        key.parts[part.kind] = part
        self._keyspace.unsettled.add(name)
        self._show(key)

    def move(self, move: Move, context: Context) -> None:
        """Apply a `Move`.

        The target adopts the source's value, and keeps the writes that are concurrent with the move.
        """
        keyspace = self._keyspace
        kind = move.kind
        keyspace.write(move.write(), context)
        key = keyspace.keys[move.name]
        source = keyspace.find(move.source) or keyspace.expand(move.source)
        value = source.part(kind)
        rest = key.part(kind)
        concurrent = [(field, rest.remember(field)) for field in rest.fields()]
        for field, _ in concurrent:
            keyspace.changing(key, rest, field)
        rest.clear()
        self._before_change(self._undo_step(key, rest), self._undo_step(source, value))
        self._storage.move(source.name, key.name, value)
        key.parts[kind] = source.parts.pop(kind)
        key.adopted = context.timestamp
        observed = (move.observed or {}).get(kind, {})
        for field, remembered in concurrent:
            moved = value.items.get(field)
            keyspace.changing(key, value, field)
            value.revert(field, *remembered)
            if moved is not None:
                value.assign(field, moved, observed.get(field), context)
        if isinstance(value, StreamValue):  # every write to a group depends on its lease
            self._timestamp(key, value, value.leases())
        keyspace.unsettled.add(source.name)
        self._show(key)
        self._show(source)
        keyspace.touched += keyspace.interest.intersection((key.name, source.name))

    def flush(self, letter: str, survivors: list[Name], row_overhead: int) -> None:
        """Remove all keys of a database but these, which are `Key`s. The others must be settled, or in one row."""
        keyspace = self._keyspace
        storage = self._storage
        shards = keyspace.values[letter].dicts[:]
        deadlines = keyspace.deadlines[letter]
        keys = {name: key for name, key in keyspace.keys.items() if name[0] == letter}
        self._before_change(partial(self._unflush, letter, shards, deadlines, keys))
        storage.collect()
        storage.pushed.flush(letter)
        storage.disposal.flush(letter, self._take_apart(shards, deadlines, keys, set(survivors), row_overhead))
        self._replace(letter, [{} for _ in shards], {})
        for name in keys.keys() - survivors:
            del keyspace.keys[name]
        for name in survivors:
            self._show(keys[name])
            for part in keys[name].parts.values():
                storage.change_all(name, part)

    def _replace(self, letter: str, shards: list[dict[Name, Any]], deadlines: dict[Name, int]) -> None:
        self._keyspace.values[letter].dicts[:] = shards
        self._keyspace.deadlines[letter] = deadlines
        self._keyspace.hide()
        for each in self.on_flush:
            each()

    def _unflush(
        self, letter: str, shards: list[dict[Name, Any]], deadlines: dict[Name, int], keys: dict[Name, Key]
    ) -> None:
        self._replace(letter, shards, deadlines)
        for name, key in keys.items():
            self._keyspace.keys.setdefault(name, key)

    def _take_apart(
        self,
        shards: list[dict[Name, Any]],
        deadlines: dict[Name, int],
        keys: dict[Name, Key],
        survivors: set[Name],
        row_overhead: int,
    ) -> Iterator[int]:
        """Free what a flush has removed and delete its rows, in steps.

        Each step yields the number of elements handled.
        """
        keyspace = self._keyspace
        disposal = self._storage.disposal
        for shard in shards:
            for group in drained(shard):
                plain = [each for each in group if type(each[1]) is bytes]
                keyspace.size -= sum(row_overhead + len(name) + len(row) for name, row in plain)
                disposal.erase_flushed([name for name, _ in plain])
                yield len(group)
        while keys:
            name, key = keys.popitem()
            if name not in survivors:
                keyspace.size -= key.size
                if name not in keyspace.keys:
                    keyspace.field_timers.set(name, NEVER)
                yield disposal.erase_flushed([rows.KEY_MARK + name])
                for part in key.parts.values():
                    yield from disposal.take_apart(name, part, [], flushed=True)
        if deadlines:
            yield from map(len, drained(deadlines))
            yield from keyspace.renew_timers()


def contested_fields(key: Key, part: Value, context: Context) -> list[bytes]:
    """Return the fields that a removal cannot simply take: those with a cell, or with a write that it has not seen."""
    if all(context.saw(timestamp) for timestamp, _ in key.heads):
        return cells_of(part)
    contested = []
    last = None
    seen = True
    for field, found in part.unsettled.items():
        if found is not last:  # the fields of a batch share their timestamp
            last = found
            seen = type(found) is bytes and context.saw(found)
        if not seen:
            contested.append(field)
    return contested


def _depending(key: Key, part: Value, write: Write, context: Context, *, clears: bool) -> Iterable[bytes]:
    """Return the fields whose fate under a write depends on the timestamp of the move that has brought them."""
    destroys_group = bool(write.patch) and isinstance(part, StreamValue)
    if destroys_group or write.trim is not None:
        clears = True
    if not clears and (edit := write.add or write.patch):
        return edit[:1]  # it makes a cell, which a concurrent write may meet later
    if not clears and write.stated:
        return write.stated
    if context.saw(key.adopted):
        return ()
    return part.items if clears else write.assign or ()
