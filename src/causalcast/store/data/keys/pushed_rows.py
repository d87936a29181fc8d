"""This module stores the elements of a long push in a few rows, and gives each element its own row in steps.

A push is divided into *pieces* of `STEP_ELEMENTS`. One row has the elements of a piece and their timestamp. To *open* a
piece is to delete that row and to write the rows of its elements instead, in one record of the journal.

Invariant: the row of a piece equals what the list has at the piece's positions. So a piece is opened or deleted in the
record that changes one of its elements, and no tombstone or flush needs to cover it.
"""

from bisect import bisect_left, bisect_right
from collections import defaultdict
from collections.abc import Iterator
from operator import attrgetter
from typing import Final, NamedTuple

import msgspec

from causalcast.store.data import rows
from causalcast.store.data.memory.disposal import STEP_ELEMENTS, Disposal
from causalcast.store.data.operations import Name, PushedPositions
from causalcast.store.data.types.list_values import List
from causalcast.store.data.types.values import Value, plain_rows

_decode: Final = msgspec.msgpack.Decoder(tuple[bytes, list[bytes]]).decode
_FIRST: Final = attrgetter("first")
_LAST: Final = attrgetter("last")


class _PushedPiece(NamedTuple):
    first: bytes
    last: bytes
    length: int
    row_name: str


class PushedRows:
    """The pieces that are not opened yet. `written` and `changed_fields` are those of `KeyStorage`."""

    def __init__(
        self, written: dict[str, bytes | None], changed_fields: dict[tuple[Name, str, bytes], None], disposal: Disposal
    ) -> None:
        self._written = written
        self._changed_fields = changed_fields
        self._chores = disposal.chores
        self.pending: dict[Name, tuple[_PushedPiece, ...]] = {}
        """By key, the pieces of its list in their order. No two overlap, and no tuple is empty."""

    def add(self, name: Name, owner: str, positions: PushedPositions, elements: list[bytes], timestamp: bytes) -> None:
        """Write the pieces of a push, and have them opened in steps."""
        pieces = []
        for start in range(0, len(elements), STEP_ELEMENTS):
            some = elements[start : start + STEP_ELEMENTS]
            piece = _piece(owner, PushedPositions(positions[start], len(some)))
            self._written[piece.row_name] = msgspec.msgpack.encode((timestamp, some))
            pieces.append(piece)
        self._enter(name, pieces)

    def load(self, name: Name, part: Value, row_name: str, row: bytes, horizon: int) -> None:
        """Read a piece into the list of a key. A joiner may have got the rows of its elements as well."""
        owner, _, first = rows.parse_push_row(row_name)
        timestamp, elements = _decode(row)
        positions = PushedPositions(first, len(elements))
        element_rows = list(plain_rows(elements, timestamp))
        if part.items.has_any_between(first, positions[-1]):
            for position, element_row in zip(positions, element_rows, strict=True):
                part.restore(position, element_row, horizon)
        else:
            fields = list(positions)
            part.show_all(fields, part.restore_timestamps(fields, element_rows, horizon))
        self._enter(name, [_piece(owner, positions)])

    def _enter(self, name: Name, pieces: list[_PushedPiece]) -> None:
        others = self.pending.get(name, ())
        at = bisect_left(others, pieces[0])
        self.pending[name] = others[:at] + tuple(pieces) + others[at:]
        self._chores.append(self._open_some(len(pieces)))

    def _open_some(self, count: int) -> Iterator[int]:
        """Open `count` pieces of any keys in steps, or all that are left."""
        for _ in range(count):
            if not self.pending:
                return
            name = next(iter(self.pending))
            (piece,) = self._remove(name, 0, 1)
            self._open(name, piece)
            yield piece.length

    def open_all(self) -> None:
        """Open all pieces at once."""
        for name in list(self.pending):
            for piece in self._remove(name, 0, len(self.pending[name])):
                self._open(name, piece)

    def open_changed(self) -> None:
        """Open the pieces in which a field has changed."""
        changed = defaultdict[Name, list[bytes]](list)
        for name, kind, field in self._changed_fields:
            if kind == List.kind and name in self.pending:
                changed[name].append(field)
        for name, fields in changed.items():
            fields.sort()
            for piece in _containing_any(self.pending[name], fields):
                self._remove_between(name, piece.first, piece.last)
                self._open(name, piece)

    def trim(self, name: Name, taken: List, rest: Value | None) -> None:
        """Delete the pieces from which a trim has taken elements. Those with elements in the `rest` are opened."""
        for piece in self._remove_between(name, taken.bound_at(0), taken.bound_at(len(taken) - 1)):
            if rest is not None and rest.items.has_any_between(piece.first, piece.last):
                self._open(name, piece)

    def drop(self, name: Name) -> None:
        """Delete the pieces of a list whose rows become garbage."""
        self._remove(name, 0, len(self.pending.get(name, ())))

    def flush(self, letter: str) -> None:
        """Delete the pieces of a database whose rows become garbage."""
        for name in [name for name in self.pending if name[0] == letter]:
            self.drop(name)

    def move(self, source: Name, target: Name) -> None:
        """Follow a list to a key that has no pieces."""
        if source in self.pending:
            self.pending[target] = self.pending.pop(source)

    def _remove_between(self, name: Name, low: bytes, high: bytes) -> tuple[_PushedPiece, ...]:
        """Do `_remove` for the pieces that overlap a range of positions."""
        pieces = self.pending.get(name, ())
        return self._remove(name, bisect_left(pieces, low, key=_LAST), bisect_right(pieces, high, key=_FIRST))

    def _remove(self, name: Name, start: int, stop: int) -> tuple[_PushedPiece, ...]:
        """Delete the rows of a key's pieces from `start` to below `stop`, and return these pieces."""
        if start >= stop:
            return ()
        pieces = self.pending.pop(name)
        if others := pieces[:start] + pieces[stop:]:
            self.pending[name] = others
        self._written.update({piece.row_name: None for piece in pieces[start:stop]})
        return pieces[start:stop]

    def _open(self, name: Name, piece: _PushedPiece) -> None:
        positions = PushedPositions(piece.first, piece.length)
        self._changed_fields.update({(name, List.kind, position): None for position in positions})


def _containing_any(pieces: tuple[_PushedPiece, ...], fields: list[bytes]) -> Iterator[_PushedPiece]:
    """Yield the pieces in which one of some ascending fields lies. The fields between two pieces cost one search."""
    at = 0
    while at < len(fields):
        index = bisect_left(pieces, fields[at], key=_LAST)
        if index == len(pieces):
            return
        piece = pieces[index]
        beyond = bisect_right(fields, piece.last)
        if fields[beyond - 1] >= piece.first:
            yield piece
        at = beyond


def _piece(owner: str, positions: PushedPositions) -> _PushedPiece:
    row_name = rows.push_row(owner, List.kind, positions.first)
    return _PushedPiece(positions.first, positions[-1], len(positions), row_name)
