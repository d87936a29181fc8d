"""A replica's data as rows of bytes: a checkpoint, and a log of the batches since.

A batch costs one row of its own size, however large the value that it changes. A checkpoint rewrites the changed
top-level values, once the log is long enough to pay for that; of a large map, only the changed fields. The same rows
serve restarts, joiners, clones, and the undoing of a malformed batch.

| row | content |
|---|---|
| `head` | the version, then `Head` |
| `=KEY`, `~KEY` | a top-level value at the checkpoint: settled, or with timestamps |
| `#PIECE:GENERATION:WEIGHT:KEY` | instead, from format 2 on: a layer of a top-level map in pieces |
| `&NROW` | the Nth continuation of a long row |
| `+N` | a `LogRecord` of the log |
| `placed` | the reserved names, which only their holders get, if any. Each has rows of its own, like these |
| `end` | the number of the next record, if any follows the checkpoint |
| `previous` | with history: the values at the checkpoint before, where they differ by more than new layers |

A checkpoint writes only the changed fields of a map with more than 4,096 names, which is stored in 256 pieces. Any
other value is written whole, in one step of the event loop. With `history`, a checkpoint has the fields of that many
batches.

An idle replica does not rewrite large values after every small change. If the changed values have more than 256 KiB
together, they are rewritten only when the batches since the last checkpoint add up to a quarter of their stored size.
A piece of a map is rewritten when a quarter of its fields are deleted. Until then, the journal and the state that a
joiner gets keep the old form, with its tags and its deleted content. Deleting a whole top-level value frees its space
without that wait.
"""

from collections.abc import Callable, Collection, Iterator, Mapping, MutableMapping
from contextlib import suppress

import msgspec

from causalcast.datatypes.core.base import VERSION, encode
from causalcast.datatypes.core.batch import ANCHOR, MULTICAST, Batch, parse
from causalcast.datatypes.core.errors import FormatError, HistoryError, VersionError
from causalcast.datatypes.core.timeline import Context, Timeline, Token, context_of
from causalcast.datatypes.crdts.map import Map
from causalcast.datatypes.crdts.pieces import PiecedMap
from causalcast.datatypes.documents.rows import LARGE_BYTES, LAYER, CheckedRows, Layers, checksum_of

MIN_LOG_BYTES = 1 << 18
"""A busy replica writes no checkpoint for a shorter log; one at rest always rewrites so many bytes."""
ROW_OVERHEAD_BYTES = 150
"""The memory of a row beside its content."""
LOG_RATIO = 4
"""The memory that the log may take for each byte of large values that a checkpoint would rewrite."""
SHORT_LOG_RATIO = 0.25
"""The `LOG_RATIO` for times when memory counts for more than CPU: at rest, and while nothing becomes stable."""
STALLED_BYTES = 1 << 21
"""So much log within one epoch is taken to mean that nothing becomes stable."""
UNPACKED_OPERATIONS = 4096
"""Values are packed again after so many operations."""
PIECED_FIELDS = 4096
"""A top-level map with more fields is kept in pieces from its next checkpoint on."""
FIELD_BYTES = 96
"""A changed field of a top-level map counts as so much log, which bounds the fields of one checkpoint."""
FIELD_OPERATIONS = 16
"""A changed field of a top-level map counts as so many operations, so that few are left for the checkpoint to pack."""
MERGED_AT_ONCE = 4096
"""The weight of the layers that one call of `merge` takes, or that of one piece."""

_HEAD = "head"
_END = "end"
_PREVIOUS = "previous"
_PLAIN = "="
_TAGGED = "~"
_LOG = "+"
_RESERVED = "placed"


class LogPosition(msgspec.Struct, array_like=True):
    """A checkpoint's position: the number of the first record after it, and its timeline."""

    first: int = 0
    timeline: bytes = Timeline().dump()


class Head(msgspec.Struct, array_like=True):
    """The last checkpoint. `checksum` is the XOR of those of its rows."""

    position: LogPosition = msgspec.field(default_factory=LogPosition)
    previous: LogPosition | None = None
    serial: int = 0
    checksum: int = 0
    generation: int = 0
    """The number of checkpoints so far."""


class LogRecord(msgspec.Struct, array_like=True, gc=False):
    """A batch with what its tag said."""

    origin: str
    counter: int
    missed: dict[str, int]
    payload: bytes


class DocumentStorage:
    """The values and the timeline that `rows` stand for.

    After each `save`, the checkpoint with the log replayed on it reads as `root` does, apart from an open batch.
    `_dirty` has the top-level keys that may differ from the checkpoint.

    Raises `FormatError` for damaged rows, and then leaves them as they were.
    """

    def __init__(self, rows: MutableMapping[str, bytes], history: int, root: Map | None = None) -> None:
        self._rows = rows
        self.history = history
        self._head = _read_head(rows) if rows else Head()
        self._checked = CheckedRows(rows, self._head.checksum)
        self._layers: dict[str, Layers] = {}
        self._end = self._head.position.first
        """The number of the next record of the log."""
        self._dirty: set[str] = set()
        self._large: dict[str, int] = {}
        """The sizes of the stored values above `LARGE_BYTES`."""
        self.defers = False
        """Whether the host calls `save` before anybody reads the rows. Records cost less if written together."""
        self.on_append: Callable[[Context, Batch, bytes], object] | None = None
        """The function that is given the arguments of each `append`."""
        self._unsaved: list[tuple[str, int, Mapping[str, int], bytes]] = []
        self._log_rows: list[str] = []
        self._empty_rows: dict[str, str] = {}
        """By origin, its record after the last write. The next empty batch replaces it: an idle log does not grow."""
        self._log_bytes = 0
        self._writes = 0
        self._operations = 0
        self._due_at = MIN_LOG_BYTES
        self.root = Map() if root is None else root
        """The top-level map. It may also contain the values of other storages."""
        self.reserved: set[str] = set()
        """The names that only their holders get."""
        self.timeline = Timeline.load(self._head.position.timeline)
        self._epoch = self.timeline.epoch
        self._epoch_began = 0
        """The epoch at the last look, and `_log_bytes` when it was first seen; negative before the checkpoint."""
        self.serial = self._head.serial
        """The first number that this member has never given to an element of a sequence."""
        if rows:
            self._load()
        else:
            self._write_head()

    def append(self, context: Context, batch: Batch, payload: bytes) -> None:
        """Record a batch that has been applied."""
        steps = batch.steps
        if self.on_append is not None:
            self.on_append(context, batch, payload)
        if batch.note == MULTICAST:
            self._count_multicast(context)
        else:
            self.timeline.record(context)
        if steps or batch.note == ANCHOR:
            self._empty_rows.clear()
        else:
            payload = msgspec.structs.replace(batch, note=MULTICAST if batch.note == MULTICAST else b"").payload()
            if self._replace_empty(context, payload):
                return
        self._unsaved.append((context.origin, context.counter, context.missed, payload))
        self._end += 1
        if not self.defers:
            self.save()
        self._log_bytes += len(payload) + ROW_OVERHEAD_BYTES
        for path, operations in steps:
            self._operations += len(operations)
            key = path[0] if path else operations[0][0]
            self._dirty.add(key)
            if len(path) == 2 or key in self._layers:
                self._log_bytes += FIELD_BYTES
                self._operations += FIELD_OPERATIONS
        if steps:
            self._writes += 1
            self.timeline.written[context.origin] = context.clock
        if self._operations >= UNPACKED_OPERATIONS:
            self._operations = 0
            self.root.compact()
        if self._log_bytes >= self._due_at:
            self.checkpoint_if_due(at_rest=False)

    def _replace_empty(self, context: Context, payload: bytes) -> bool:
        """Put an empty batch in the place of its origin's last one, if there is such, and return whether there was."""
        if earlier := self._empty_rows.get(context.origin):
            self.save()
            self._rows[earlier] = encode((context.origin, context.counter, context.missed, payload))
        elif context.counter > 1:  # the first tells when its origin began
            self._empty_rows[context.origin] = f"{_LOG}{self._end}"
        return bool(earlier)

    def _count_multicast(self, context: Context) -> None:
        self.timeline.record(context, everywhere=False)
        if not context.clock:
            self.timeline.skip(context.origin, context.counter)

    def reserve(self, name: str) -> None:
        """Record that only its holders get a name from now on."""
        self.reserved.add(name)
        self._checked.put(_RESERVED, encode(sorted(self.reserved)))
        self._write_head()

    def release(self, keys: list[str]) -> None:
        """Forget what is left of removed top-level values, so that another storage can have their keys."""
        if left := [key for key in keys if key in self._dirty or self.root.has_state(key)]:
            for key in left:
                self.root.drop(key)
            self._dirty.update(left)
            self.checkpoint()

    def forget(self, origins: Collection[str]) -> None:
        """Drop former members from the timeline, except those of which the log has batches, for a replay or a clone."""
        oldest = Timeline.load((self._head.previous or self._head.position).timeline)
        for origin in self.timeline.seen.keys() & origins:
            if self.timeline.seen[origin] == oldest.seen.get(origin, 0):
                self.timeline.forget(origin)
                self.note_timeline_changed()

    def note_timeline_changed(self) -> None:
        """Have the next checkpoint at rest store a change of the timeline that no batch has made."""
        self._log_bytes += ROW_OVERHEAD_BYTES

    def save(self) -> None:
        """Write the rows of the records that were deferred."""
        if records := self._unsaved:
            names = [f"{_LOG}{number}" for number in range(self._end - len(records), self._end)]
            rows = dict(zip(names, map(encode, records), strict=True))
            rows[_END] = encode(self._end)
            self._rows.update(rows)
            self._log_rows += names
            records.clear()

    def settled(self, key: str) -> None:
        """Count that a top-level value has lost timestamps, or one field of a map in pieces."""
        if key in self._layers:
            self._log_bytes += FIELD_BYTES
        if key not in self._dirty:
            self._dirty.add(key)
            self._log_bytes += ROW_OVERHEAD_BYTES  # so that settling many values makes many short checkpoints

    def checkpoint_if_due(self, *, at_rest: bool) -> bool:
        """Write a checkpoint if the log pays for it, or if it is cheap at rest, and return whether it did."""
        log_is_short = self._log_bytes < (1 if at_rest else self._due_at)
        log_is_all_history = self.history > 0 and self._writes <= self.history
        if log_is_short or log_is_all_history:
            return False
        cost = sum(self._large[key] for key in self._large.keys() & self._dirty if self.root.has_state(key))
        cost += sum(self._layers[key].cost for key in self._layers.keys() & self._dirty if self.root.has_state(key))
        if self._epoch != self.timeline.epoch:
            self._epoch = self.timeline.epoch
            self._epoch_began = self._log_bytes
        stalled = self._log_bytes - self._epoch_began >= STALLED_BYTES
        due_at = int(cost * (SHORT_LOG_RATIO if stalled or at_rest else LOG_RATIO))
        if self._log_bytes >= due_at or (at_rest and cost <= MIN_LOG_BYTES):
            self.checkpoint()
            return True
        self._due_at = max(MIN_LOG_BYTES, min(due_at, self._log_bytes + STALLED_BYTES))
        return False

    def checkpoint(self) -> None:
        """Rewrite the changed values, and drop the log that is not kept as history."""
        self.save()
        head = self._head
        root = self.root
        rows = self._rows
        dropped = len(self._log_rows) - (self._end - head.position.first if self.history else 0)
        _remove(rows, self._log_rows[:dropped])
        del self._log_rows[:dropped]
        rows.pop(_END, None)
        root.compact()
        before = {key: self._packed(key) for key in self._dirty if not self._continues(key)} if self.history else None
        self._checked.put(_PREVIOUS, None if before is None else encode(before))
        head.generation += 1
        for key in self._dirty:
            self._store(key)
        head.previous = head.position if self.history else None
        head.position = LogPosition(self._end, self.timeline.dump())
        head.serial = self.serial
        self._epoch_began -= self._log_bytes
        self._write_head()
        self._dirty = set()
        self._empty_rows.clear()
        self._log_bytes = 0
        self._writes = 0
        self._due_at = MIN_LOG_BYTES

    def merge(self) -> bool:
        """Merge some layers of maps in pieces, and return whether more may be due."""
        weight = 0
        checksum = self._checked.checksum
        for layers in self._layers.values():
            while layers.unmerged and weight < MERGED_AT_ONCE:
                weight += layers.merge(self._oldest_generation)
        if checksum != self._checked.checksum:
            self._write_head()
        return weight >= MERGED_AT_ONCE

    def decode_piece(self) -> bool:
        """Decode one piece that has not been used since the start, and return whether there was one."""
        for layers in self._layers.values():
            if layers.map.stored:
                layers.map.piece(next(iter(layers.map.stored))).occurring()  # which the first read would find
                return True
        return False

    def restore(self, keys: set[str]) -> None:
        """Rebuild top-level values from the rows, which undoes what is not recorded. O(log + these values)."""
        if not keys:
            return
        for key in keys:
            self.root.drop(key)
            if (stored := self._stored(key, self._head.generation)) is not None:
                self.root.tagged[key] = stored
            if isinstance(stored, PiecedMap):
                self._layers[key].map = stored
        self.root.forget_caches()
        for context, batch in self._log(self._head.position.first):
            _replay(self.root, context, batch, keys)

    def clone(self, at: Token, without: Collection[str], since: Token | None, only: str | None = None) -> Map:
        """Return the values at a cut, less the batches of `without` that are not in `since`; or `only` one of them.

        They keep the tombstones of all deletions in the log. Raises `HistoryError`.
        """
        position = self._head.previous or self._head.position
        oldest = Timeline.load(position.timeline)
        for origin, count in oldest.seen.items():
            last = origin, count, oldest.recent.get(origin, oldest.horizon)
            is_left_out = origin in without and not (since and since.includes(*last))
            if is_left_out or not at.includes(*last):
                raise HistoryError(
                    f"the batches up to {origin}:{count} are merged into the values and cannot be left out; "
                    f"give a later token as at= or since=, or keep more than history={self.history} batches"
                )
        keys = None if only is None else {only}
        before = _decoded(self._checked.get(_PREVIOUS), dict[str, bytes | None]) if self._head.previous else {}
        root = Map()
        for key in keys or {*before, *self._layers, *(row[1:] for row in self._rows if row[0] in _PLAIN + _TAGGED)}:
            if (stored := before[key] if key in before else self._stored(key, self._oldest_generation)) is not None:
                root.tagged[key] = stored
        for context, batch in self._log(position.first):
            identifiers = context.origin, context.counter, context.epoch
            if at.includes(*identifiers):
                skipped = context.origin in without and not (since and since.includes(*identifiers))
                _replay(root, context, batch, keys, skipped=skipped)
        return root

    def past_of(self, origin: str, counter: int) -> dict[str, int]:
        """Return by origin how many batches a write or an anchor has seen.

        For another batch, or one not in the log, return nothing.

        Around any other batch the log is out of order, since an empty record takes the place of an earlier one.
        """
        position = self._head.previous or self._head.position
        seen = Timeline.load(position.timeline).seen
        for context, batch in self._log(position.first):
            if (context.origin, context.counter) == (origin, counter):
                return seen | dict(context.missed) if batch.steps or batch.note == ANCHOR else {}
            seen[context.origin] = context.counter
        return {}

    @property
    def records(self) -> range:
        """The numbers of the records in the log."""
        return range(self._end - len(self._log_rows) - len(self._unsaved), self._end)

    def advance(self, root: Map, key: str, first: int) -> None:
        """Apply the records from `first` on to a clone of one value."""
        for context, batch in self._log(first):
            _replay(root, context, batch, {key})

    def _load(self) -> None:
        """Check the rows, read the checkpoint, and replay the log on it."""
        checksum = 0
        records = 0
        for row, content in self._rows.items():
            if row.startswith(_LOG):
                records += 1
                self._log_bytes += len(content) + ROW_OVERHEAD_BYTES
            elif row not in (_HEAD, _END):
                checksum ^= checksum_of(row, content)
        if checksum != self._head.checksum:
            raise _damaged("its checksum is wrong")
        self.reserved.update(_decoded(self._checked.get(_RESERVED) or encode([]), list[str]))
        self.root.forget_caches()
        for row in self._rows:
            if row.startswith((_PLAIN, _TAGGED)):
                table = self.root.plain if row[0] == _PLAIN else self.root.tagged
                content = self._checked.get(row)
                table[row[1:]] = content
                if len(content) > LARGE_BYTES:
                    self._large[row[1:]] = len(content)
            elif row.startswith(LAYER):
                if (key := Layers.key_of(row)) not in self._layers:
                    self._layers[key] = Layers(self._checked, key)
                self._layers[key].find(row)
        for key, layers in self._layers.items():
            layers.map = layers.read(self._head.generation)
            self.root.tagged[key] = layers.map
        first = (self._head.previous or self._head.position).first
        self._end = first + records
        self._log_rows = [f"{_LOG}{number}" for number in range(first, self._end)]
        if self._rows.get(_END, encode(self._head.position.first)) != encode(self._end):
            raise _damaged("a part of its log is missing")
        self._replay_log()

    def _replay_log(self) -> None:
        for context, batch in self._log(self._head.position.first):
            _replay(self.root, context, batch)
            (self._count_multicast if batch.note == MULTICAST else self.timeline.record)(context)
            if batch.steps:
                self._writes += 1
                self.timeline.written[context.origin] = context.clock
            self._dirty |= top_keys(batch)
            self.serial = max(self.serial, batch.serial)
        self.timeline.awaited.clear()  # their Stable events may have come before the restart
        self.root.compact()

    def _log(self, first: int) -> Iterator[tuple[Context, Batch]]:
        """Yield the batches of the log from the record `first` on."""
        self.save()
        for number in range(first, self._end):
            record = _decoded(self._rows.get(f"{_LOG}{number}", b""), LogRecord)
            batch = parse(record.payload)
            yield context_of(record.origin, record.counter, batch.clock, batch.epoch, record.missed), batch

    @property
    def _oldest_generation(self) -> int:
        """The number of the checkpoint from which clones start."""
        return self._head.generation - (self._head.previous is not None)

    def _stored(self, key: str, generation: int) -> bytes | PiecedMap | None:
        if key in self._layers:
            return self._layers[key].read(generation)
        return self._checked.get(_PLAIN + key) or self._checked.get(_TAGGED + key) or None

    def _packed(self, key: str) -> bytes | None:
        stored = self._stored(key, self._head.generation)
        return stored.dump() if isinstance(stored, PiecedMap) else stored

    def _continues(self, key: str) -> bool:
        """Return whether a value is still the map whose layers are stored."""
        return key in self._layers and self._layers[key].map is self.root.tagged.get(key, self.root.plain.get(key))

    def _store(self, key: str) -> None:
        """Write one top-level value for a checkpoint. A map that has grown large is split into pieces first."""
        table = self.root.plain
        row = _PLAIN + key
        other = _TAGGED + key
        if key in self.root.tagged:
            table = self.root.tagged
            row, other = other, row
        value = table.get(key)
        if key in self._layers and not self._continues(key):
            self._layers.pop(key).remove()
        if type(value) is Map and len(value.plain) + len(value.tagged) > PIECED_FIELDS:
            layers = Layers(self._checked, key)
            self._layers[key] = layers
            layers.map = PiecedMap.of(value)
            table[key] = layers.map
        if key in self._layers:
            self._layers[key].write(self._head.generation)
            value = None
        content = value if value is None or isinstance(value, bytes) else value.dump()
        if other in self._rows:
            self._checked.put(other, None)
        self._checked.put(row, content)
        if content and len(content) > LARGE_BYTES:
            self._large[key] = len(content)
        elif key in self._large:
            del self._large[key]

    def _write_head(self) -> None:
        self._head.checksum = self._checked.checksum
        self._rows[_HEAD] = bytes([VERSION]) + encode(self._head)


def top_keys(batch: Batch) -> set[str]:
    """Return the keys of the top-level values that a batch changes, even if malformed.

    A step at the root is one removal.
    """
    keys = set()
    for path, operations in batch.steps:
        with suppress(LookupError, TypeError):
            keys.add(path[0] if path else operations[0][0])
    return {key for key in keys if isinstance(key, str)}


def _replay(root: Map, context: Context, batch: Batch, keys: set[str] | None = None, *, skipped: bool = False) -> None:
    """Apply a batch of the log to `root`, or only its steps on `keys`. A `skipped` batch leaves only tombstones."""
    for path, operations in batch.steps:
        if keys is None or (path[0] if path else operations[0][0]) in keys:
            if not skipped and path and isinstance(top := root.open(path[0]), PiecedMap):
                top.replay(path[1:], operations, context)
                continue
            value = root.descend(path)
            apply = value.skip if skipped else value.apply
            for operation in operations:
                apply(operation, context)


def _remove(rows: MutableMapping[str, bytes], names: list[str]) -> None:
    if hasattr(rows, "remove"):  # a group's state is much faster so
        rows.remove(names)
    else:
        for name in names:
            del rows[name]


def _read_head(rows: MutableMapping[str, bytes]) -> Head:
    content = rows.get(_HEAD)
    if not content:
        raise FormatError("the state was not written by a replica; use a group and a journal of the replicas' own")
    if not 1 <= content[0] <= VERSION:
        raise VersionError("the state", content[0], VERSION)
    return _decoded(content[1:], Head)


def _decoded[T](content: bytes, kind: type[T]) -> T:
    try:
        return msgspec.msgpack.decode(content, type=kind)
    except (ValueError, msgspec.DecodeError) as error:
        raise _damaged(str(error)) from None


def _damaged(reason: str) -> FormatError:
    return FormatError(f"the replica's state is truncated or damaged ({reason}); join again with a new journal")
