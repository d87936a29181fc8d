"""This module estimates the memory that a key space keeps only until its writes are stable, and gives it back after.

`Keyspace.size` counts what commands can read. While a site is away nothing becomes stable, and beside that there pile
up: emptied rows, keys that show nothing, values of a type that has lost, timestamps, running sums, patches and
acknowledgements. They are counted by a walk over the unsettled keys, so a write pays nothing for it.
"""

from collections.abc import Iterator
from typing import Any, Final

from causalcast.store.data.forms.key import Key
from causalcast.store.data.keys.keyspace import KEY_OVERHEAD, Keyspace
from causalcast.store.data.memory.collector import hide
from causalcast.store.data.memory.disposal import STEP_ELEMENTS
from causalcast.store.data.types.groups import Acknowledgement
from causalcast.store.data.types.values import Value

EMPTIED_OVERHEAD: Final = 250
TIMESTAMP_OVERHEAD: Final = 60
CELL_OVERHEAD: Final = 500
EDIT_OVERHEAD: Final = 140
"""Estimated bytes of memory beside names and values: for an emptied row, for a field with a timestamp, for a field with
a cell, and for each assignment, sum or patch in a cell.
"""


def sizes(keyspace: Keyspace) -> Iterator[int]:
    """Yield numbers whose sum is the estimate, each after O(`STEP_ELEMENTS`) work or a copy of one table.

    Keys may change between any two numbers.
    """
    names = list(keyspace.unsettled)
    hide(names)
    while names:
        name = names.pop()
        if (row := keyspace.emptied.get(name)) is not None:
            yield EMPTIED_OVERHEAD + len(name) + len(row)
        elif (key := keyspace.keys.get(name)) is not None:
            yield from _of_key(key)
        else:
            yield TIMESTAMP_OVERHEAD  # a counter, whose sums are in its row


def _of_key(key: Key) -> Iterator[int]:
    shown = key.shown()
    timestamps = len(key.heads) + len(key.deadlines) + len(key.leases)
    yield timestamps * TIMESTAMP_OVERHEAD + (KEY_OVERHEAD + len(key.name) if shown is None else 0)
    for part in list(key.parts.values()):
        if part is not shown:
            yield part.size
        yield from _of_fields(part)


def _of_fields(part: Value) -> Iterator[int]:
    fields = list(part.unsettled)
    hide(fields)
    for field in fields:
        found = part.unsettled.get(field)
        if found is None or isinstance(found, bytes):
            yield TIMESTAMP_OVERHEAD
        elif isinstance(found, Acknowledgement):  # many fields share it, and only it keeps their names alive
            yield 2 * TIMESTAMP_OVERHEAD + len(field)
        else:
            losers = sorted(map(_bytes_in, found.assigned))[:-1]  # one value is shown, and counts as data
            edits = len(found.assigned) + len(found.sums) + len(found.patches)
            yield CELL_OVERHEAD + len(field) + edits * EDIT_OVERHEAD + sum(losers)
            for at in range(0, len(found.patches), STEP_ELEMENTS):
                yield sum(_bytes_in(patch) for _, patch in found.patches[at : at + STEP_ELEMENTS])


def _bytes_in(words: Any) -> int:
    """Return the length of the strings in a patch or an assignment."""
    return sum(len(word) for word in words if isinstance(word, bytes)) if isinstance(words, list | tuple) else 0


def shrink_tables(keyspace: Keyspace) -> None:
    """Rebuild the tables of unsettled keys, since a dict or set keeps its size when it is emptied. O(their entries)."""
    tables: list[Any] = [keyspace.unsettled, keyspace.emptied]
    if len(keyspace.keys) <= STEP_ELEMENTS:  # else they are large keys, which stay
        tables.append(keyspace.keys)
    for table in tables:
        entries = list(table.items() if isinstance(table, dict) else table)
        table.clear()
        table.update(entries)
    keyspace.hide()
