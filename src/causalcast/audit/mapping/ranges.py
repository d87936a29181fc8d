"""Lines about a range of offsets, as a consumer of batches logs them. Such a line gives an event for each offset."""

from collections.abc import Iterator
from typing import Final

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

RANGE_FIELDS: Final = {"last_offset": 1, "next_offset": 0}
"""The fields that end a range, each with what must be added to its value to give the first offset beyond the range."""
MOST_OFFSETS: Final = 100_000
"""The most offsets in the range of one line."""
SPREAD_AT_ONCE: Final = 250_000
"""About the most events that are made of ranges at once."""


def range_lengths(events: pa.Table) -> pa.ChunkedArray | None:
    """Return the number of offsets in each row's range, with null for a row without one, or `None` if none has any."""
    ends = [name for name in RANGE_FIELDS if name in events.column_names and events[name].null_count < len(events)]
    if not ends:
        return None
    # As floats, a difference that is far too large cannot wrap around into a plausible one.
    differences = (pc.subtract(events[name], events["offset"]).cast(pa.float64(), safe=False) for name in ends)
    return pc.coalesce(*(pc.add(each, RANGE_FIELDS[name]) for each, name in zip(differences, ends, strict=True)))


def unfit_ranges(events: pa.Table) -> Iterator[tuple[int, str]]:
    """Yield each row whose range cannot be used, with the reason."""
    if (lengths := range_lengths(events)) is not None:
        numbers = np.asarray(lengths.fill_null(1))
        for row in np.flatnonzero((numbers < 0) | (numbers > MOST_OFFSETS)).tolist():
            yield row, f"its range has {numbers[row]:,.0f} offsets, expected 0 to {MOST_OFFSETS:,}"


def spread_ranges(events: pa.Table) -> Iterator[pa.Table]:
    """Yield events with a row for each offset of a range. Such a row has no id or key: its offset names it."""
    if (lengths := range_lengths(events)) is None:
        yield events
        return
    for name in ("id", "key"):
        of_one_message = pc.if_else(lengths.is_valid(), None, events[name])
        events = events.set_column(events.column_names.index(name), name, of_one_message)
    numbers = np.asarray(lengths.fill_null(1)).astype(np.int64)
    parts = np.cumsum(numbers) // SPREAD_AT_ONCE
    for some in np.split(np.arange(len(events)), np.flatnonzero(np.diff(parts)) + 1):
        counts = numbers[some]
        within = np.arange(counts.sum()) - np.repeat(np.cumsum(counts) - counts, counts)
        rows = events.take(np.repeat(some, counts))
        yield rows.set_column(rows.column_names.index("offset"), "offset", pc.add(rows["offset"], pa.array(within)))
