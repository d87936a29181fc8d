"""Which processes did nothing wrong in which topics: many sections judged by one set of array operations.

A section is *clean* when every message of the topic is in the process's log once, after its immediate predecessors,
with the size that it was broadcast with, and nothing else is. No check could find anything in a clean section, because
membership and entitlement matter only where a message is absent. `replay` judges all other sections one by one.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

import numpy as np

from causalcast.audit.arrays import Bools, Ints, range_members, starts_of
from causalcast.audit.broadcasts.causality.side_by_side import FlatClock
from causalcast.audit.broadcasts.logs.indices import Bodies
from causalcast.audit.broadcasts.measures.histogram import logarithm
from causalcast.audit.broadcasts.measures.timeline import Grid
from causalcast.audit.events import NO_VALUE

if TYPE_CHECKING:
    from causalcast.audit.broadcasts.measures.sums import Measures

_TOGETHER: Final = 1_000_000
"""Messages and edges that are judged at once."""


@dataclass(frozen=True, slots=True)
class Chosen:
    """Sections to judge: their numbers, and of each the log and the topic, as a number of the flat clock."""

    sections: Ints
    log: Ints
    topic: Ints

    def part(self, rows: slice | Bools) -> Chosen:
        """Return some of the sections."""
        return Chosen(self.sections[rows], self.log[rows], self.topic[rows])


def screen(bodies: Bodies, flat: FlatClock, chosen: Chosen, sums: Measures, grid: Grid) -> Bools:
    """Return which of the sections are clean; add their measures to `sums`."""
    codes = {name: code for code, name in enumerate(flat.messages.origins)}
    origins = np.array([*(codes.get(name, -1) for name in bodies.names), -1], dtype=np.int64)
    own = np.array([codes.get(process, -1) for process in bodies.processes], dtype=np.int64)
    clean = np.zeros(chosen.sections.size, dtype=bool)
    for rows in _slices(flat, chosen):
        clean[rows] = _Screening(bodies, flat, chosen.part(rows), origins, own).run(sums, grid)
    return clean


def _slices(flat: FlatClock, chosen: Chosen) -> Iterator[slice]:
    """Split the sections into slices of about `_TOGETHER` messages and edges."""
    work = np.diff(flat.messages.first)[chosen.topic] + np.diff(flat.edges)[chosen.topic]
    ends = np.flatnonzero(np.diff(np.cumsum(work) // _TOGETHER)) + 1
    for first, last in zip([0, *ends.tolist()], [*ends.tolist(), work.size], strict=True):
        if last > first:
            yield slice(first, last)


class _Screening:
    """Sections that are screened at once. Each starts as clean, and a check can only clear its entry in `clean`.

    One array of positions serves all sections. `offsets` has the index at which each section's messages begin there.
    """

    def __init__(
        self,
        bodies: Bodies,
        flat: FlatClock,
        chosen: Chosen,
        origins: Ints,
        own: Ints,
    ) -> None:
        self.bodies = bodies
        self.flat = flat
        self.chosen = chosen
        self.own = own[chosen.log]
        self.clean = np.ones(chosen.sections.size, dtype=bool)
        first = flat.messages.first
        self.offsets = starts_of(np.diff(first)[chosen.topic])
        self.shift = self.offsets[:-1] - first[chosen.topic]
        """For each section, what to add to a row of the clock to get an index into the array of positions."""
        self.delivery, sizes = bodies.of(chosen.sections)
        self.section = np.repeat(np.arange(chosen.sections.size), sizes)
        group = flat.messages.groups_of(chosen.topic[self.section], origins[bodies.origin[self.delivery]])
        self.row = flat.messages.rows_of(group, bodies.counter[self.delivery])

    def run(self, sums: Measures, grid: Grid) -> Bools:
        """Return which sections are clean, and add the latencies of those sections to `sums`."""
        known = self.row >= 0
        self._refuse(self.section[~known])
        if not known.all():
            self.delivery = self.delivery[known]
            self.section = self.section[known]
            self.row = self.row[known]
        position = np.zeros(int(self.offsets[-1]), dtype=np.int64)
        seq = self.bodies.seq[self.delivery].astype(np.int64)
        at = self.row + self.shift[self.section]
        position[at[::-1]] = seq[::-1]
        self._refuse(self.section[position[at] != seq])
        self._locate_own(position)
        absent = np.flatnonzero(position == 0)
        self.clean[np.searchsorted(self.offsets, absent, side="right") - 1] = False
        self._check_order(position)
        self._check_payloads()
        self._measure(sums, grid)
        return self.clean

    def _refuse(self, sections: Ints) -> None:
        self.clean[sections] = False

    def _locate_own(self, position: Ints) -> None:
        """Give each own message the position of its broadcast, unless the process logs its own deliveries."""
        flat = self.flat
        chosen = self.chosen
        group = flat.messages.groups_of(chosen.topic, self.own)
        mine = np.flatnonzero(group >= 0)
        starts = flat.messages.starts
        sizes = starts[group[mine] + 1] - starts[group[mine]]
        rows = range_members(starts[group[mine]], sizes)
        section = np.repeat(mine, sizes)
        at = rows + self.shift[section]
        logged = flat.logged[rows]
        sent = flat.seq[rows]
        here = position[at] > 0
        explicit = np.zeros(chosen.sections.size, dtype=bool)
        explicit[section[here & logged]] = True
        implied = logged & ~explicit[section]
        self._refuse(section[here & logged & (position[at] < sent)])
        position[at[implied]] = sent[implied]

    def _check_order(self, position: Ints) -> None:
        """Refuse the sections in which a message stands before one of its immediate predecessors."""
        flat = self.flat
        chosen = self.chosen
        sizes = np.diff(flat.edges)[chosen.topic]
        edge = range_members(flat.edges[chosen.topic], sizes)
        offsets = np.repeat(self.offsets[:-1], sizes)
        late = np.flatnonzero(position[flat.cause[edge] + offsets] > position[flat.effect[edge] + offsets])
        if late.size:
            self.clean[np.searchsorted(np.cumsum(sizes), late, side="right")] = False

    def _check_payloads(self) -> None:
        if self.bodies.payload is None:
            return
        here = self.bodies.payload[self.delivery]
        sent = self.flat.payload[self.row]
        self._refuse(self.section[(here != NO_VALUE) & (sent != NO_VALUE) & (here != sent)])

    def _measure(self, sums: Measures, grid: Grid) -> None:
        """Add the latencies of the clean sections. The full checks measure all other sections."""
        if self.bodies.time is None:
            return
        arrived = self.bodies.time[self.delivery]
        sent = self.flat.time[self.row]
        use = (arrived != NO_VALUE) & (sent != NO_VALUE) & self.clean[self.section]
        group = np.searchsorted(self.flat.messages.starts, self.row, side="right") - 1
        use &= self.flat.messages.origin[group] != self.own[self.section]
        took = arrived[use] - sent[use]
        bins = logarithm(took)
        sums.latency.add(took, bins)
        sums.timeline.add_deliveries(grid, sent[use], arrived[use], bins)
