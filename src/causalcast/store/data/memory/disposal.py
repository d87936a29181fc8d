"""This module removes the rows and the memory of large values and of whole databases in steps.

What is removed leaves the key space at once. One row then says which rows are garbage, so a restart or a joiner goes on
with their removal. For a value that is a *tombstone*, and its owner stays taken until the last row has gone. For a
database it is the number of the flush. New keys have the same row names as the old, so until the old rows have gone,
each row that is written gets a *mark* with that number.
"""

from collections import deque
from collections.abc import Iterator, Sequence
from typing import Any, Final

from causalcast import State
from causalcast.store.data import rows
from causalcast.store.data.memory.collector import hide
from causalcast.store.data.types.chunks import ChunkedMap
from causalcast.store.data.types.kinds import KINDS
from causalcast.store.data.types.sorted_set_values import SortedSet
from causalcast.store.data.types.values import Value

STEP_ELEMENTS: Final = 500
"""Fields, keys or rows that are handled in one step of any work on much data."""


def cells_of(part: Value) -> list[bytes]:
    """Return the fields of a value that have a cell, and not only a timestamp."""
    if set(map(type, part.unsettled.values())) <= {bytes}:  # the usual case, at half the cost
        return []
    return [field for field, found in part.unsettled.items() if type(found) is not bytes]


def groups_of(part: Value) -> Iterator[Sequence[bytes]]:
    """Yield in groups at least the fields that a value shows from now until the last group."""
    items = part.items
    if not isinstance(items, ChunkedMap):
        hide(fields := tuple(items))
        yield from (fields[at : at + STEP_ELEMENTS] for at in range(0, len(fields), STEP_ELEMENTS))
        return
    start = 0
    while group := [field for field, _ in items.between(start, min(start + STEP_ELEMENTS, len(items)))]:
        yield group
        start = items.rank(group[-1] + b"\0")


def drained(table: Any) -> Iterator[list[Any]]:
    """Empty a dict, set or sequence in steps, and yield what each has taken out."""
    take = table.popitem if isinstance(table, dict) else table.pop
    while table:
        yield [take() for _ in range(min(len(table), STEP_ELEMENTS))]


class Disposal:
    """The work that large removals have left, to be done by `step`. The rows that it deletes are entered in `written`.

    A tombstone or the number of a flush is deleted only after all its garbage, so a site may stop between any two
    steps.
    """

    def __init__(self, state: State, written: dict[str, bytes | None]) -> None:
        self._state = state
        self._written = written
        self.chores: deque[Iterator[int]] = deque()
        """The queue of work.

        Each chore yields how many elements a step has handled, and changes nothing before its first step.
        """
        self.taken: set[tuple[str, str]] = set()
        """Owner and kind of the values whose rows are not named by their key, or that have none any more."""
        self.flushes: dict[str, tuple[int, set[str]]] = {}
        """By the letter of a database that has garbage: the number of its last flush, and the marked rows."""
        self._last_flush = 0

    def step(self) -> bool:
        """Handle about `STEP_ELEMENTS` elements, and return whether work is left. No transaction may be open."""
        left = STEP_ELEMENTS
        while left > 0 and self.chores:
            handled = next(self.chores[0], None)
            if handled is None:
                self.chores.popleft()
            left -= handled or 1
        return bool(self.chores)

    def drop(self, owner: str, part: Value, cells: list[bytes]) -> None:
        """Begin to remove a value."""
        self.taken.add((owner, part.kind))
        self._written[rows.TOMBSTONE_MARK + part.kind + owner] = b""
        self.chores.append(self._bury(owner, part.kind, self.take_apart(owner, part, cells)))

    def _bury(self, owner: str, kind: str, steps: Iterator[int]) -> Iterator[int]:
        yield from steps
        self._written[rows.TOMBSTONE_MARK + kind + owner] = None
        self.taken.remove((owner, kind))

    def take_apart(self, owner: str, part: Value, cells: list[bytes], *, flushed: bool = False) -> Iterator[int]:
        """Delete the rows of a value that no key has, and free its memory."""
        erase = self.erase_flushed if flushed else self._erase
        yield erase([rows.field_row(owner, part.kind, field) for field in cells])
        groups: Iterator[Sequence[bytes]]
        if isinstance(part.items, ChunkedMap):
            groups = groups_of(part)
        else:
            groups = ([field for field, _ in group] for group in drained(part.items))
        for fields in groups:
            yield erase([rows.field_row(owner, part.kind, field) for field in fields])
        yield from map(len, drained(part.unsettled))
        yield from map(len, drained(part.expiring or []))
        if isinstance(part, SortedSet):
            yield from map(len, drained(part.order))

    def _erase(self, row_names: list[str]) -> int:
        self._written.update(dict.fromkeys(row_names))
        return len(row_names)

    def erase_flushed(self, row_names: list[str]) -> int:
        """Delete rows of one flushed database, except those that were written since, and return how many were given."""
        marked = self.flushes[rows.letter_of(row_names[0])][1] if row_names else ()
        self._erase([name for name in row_names if name not in self._written and name not in marked])
        return len(row_names)

    def flush(self, letter: str, steps: Iterator[int]) -> None:
        """Make all rows of a database garbage, those in `written` too. `steps` passes them to `erase_flushed`."""
        for row_name in self._written:
            if rows.letter_of(row_name) == letter:
                self._written[row_name] = None
        self._last_flush += 1
        self._written[rows.FLUSH_MARK + letter] = b"%d" % self._last_flush
        self._begin_flush(letter, self._last_flush, set(), steps)

    def _begin_flush(self, letter: str, number: int, marked: set[str], steps: Iterator[int]) -> None:
        self.flushes[letter] = number, marked
        self.chores.append(self._end_flush(letter, number, marked, steps))

    def _end_flush(self, letter: str, number: int, marked: set[str], steps: Iterator[int]) -> Iterator[int]:
        yield from steps
        if self.flushes[letter][0] == number:
            del self.flushes[letter]
            self._written[rows.FLUSH_MARK + letter] = None
        for group in drained(marked):
            yield self._erase([rows.mark_row(number, row_name) for row_name in group])

    def mark_written(self) -> None:
        """Add the marks that the rows in `written` need."""
        for row_name in [name for name, row in self._written.items() if row is not None]:
            flush = self.flushes.get(rows.letter_of(row_name))
            if flush is not None and row_name not in flush[1]:
                flush[1].add(row_name)
                self._written[rows.mark_row(flush[0], row_name)] = b""

    def resume_flush(self, letter: str, number: int, garbage: list[str]) -> None:
        """Go on with a stored flush. The caller fills `garbage` with the names of its rows before the next `step`."""
        self._begin_flush(letter, number, set(), map(self.erase_flushed, drained(garbage)))
        self._last_flush = max(self._last_flush, number)

    def resume_drop(self, owner: str, kind: str, garbage: list[str]) -> None:
        """Go on with the removal of a value that has a stored tombstone. `garbage` is as for `resume_flush`."""
        self.taken.add((owner, kind))
        self.chores.append(self._bury(owner, kind, map(self._erase, drained(garbage))))

    def resume_marks(self, mark_names: list[str]) -> None:
        """Give the stored marks to their flushes, which must be resumed, and delete the marks of earlier flushes."""
        stale = []
        for row_name in mark_names:
            number, marked = rows.parse_mark_row(row_name)
            self._last_flush = max(self._last_flush, number)
            flush = self.flushes.get(rows.letter_of(marked))
            if flush is not None and flush[0] == number:
                flush[1].add(marked)
            else:
                stale.append(row_name)
        if stale:
            self.chores.append(map(self._erase, drained(stale)))


class StoredGarbage:
    """The flushes and removals of values that were under way when the rows were stored. It is false if there are none.

    Making it resumes them in `disposal`, before whose next `step` every stored row must be shown to `claims`.
    """

    def __init__(self, disposal: Disposal, state: State, sorted_names: list[str]) -> None:
        self._flushes = disposal.flushes
        self._flushed = {name[1]: list[str]() for name in rows.beginning_with(rows.FLUSH_MARK, sorted_names)}
        """By the letter of a database, the names of its garbage."""
        tombstones = rows.beginning_with(rows.TOMBSTONE_MARK, sorted_names)
        self._buried = {(name[2:], name[1]): list[str]() for name in tombstones}
        """By owner and kind, the names of a removed value's rows."""
        for letter, garbage in self._flushed.items():
            disposal.resume_flush(letter, int(state[rows.FLUSH_MARK + letter]), garbage)
        for (owner, kind), garbage in self._buried.items():
            disposal.resume_drop(owner, kind, garbage)
        disposal.resume_marks(rows.beginning_with(rows.WRITTEN_MARK, sorted_names))

    def __bool__(self) -> bool:
        return bool(self._flushed or self._buried)

    def claims(self, row_name: str) -> bool:
        """Return whether a stored row is garbage, and if so have it deleted."""
        garbage = None
        if self._flushed and (letter := rows.letter_of(row_name)) in self._flushed:
            is_marked = row_name in self._flushes[letter][1]
            garbage = None if is_marked else self._flushed[letter]
        if garbage is None and self._buried and row_name[0] in KINDS:
            garbage = self._buried.get(rows.parse_field_row(row_name)[:2])
        if garbage is not None:
            garbage.append(row_name)
        return garbage is not None
