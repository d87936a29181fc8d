"""What an audit measures, as sums: those of two parts of a trace add up to those of the whole."""

from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import Final

import numpy as np

from causalcast.audit.arrays import Ints
from causalcast.audit.broadcasts.measures.entitlements import Entitlements
from causalcast.audit.broadcasts.measures.histogram import DurationHistogram, exact_sum
from causalcast.audit.broadcasts.measures.timeline import ALL_SLICES, BROADCASTS, Grid, ProcessTimeline, Spread
from causalcast.audit.events import NO_VALUE
from causalcast.audit.result import Distribution

_SHARES: Final = (0.5, 0.9, 0.99)


@dataclass(slots=True)
class Measures:
    """The measures of a trace, or of a part of it.

    `messages` are those of all topics, `payload` and `overhead` how many of them have each size, `broadcasts` what
    `timeline.BROADCASTS` says of each slice.
    """

    messages: int = 0
    entitlements: Entitlements = field(default_factory=Entitlements)
    latency: DurationHistogram = field(default_factory=DurationHistogram)
    stability_delay: DurationHistogram = field(default_factory=DurationHistogram)
    timeline: ProcessTimeline = field(default_factory=ProcessTimeline)
    payload: Spread = field(default_factory=Spread)
    overhead: Spread = field(default_factory=Spread)
    broadcasts: Ints = field(default_factory=lambda: np.zeros((len(BROADCASTS), ALL_SLICES), dtype=np.int64))

    @classmethod
    def of(cls, grid: Grid, messages: Iterable[tuple[Ints, Ints, Ints]]) -> Measures:
        """Return the measures of broadcasts, given as columns of times, payloads and overheads."""
        found = cls()
        for time, payload, overhead in messages:
            found.messages += time.size
            found.payload.add(_sizes(payload))
            found.overhead.add(_sizes(overhead))
            _add_broadcasts(found.broadcasts, grid, time, payload, overhead)
        return found

    def add(self, other: Measures) -> None:
        """Add the measures of another part of the trace, on the same grid."""
        self.messages += other.messages
        self.entitlements.merge(other.entitlements)
        self.latency.merge(other.latency)
        self.stability_delay.merge(other.stability_delay)
        self.timeline.merge(other.timeline)
        self.payload.add(other.payload)
        self.overhead.add(other.overhead)
        self.broadcasts += other.broadcasts


def _sizes(values: Ints) -> Spread:
    keys, numbers = np.unique(values[values != NO_VALUE], return_counts=True)
    return Spread(keys, numbers.astype(np.int64))


def _add_broadcasts(to: Ints, grid: Grid, time: Ints, payload: Ints, overhead: Ints) -> None:
    timed = time != NO_VALUE
    slices = grid.slices(time[timed])
    to[0] += np.bincount(slices, minlength=ALL_SLICES)
    for at, values in ((1, payload[timed]), (3, overhead[timed])):
        known = values != NO_VALUE
        np.add.at(to[at], slices[known], 1)
        np.add.at(to[at + 1], slices[known], values[known])


def summary(sizes: Spread) -> Distribution:
    """Summarise sizes in bytes exactly."""
    if sizes.keys.size == 0:
        return Distribution("B")
    reached = np.cumsum(sizes.numbers)
    count = int(reached[-1])
    at = [int(np.searchsorted(reached, int((count - 1) * share), side="right")) for share in _SHARES]
    p50, p90, p99 = (float(sizes.keys[i]) for i in at)
    return Distribution("B", count, _total(sizes) / count, p50, p90, p99, float(sizes.keys[-1]))


def _total(sizes: Spread) -> int:
    """Return the sum of all sizes, however large."""
    if float(sizes.keys[-1]) * float(sizes.numbers.sum()) < 2**62:
        return exact_sum(sizes.keys * sizes.numbers)
    return sum(size * number for size, number in zip(sizes.keys.tolist(), sizes.numbers.tolist(), strict=True))
