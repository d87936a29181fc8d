"""This module deletes in steps the rows of the fields that a trim has taken out of a value.

The fields are divided into *pieces* of about `STEP_ELEMENTS`. Each piece gets a tombstone, in the same record of the
journal as the trim, and the tombstone is deleted together with the piece's rows. A tombstone of a list or stream has
the lowest field of its piece and the first field beyond it. That of a sorted set lists the members.

Invariant: a tombstone covers no field that has state. So a piece is deleted before a field in it is written, and a
restart or a joiner can drop every row that a tombstone covers.
"""

import itertools
from bisect import bisect_right
from collections.abc import Iterator
from typing import Final

import msgspec

from causalcast import State
from causalcast.store.data import rows
from causalcast.store.data.memory.collector import hide
from causalcast.store.data.memory.disposal import STEP_ELEMENTS, Disposal, drained
from causalcast.store.data.types.sorted_set_values import SortedSet
from causalcast.store.data.types.values import Ordered

MAX_PENDING_TRIMS: Final = 8
"""The most trims of one value whose rows wait, since each write looks at them all. Then the smallest goes at once."""
_decode: Final = msgspec.msgpack.Decoder(list[bytes]).decode


class _Pieces:
    """The pieces of what one trim has taken. They do not change, so a rollback need not restore them."""

    def __init__(self, owner: str, taken: Ordered | SortedSet, numbers: Iterator[int]) -> None:
        self.owner = owner
        self.taken = taken
        self._bounds: list[bytes] = []
        """Of a list or stream: the lowest field of each piece, and then the first field beyond the last piece."""
        self._ranks: list[int] = []
        """The rank at which each piece begins, and then the number of fields."""
        if isinstance(taken, SortedSet):
            self._ranks += range(0, len(taken), STEP_ELEMENTS)
        else:
            for rank, field in taken.items.chunk_starts():
                if not self._ranks or rank >= self._ranks[-1] + STEP_ELEMENTS:
                    self._ranks.append(rank)
                    self._bounds.append(field)
            self._bounds.append(taken.bound_at(len(taken) - 1) + b"\0")
        self.tombstones = [rows.trim_row(next(numbers), owner, taken.kind) for _ in self._ranks]
        """The name of each piece's tombstone."""
        self._ranks.append(len(taken))

    def fields(self, piece: int) -> Iterator[bytes]:
        """Return the fields of a piece."""
        return self.taken.fields_at(range(self._ranks[piece], self._ranks[piece + 1]))

    def content(self, piece: int) -> bytes:
        """Return the content of a piece's tombstone."""
        return msgspec.msgpack.encode(self._bounds[piece : piece + 2] or list(self.fields(piece)))

    def covering(self, field: bytes) -> int | None:
        """Return the piece whose tombstone covers a field, if there is one."""
        taken = self.taken
        if isinstance(taken, SortedSet):
            if field not in taken.items:
                return None
            return bisect_right(self._ranks, taken.order.bisect_left((taken.items[field], field))) - 1
        return bisect_right(self._bounds, field) - 1 if self._bounds[0] <= field < self._bounds[-1] else None


class TrimmedRows:
    """The rows that trims have left to delete. Tombstones and deletions are entered in `written`."""

    def __init__(self, written: dict[str, bytes | None], disposal: Disposal) -> None:
        self._written = written
        self._chores = disposal.chores
        self.pending: dict[tuple[str, str], tuple[_Pieces, ...]] = {}
        """By owner and kind, the trims that may have tombstones left."""
        self.tombstones: set[str] = set()
        """The names of the tombstones that are not deleted yet."""
        self._numbers = itertools.count()

    def add(self, owner: str, taken: Ordered | SortedSet) -> None:
        """Begin to delete the rows of fields that were taken out of an owner's value."""
        hide(taken, *taken.containers())
        pieces = _Pieces(owner, taken, self._numbers)
        self.tombstones.update(pieces.tombstones)
        for piece, tombstone in enumerate(pieces.tombstones):
            self._written[tombstone] = pieces.content(piece)
        waiting = (*self.pending.get((owner, taken.kind), ()), pieces)
        self.pending[owner, taken.kind] = waiting
        self._chores.append(self._dispose_of(pieces))
        if len(waiting) > MAX_PENDING_TRIMS:
            sum(self._delete_all(min(waiting, key=lambda each: len(each.taken))))

    def uncover(self, owner: str, kind: str, field: bytes) -> None:
        """Delete the pieces that cover a field. Call it before the field's row is written."""
        for pieces in self.pending.get((owner, kind), ()):
            if (piece := pieces.covering(field)) is not None:
                self._delete(pieces, piece)

    def _delete(self, pieces: _Pieces, piece: int) -> int:
        """Delete a piece's rows and tombstone, unless that is done, and return the number of rows."""
        tombstone = pieces.tombstones[piece]
        if tombstone not in self.tombstones:
            return 0
        self.tombstones.remove(tombstone)
        row_names = [rows.field_row(pieces.owner, pieces.taken.kind, field) for field in pieces.fields(piece)]
        self._written.update(dict.fromkeys([tombstone, *row_names]))
        return len(row_names)

    def _delete_all(self, pieces: _Pieces) -> Iterator[int]:
        for piece in range(len(pieces.tombstones)):
            yield self._delete(pieces, piece)
        value = pieces.owner, pieces.taken.kind
        if others := tuple(each for each in self.pending.pop(value, ()) if each is not pieces):
            self.pending[value] = others

    def _dispose_of(self, pieces: _Pieces) -> Iterator[int]:
        """Delete the rows of a trim, and then free its memory, in steps."""
        yield from self._delete_all(pieces)
        taken = pieces.taken
        yield from map(len, drained(taken.unsettled))
        if isinstance(taken, SortedSet):
            yield from map(len, drained(taken.items))
            yield from map(len, drained(taken.order))


class StoredTrims:
    """The tombstones of trims in the stored rows. It is false if there are none.

    Making it enters their deletion in `written`. So every stored row of a field must be shown to `claims` before
    `written` is saved.
    """

    def __init__(self, written: dict[str, bytes | None], state: State, sorted_names: list[str]) -> None:
        self._written = written
        self._members = set[str]()
        """The names of the rows that the tombstones of sorted sets cover."""
        ranges = []
        for row_name in rows.beginning_with(rows.TRIM_MARK, sorted_names):
            owner, kind = rows.parse_trim_row(row_name)
            names = [rows.field_row(owner, kind, field) for field in _decode(state[row_name])]
            if kind == SortedSet.kind:
                self._members.update(names)
            else:
                ranges.append(names)
            written[row_name] = None
        self._bounds: list[str] = []
        """The ranges of names that the other tombstones cover, ascending: the first name of each, and one beyond."""
        for low, beyond in sorted(ranges):
            if self._bounds and low <= self._bounds[-1]:
                self._bounds[-1] = max(self._bounds[-1], beyond)
            else:
                self._bounds += low, beyond

    def __bool__(self) -> bool:
        return bool(self._members or self._bounds)

    def claims(self, row_name: str) -> bool:
        """Return whether a tombstone covers a stored row, and if so have the row deleted."""
        is_covered = row_name in self._members or bisect_right(self._bounds, row_name) % 2 == 1
        if is_covered:
            self._written[row_name] = None
        return is_covered
