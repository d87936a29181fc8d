"""What each process was owed in each topic, what it delivered, and why the rest was excused: a row for each pair."""

from collections.abc import Iterable, Mapping, Sequence
from typing import Final

import numpy as np
import pyarrow as pa

from causalcast.audit.arrays import Ints
from causalcast.audit.result import EXCUSES, UNDECIDED, Entitlement, Excuse

SHOWN: Final = 1_000
"""The most rows in a result."""
LEAST_MARGIN_NS: Final = 10**9
"""A subscription may take so long to begin or to end, however quick the deliveries of a run are."""
LEAST_MARGIN_OF_MOST_NS: Final = 10**8
"""The same for a process that lacks most of its messages. The longer margin would cover the whole of a short test."""
MARGIN_DELIVERIES: Final = 2
"""It may also take as long as so many of the slowest deliveries, which include any skew of the clocks."""
_COUNTS: Final = ("delivered", "missing", *EXCUSES)


class Entitlements:
    """The rows of a trace, or of a part of it. There may be millions, so they stay columns."""

    def __init__(self) -> None:
        self._complete: list[tuple[pa.Array, pa.Array, Ints]] = []
        """Processes, topics and deliveries of the rows in which nothing is absent."""
        self._others: list[tuple[str, str, tuple[int, ...]]] = []
        self._depths: dict[str, tuple[int, int]] = {}
        """For each process, the greatest values that `add_depths` was given."""

    def add_complete(
        self, processes: Sequence[str], process: Ints, topics: Sequence[str], topic: Ints, delivered: Ints
    ) -> None:
        """Add rows in which all was delivered; `process` and `topic` are indices of the names."""
        some = delivered > 0
        self._complete.append((_names(processes, process[some]), _names(topics, topic[some]), delivered[some]))

    def add(self, process: str, topic: str, delivered: int, missing: int, excused: Mapping[Excuse, int]) -> None:
        """Add one row, unless it counts nothing."""
        if any(counts := (delivered, missing, *(excused.get(reason, 0) for reason in EXCUSES))):
            self._others.append((process, topic, counts))

    def add_depths(self, process: str, of_one_ns: int, of_most_ns: int) -> None:
        """Record how far within its subscription a process lacks one undecided message, and most of its messages."""
        one, most = self._depths.get(process, (0, 0))
        self._depths[process] = max(one, of_one_ns), max(most, of_most_ns)

    def well_inside(self, slowest_delivery_ns: float) -> list[str]:
        """Return the processes that lack undecided messages which neither their arrival nor their end explains."""
        margin = MARGIN_DELIVERIES * slowest_delivery_ns
        return sorted(
            process
            for process, (one, most) in self._depths.items()
            if one > max(margin, LEAST_MARGIN_NS) or most > max(margin, LEAST_MARGIN_OF_MOST_NS)
        )

    def merge(self, other: Entitlements) -> None:
        """Add the rows of other processes."""
        self._complete += other._complete
        self._others += other._others
        for process, depths in other._depths.items():
            self.add_depths(process, *depths)

    def table(self) -> pa.Table:
        """Return all rows: those with missing messages first, then undecided ones, then other excused ones."""
        process = [*(part[0] for part in self._complete), _texts(row[0] for row in self._others)]
        topic = [*(part[1] for part in self._complete), _texts(row[1] for row in self._others)]
        counts = np.zeros((len(_COUNTS), sum(map(len, process))), dtype=np.int64)
        complete = counts.shape[1] - len(self._others)
        counts[0, :complete] = np.concatenate([counts[0, :0], *(part[2] for part in self._complete)])
        counts[:, complete:] = np.array([row[2] for row in self._others], dtype=np.int64).reshape(-1, len(_COUNTS)).T
        columns = dict(zip(_COUNTS, counts, strict=True))
        undecided = np.sum([columns[reason] for reason in UNDECIDED], axis=0)
        names = {"process": pa.concat_arrays(process), "topic": pa.concat_arrays(topic)}
        sums = {"owed": counts[0] + counts[1], "excused": counts[2:].sum(axis=0), "undecided": undecided}
        table = pa.table(names | sums | columns)
        first = [(name, "descending") for name in ("missing", "undecided", "excused")]
        return table.sort_by([*first, ("process", "ascending"), ("topic", "ascending")])


def first_rows(table: pa.Table) -> tuple[Entitlement, ...]:
    """Return the first `SHOWN` rows of `Entitlements.table`."""
    return tuple(_entitlement(row["process"], row["topic"], row) for row in table.slice(0, SHOWN).to_pylist())


def total(table: pa.Table) -> Entitlement:
    """Return the sum of all rows of `Entitlements.table`."""
    return _entitlement("", "", {name: int(table[name].to_numpy().sum()) for name in _COUNTS})


def uncompared(table: pa.Table) -> tuple[str, ...]:
    """Return the processes that delivered nothing of what was sent in their time, and are not known to be owed any."""
    sums = table.group_by("process").aggregate([("owed", "sum"), ("none-delivered", "sum")])
    is_uncompared = (sums["owed_sum"].to_numpy() == 0) & (sums["none-delivered_sum"].to_numpy() > 0)
    return tuple(sorted(sums["process"].filter(is_uncompared).to_pylist()))


def _entitlement(process: str, topic: str, counts: Mapping[str, int]) -> Entitlement:
    excused = {reason: counts[reason] for reason in EXCUSES if counts[reason]}
    return Entitlement(process, topic, counts["delivered"], counts["missing"], excused)


def _names(names: Sequence[str], codes: Ints) -> pa.Array:
    used, at = np.unique(codes, return_inverse=True)
    return _texts(names[code] for code in used.tolist()).take(at)


def _texts(values: Iterable[str]) -> pa.Array:
    return pa.array(list(values), pa.string())
