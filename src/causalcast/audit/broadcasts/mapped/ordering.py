"""The order of each process's events: that of the lines, and of its files where it has several."""

import itertools
import re
from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import PurePath
from typing import Final

import numpy as np
import pyarrow as pa

from causalcast.audit.arrays import keys_of, order_of
from causalcast.audit.errors import InputUnusable
from causalcast.audit.mapping.extraction import SpanTally, codes_of, joined, numbers_of
from causalcast.audit.mapping.file import FILE, FOLDER, PARENT, LogMapping
from causalcast.audit.reading import rotation

_FEW: Final = 2
"""The most steps back in time that a correction of the clock may explain, even in a file with fewer steps forward."""
_BY_TIME: Final = 'add order = "time" to [options]'


@dataclass(frozen=True, slots=True)
class EventOrder:
    """How to sort the events of each process. A file is given by its number."""

    by_time: bool
    ranks: dict[str, dict[int, int]]
    """For a process with events in several files, the rank of each file, from the oldest on."""
    backward: tuple[int, ...]
    """Files whose newest line comes first."""

    def applied(self, events: pa.Table) -> pa.Table:
        """Return events sorted by process, and within a process in their order.

        `events` must have the column `file`.
        """
        process, names = codes_of(events["process"])
        file = numbers_of(events["file"])
        line = numbers_of(events["line"])
        _, first, pair = np.unique(keys_of(process, file), return_index=True, return_inverse=True)
        pairs = zip(names.take(process[first]).to_pylist(), file[first].tolist(), strict=True)
        rank = np.array([self.ranks.get(name, {}).get(number, 0) for name, number in pairs], dtype=np.int64)[pair]
        times = [numbers_of(events["time"])] if self.by_time else []
        return events.take(order_of(process, *times, rank, np.where(np.isin(file, self.backward), -line, line)))


def order_in(mapping: LogMapping, paths: Sequence[str], tallies: Sequence[tuple[int, SpanTally]]) -> EventOrder:
    """Return the order of events, given the tally of each span with the number of its file.

    Raises:
        InputUnusable: the lines do not tell it, and the mapping does not ask for the order of the times.
    """
    by_time = mapping.options.order == "time"
    periods: dict[str, dict[int, tuple[int, int] | None]] = {}
    forward = Counter[int]()
    backward = Counter[int]()
    for file, tally in tallies:
        forward[file] += tally.forward
        backward[file] += tally.backward
        for process, period in tally.periods.items():
            mine = periods.setdefault(process, {})
            mine[file] = joined(mine.get(file), period)
    exported = {file for file, tally in tallies if tally.is_exported}
    is_unsorted = any(forward[file] and backward[file] for file in exported)
    by_time = by_time or (is_unsorted and "time" in mapping.fields)
    against = tuple(
        file for file in backward if backward[file] > max(forward[file], 0 if by_time or file in exported else _FEW)
    )
    ranks = {}
    for process, mine in sorted(periods.items()):
        if len(mine) > 1:
            timed = None not in mine.values()
            files = sorted(mine, key=lambda file: (mine[file] if timed else (), _generation(paths[file])))
            if not by_time:
                _check(mapping, process, {paths[file]: mine[file] if timed else None for file in files})
            ranks[process] = {file: rank for rank, file in enumerate(files)}
    return EventOrder(by_time, ranks, against)


def _generation(path: str) -> tuple[str, int, tuple[int, ...]]:
    """Return a key that sorts the files of a log from the oldest on: dates rise, and the numbers of logrotate fall."""
    suffix = rotation.generation(path) or ""
    numbers = tuple(map(int, re.findall(r"\d+", suffix)))
    counted = len(numbers) == 1 and numbers[0] < 10_000
    return rotation.log_of(path), not suffix, (-numbers[0],) if counted else numbers


def _check(mapping: LogMapping, process: str, periods: Mapping[str, tuple[int, int] | None]) -> None:
    """Raise `InputUnusable` if the order of one process's files is unknown. `periods` lists them from the oldest on."""
    for (one, before), (other, after) in itertools.pairwise(periods.items()):
        if _generation(one) == _generation(other):
            raise InputUnusable(f"{one} and {other} are one log twice: remove one, or wait for the compression")
        if rotation.log_of(one) == rotation.log_of(other):
            continue
        both = f"{process} has events in {one} and in {other}"
        above = PurePath(one).parent
        other_above = PurePath(other).parent
        folder = PARENT if above != other_above and above.name == other_above.name else FOLDER
        named_by = folder if FILE in mapping.paths("process") else mapping.paths("process")[0]
        apart = f'tell them apart, as with process = "{{{named_by}}}/{{$file}}"'
        if before is None or after is None:
            raise InputUnusable(
                f"{both}, and no times say which is the earlier: give time in [fields], or join the files in their "
                f"order; if they are of two processes, {apart}"
            )
        periods_overlap = after[0] < before[1] or after == before
        if periods_overlap:
            raise InputUnusable(
                f"{both} at the same time: if one file copies the other, leave it out; if they are of two processes, "
                f"{apart}; if they are of one, {_BY_TIME}"
            )
