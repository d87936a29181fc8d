"""This module removes the rows and the memory of large values and of whole databases in steps.

What is removed leaves the key space at once. One row then says which rows are garbage, so a restart or a joiner goes on
with their removal. For a value that is a *tombstone*, and its owner stays taken until the last row has gone. For a
database it is the number of the flush. New keys have the same row names as the old, so until the old rows have gone,
each row that is written gets a *mark* with that number.
"""

from __future__ import annotations

from collections import deque
from typing import TYPE_CHECKING, Any, Final

from causalcast.store.data import rows
from causalcast.store.data.memory.collector import hide
from causalcast.store.data.types.chunks import ChunkedMap
from causalcast.store.data.types.values import KINDS, SortedSet, Value

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Sequence

    from causalcast import State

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

    def unflushed_rows(self, letters: Iterable[str]) -> Iterable[tuple[str, bytes]]:
        """Return the stored rows without the garbage of flushes, whose removal goes on. Call it once, before `load`."""
        state = self._state
        numbers = {each: int(state[rows.FLUSH_MARK + each]) for each in letters if rows.FLUSH_MARK + each in state}
        if not numbers:
            return state.items()
        kept = []
        garbage = {letter: list[str]() for letter in numbers}
        for letter, number in numbers.items():
            self._begin_flush(letter, number, set(), map(self.erase_flushed, drained(garbage[letter])))
            self._last_flush = max(self._last_flush, number)
        for row_name, row in state.items():
            if (letter := rows.letter_of(row_name)) not in numbers or rows.mark_row(numbers[letter], row_name) in state:
                kept.append((row_name, row))
            else:
                garbage[letter].append(row_name)
        return kept

    def load(self, row_names: list[str]) -> list[str]:
        """Go on with the removals that stored rows tell of, and return the names of the rows that contain data.

        The names must be sorted.
        """
        buried = {(name[2:], name[1]): list[str]() for name in rows.beginning_with(rows.TOMBSTONE_MARK, row_names)}
        if not (buried or rows.beginning_with(rows.WRITTEN_MARK, row_names)):
            return row_names
        kept = []
        stale = []
        for row_name in row_names:
            if row_name[0] == rows.WRITTEN_MARK:
                number, marked = rows.parse_mark_row(row_name)
                self._last_flush = max(self._last_flush, number)
                flush = self.flushes.get(rows.letter_of(marked))
                if flush is not None and flush[0] == number:
                    flush[1].add(marked)
                else:
                    stale.append(row_name)
            elif buried and row_name[0] in KINDS and (at := rows.parse_field_row(row_name)[:2]) in buried:
                buried[at].append(row_name)
            else:
                kept.append(row_name)
        self.taken.update(buried)
        self.chores += (self._bury(*at, map(self._erase, drained(names))) for at, names in buried.items())
        if stale:
            self.chores.append(map(self._erase, drained(stale)))
        return kept
