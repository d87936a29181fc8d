"""Lines about a range of offsets, as a consumer of batches logs them. Such a line gives an event for each offset."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping

RANGE_FIELDS: Final = {"last_offset": 1, "next_offset": 0}
"""The fields that end a range, each with what must be added to its value to give the first offset beyond the range."""
MOST_OFFSETS: Final = 100_000
"""The most offsets in the range of one line."""


def range_lengths(columns: Mapping[str, pa.Array]) -> pa.Array | None:
    """Return the number of offsets in each row's range, with null for a row without one, or `None` if none has any."""
    ends = [name for name in RANGE_FIELDS if name in columns]
    if not ends:
        return None
    # As floats, a difference that is far too large cannot wrap around into a plausible one.
    differences = (pc.subtract(columns[name], columns["offset"]).cast(pa.float64(), safe=False) for name in ends)
    return pc.coalesce(*(pc.add(each, RANGE_FIELDS[name]) for each, name in zip(differences, ends, strict=True)))


def unfit_ranges(lengths: pa.Array) -> Iterator[tuple[int, str]]:
    """Yield each row whose range cannot be used, with the reason."""
    numbers = np.asarray(lengths.fill_null(1))
    for row in np.flatnonzero((numbers < 0) | (numbers > MOST_OFFSETS)).tolist():
        yield row, f"its range has {numbers[row]:,.0f} offsets, expected 0 to {MOST_OFFSETS:,}"


def spread_ranges(events: pa.Table, lengths: pa.Array) -> pa.Table:
    """Return events with a row for each offset of a range. Such a row has no id or key: its offset names it."""
    numbers = np.asarray(lengths.fill_null(1)).astype(np.int64)
    rows = np.repeat(np.arange(len(events)), numbers)
    within = np.arange(len(rows)) - (np.cumsum(numbers) - numbers)[rows]
    for name in ("id", "key"):
        of_one_message = pc.if_else(lengths.is_valid(), None, events[name])
        events = events.set_column(events.column_names.index(name), name, of_one_message)
    events = events.take(rows)
    return events.set_column(events.column_names.index("offset"), "offset", pc.add(events["offset"], pa.array(within)))
