"""Sorts the items of lanes, and puts each beside the one before it.

A window of DuckDB sorts whole items, with all their texts. Sorting only numbers takes a fifth of the time.
"""

from typing import Final, NamedTuple

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc
from numpy.typing import NDArray

_LANE: Final = ("topic", "grp", "lane")
_NUMBERS: Final = ("item.ordinal", "item.sent.micros", "item.sent.file", "item.sent.line")
"""The first fields of an item, which nearly always decide its place."""


class LaneNeighbours(NamedTuple):
    """The items of some slices of lanes. Both tables have `topic`, `grp`, `lane`, and an item as `later`."""

    pairs: pa.Table
    """Each item that is far enough from the one before it in its slice, with that one as `earlier`."""
    ends: pa.Table
    """The first and the last item of each slice, with `is_first`."""
    compared: int
    """The number of all pairs, however near."""


def neighbours_in(items: pa.Table, width: int, least_step: int) -> LaneNeighbours:
    """Return the neighbours among items, in the order in which DuckDB would sort their structs.

    A slice is the items of a lane whose ordinals have one quotient by `width`. Copying a pair costs more than
    sorting it, so those whose ordinals differ by less than `least_step` are only counted.
    """
    items = items.combine_chunks()  # or each `take` would
    fields = items
    while any(pa.types.is_struct(kind) for kind in fields.schema.types):
        fields = fields.flatten()
    lanes = _lane_numbers(items)
    keys = [lanes, *(np.asarray(fields[name].fill_null(0)) for name in _NUMBERS)]
    order = np.lexsort(keys[::-1])
    if np.logical_and.reduce([np.diff(key[order]) == 0 for key in keys]).any():
        by_all = [
            (name, "ascending") for name in ("lane_number", *fields.column_names) if name not in items.column_names
        ]
        order = np.asarray(pc.sort_indices(fields.append_column("lane_number", [lanes]), by_all))
    ordinals = keys[1][order]
    quotients = np.sign(ordinals) * (np.abs(ordinals) // width)  # as DuckDB divides
    is_first = np.ones(len(order), np.bool_)
    is_first[1:] = (np.diff(lanes[order]) != 0) | (np.diff(quotients) != 0)
    rows = items.select([*_LANE, "item"]).rename_columns([*_LANE, "later"])
    # Copies, since DuckDB 1.5 misreads a slice of nested structs.
    within = np.flatnonzero(~is_first & (ordinals - np.roll(ordinals, 1) >= least_step))
    pairs = rows.take(order[within]).append_column("earlier", rows["later"].take(order[within - 1]))
    at_an_end = np.flatnonzero(is_first | np.roll(is_first, -1))
    ends = rows.take(order[at_an_end]).append_column("is_first", [is_first[at_an_end]])
    return LaneNeighbours(pairs, ends, int(np.count_nonzero(~is_first)))


def _lane_numbers(items: pa.Table) -> NDArray[np.int64]:
    """Return a number for each item that only those of its lane share."""
    numbers = np.zeros(len(items), np.int64)
    for name in _LANE:
        encoded = items[name].combine_chunks().dictionary_encode(null_encoding="encode")
        numbers = numbers * len(encoded.dictionary) + np.asarray(encoded.indices)
        numbers = np.asarray(pa.array(numbers).dictionary_encode().indices).astype(np.int64)
    return numbers
