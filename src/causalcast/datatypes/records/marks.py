"""This module describes what the map of a record holds beside its fields.

The set `MARKS` has these elements:

| element | written by | meaning |
|---|---|---|
| `added` | an assignment, which writes all fields | the record exists |
| `edited` | each edit | without `added`, the map is what an edit has left of a deleted record |
| `/tags` | a write that may empty the set or text `tags` | if absent, the field is empty, and not its default |
| `("zone", path, time, n, name)` | a write of a datetime | the nth datetime of that value at the path has this zone |
| `("drawn", place, value)` | a read of a field that is not stored | the default that was generated for it |

For example, paris deletes a task while tokyo sets its `done`. The deletion takes `added` and all fields that paris has
seen. What stays is `done` and `edited`, which no reader sees, and which `is_leftover` tells a member to remove. A map
without marks was written by hand. It counts as a record, and is never removed.

Concurrent assignments agree on the registers, where the last one wins. But the first text wins, and sets are joined. So
an assignment also notes its counters, sets and texts in the multi-value register `ASSIGNED`, and `setdefault` in
`DEFAULT`. The last assignment wins, or else the first default. If there are several such notes, a `Snapshot`
shows the winner's values, until the next edit stores them and removes the notes.
"""

from collections import Counter
from collections.abc import Callable, Iterable
from contextlib import suppress
from datetime import datetime
from typing import Any, Final, TypeAlias
from zoneinfo import ZoneInfo

from causalcast.datatypes.crdts.map import Map
from causalcast.datatypes.crdts.sets import AddWinsSet

MARKS: Final = "$"
ASSIGNED: Final = "$assigned"
DEFAULT: Final = "$default"
ADDED: Final = "added"
EDITED: Final = "edited"
ZONE: Final = "zone"
DRAWN: Final = "drawn"
NOTED_BYTES: Final = 2**20
"""A larger note stays empty, since it doubles the size of its batch. Its texts and sets then merge with others."""
_FLAT: Final = frozenset({type(None), bool, int, float, str, bytes})

Note: TypeAlias = dict[str, int | str | list[Any]]
"""The counters, texts and sets of an assignment, by their paths."""


def is_leftover(records: Map, name: str) -> bool:
    """Return whether an entry is only what an edit has left of a deleted record."""
    return is_deleted(records.peek(Map.code + name))


def is_deleted(fields: Map) -> bool:
    """Return whether the map of a record is only what an edit has left of it."""
    marks = fields.peek(AddWinsSet.code + MARKS).read()
    return EDITED in marks and ADDED not in marks


class Snapshot:
    """What was stored for one record at one moment: its `values` as plain data with sets as lists, and its `marks`."""

    def __init__(self, stored: dict[str, Any]) -> None:
        """`stored` is a copy of the record's map, which this object takes over."""
        marks = stored.pop(MARKS, None)
        self.marks: set[Any] = marks if isinstance(marks, set) else set()
        notes = [*reversed(stored.pop(DEFAULT, None) or ()), *(stored.pop(ASSIGNED, None) or ())]
        self.values: dict[str, Any] = with_zones(_with_lists(stored), self.marks)
        self.resolved: Note = {}
        """The winner's values, for the fields in which concurrent assignments have left something else."""
        if EDITED not in self.marks:
            self._resolve([note for note in notes if isinstance(note, dict)])

    def _resolve(self, notes: list[Note]) -> None:
        """Show the values of the last note. A field that is not what the notes merge into was written since."""
        for path, winner in notes[-1].items() if len(notes) > 1 else ():
            *outer, name = path[1:].split("/")
            fields: Any = self.values
            for each in outer:
                fields = fields.get(each) if isinstance(fields, dict) else None
            if not isinstance(fields, dict) or name not in fields:
                continue
            candidates = [note[path] for note in notes if type(note.get(path)) is type(winner)]
            if isinstance(winner, list):
                candidates = [ordered(elements(each for other in candidates for each in other))]  # type: ignore[union-attr]
                winner = ordered(elements(winner))  # noqa: PLW2901
            if fields[name] in candidates and fields[name] != winner:
                fields[name] = winner
                self.resolved[path] = winner


def elements(items: Iterable[Any]) -> set[Any]:
    """Return plain values as the elements of a set. Raises `TypeError`."""
    return {tuple(each) if isinstance(each, list) else each for each in items}


def ordered(items: Iterable[Any]) -> list[Any]:
    """Return the plain elements of a set in an order that is the same in every process."""
    listed = list(items)
    try:
        return sorted(listed)
    except TypeError:
        # A tuple of a set is a list in the dump of a record, and both must get the same position.
        return sorted(listed, key=lambda each: repr(list(each) if type(each) is tuple else each))


def _with_lists(values: dict[str, Any]) -> dict[str, Any]:
    for name, value in values.items():
        if type(value) is set:
            values[name] = ordered(value)
        elif type(value) is dict:
            _with_lists(value)
    return values


def zone_of(moment: datetime) -> str | None:
    """Return the name of a datetime's time zone, if it has one."""
    return moment.tzinfo.key if isinstance(moment.tzinfo, ZoneInfo) else None


def zone_marks(value: object) -> set[Any]:
    """Return the marks for the time zones in a plain value. A stored datetime has only its offset."""
    marks = set()

    def note(place: tuple[Any, ...], moment: datetime) -> datetime:
        if name := zone_of(moment):
            marks.add((*place, name))
        return moment

    _each_datetime(value, "", Counter(), note)
    return marks


def with_zones(value: Any, marks: Iterable[Any]) -> Any:
    """Return a plain value whose datetimes have the time zones that `marks` name."""
    names = {mark[:-1]: mark[-1] for mark in sorted(marks_of(ZONE, marks), key=repr)}

    def zoned(place: tuple[Any, ...], moment: datetime) -> datetime:
        # Without that zone on this machine, or with other rules for it, the stored offset is all that is known.
        with suppress(LookupError, OSError, ValueError):
            for fold in (0, 1):
                candidate = moment.replace(tzinfo=ZoneInfo(names[place]), fold=fold)
                if candidate.utcoffset() == moment.utcoffset():
                    return candidate
        return moment

    return _each_datetime(value, "", Counter(), zoned) if names else value


def marks_of(title: str, marks: Iterable[Any]) -> set[Any]:
    """Return the marks that begin with `ZONE` or with `DRAWN`."""
    return {mark for mark in marks if type(mark) is tuple and mark[:1] == (title,)}


def _each_datetime(
    value: Any, path: str, seen: Counter[tuple[str, str]], change: Callable[[tuple[Any, ...], datetime], datetime]
) -> Any:
    """Return the value with each datetime changed. A path has no indexes, so a zone follows its item through a list."""
    if isinstance(value, datetime):
        place = path, value.isoformat()
        seen[place] += 1
        return change((ZONE, *place, seen[place]), value)
    if isinstance(value, dict):
        if _FLAT.issuperset(map(type, value)) and _FLAT.issuperset(map(type, value.values())):
            return value
        return {
            _each_datetime(key, path, seen, change): _each_datetime(each, f"{path}/{key}", seen, change)
            for key, each in value.items()
        }
    if isinstance(value, list | tuple) and not _FLAT.issuperset(map(type, value)):
        return type(value)(_each_datetime(each, path, seen, change) for each in value)
    return value
