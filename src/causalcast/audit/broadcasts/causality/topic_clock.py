"""What happens before what in one topic: its messages, and the past of each as one number per origin."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Final, NamedTuple

import numpy as np
from numpy.typing import NDArray

from causalcast.audit.arrays import Bools, Ints
from causalcast.audit.broadcasts.causality.closure_many_origins import Predecessors

if TYPE_CHECKING:
    from causalcast.audit.broadcasts.causality.blocks import BlockedPast

NEVER: Final = 2**31 - 1


class LateOrigin(NamedTuple):
    """An origin that joined or subscribed while others ran.

    `first` and `last` are the ranks of its first message after its first and after its last arrival, or `NEVER`.
    """

    origin: int
    first: int
    last: int


@dataclass(frozen=True, slots=True)
class TopicClock:
    """The universe of one topic: `m` messages of `a` origins, sorted by origin and number.

    Message `i` of origin `a` is row `starts[a] + i`; its *rank* is `i + 1`. `past[a, m]` is how many of `a`'s
    messages happen before message `m`.
    """

    topic: str
    origins: tuple[str, ...]
    starts: Ints
    owner: NDArray[np.int32]
    counters: Ints
    past: NDArray[np.int32] | BlockedPast
    logged: Bools
    """Whether the sender's log has the row of the message's broadcast."""
    seq: Ints
    """The row of the message's broadcast in its sender's log; 0 where `logged` is false."""
    time: Ints
    payload: Ints
    overhead: Ints
    uncertain_past: Bools
    """Whether rows are missing that might add to the message's past."""
    owed: Bools
    """Whether anybody can owe the message: its sender neither crashed nor was evicted, or another delivered it."""
    stability: bool
    """Whether any process reports stability in this topic."""
    stability_owed: bool
    """Whether every message must become stable: nobody stopped for good while still a member."""
    joiners: tuple[LateOrigin, ...] = ()
    predecessors: Predecessors | None = None
    """The immediate predecessors. They are kept for plain topics, and mostly for topics with many origins."""
    origin_index: dict[str, int] = field(default_factory=dict)
    """The index of each origin in `origins`."""

    @property
    def messages(self) -> int:
        """How many messages the topic has."""
        return int(self.counters.size)

    def name(self, message: int) -> str:
        """Return `origin:counter` of a message."""
        return f"{self.origins[self.owner[message]]}:{self.counters[message]}"

    def count_per_origin(self, mask: Bools) -> Ints:
        """Return how many of each origin's messages are marked."""
        counts: Ints = np.diff(np.append(0, np.cumsum(mask))[self.starts])
        return counts

    def maximal(self, messages: Ints) -> Ints:
        """Return a subset of the sorted `messages` whose pasts contain all the others. It may not be minimal."""
        last = np.append(self.owner[messages][1:] != self.owner[messages][:-1], True)[: messages.size]
        messages = messages[last]
        if self.predecessors is None:
            found: Ints = messages
            return found
        chosen = np.zeros(self.messages, dtype=bool)
        chosen[messages] = True
        edges = self.predecessors
        chosen[edges.cause[chosen[edges.effect] & chosen[edges.cause]]] = False
        return np.flatnonzero(chosen)

    def first_absent(self, absent: Bools, rows: Ints) -> tuple[Ints, Ints]:
        """Of `rows`, return those with an absent message in their past, and for each the first such message."""
        cause = np.full(rows.size, -1, dtype=np.int64)
        gone = np.flatnonzero(absent)
        origins, at = np.unique(self.owner[gone], return_index=True)
        for a, first in zip(origins[::-1].tolist(), gone[at][::-1].tolist(), strict=True):
            cause[self.past[a][rows] > first - self.starts[a]] = first
        found = cause >= 0
        return rows[found], cause[found]

    def block(self, origin: int) -> slice:
        """Return the rows of one origin's messages."""
        return slice(int(self.starts[origin]), int(self.starts[origin + 1]))

    def locate(self, names: Sequence[str], origin: Ints, counter: Ints) -> Ints:
        """Return the row of each message, -1 where it is not in the universe; `origin` are indices of `names`."""
        code = self._codes(names, origin)
        rows = np.full(code.size, -1, dtype=np.int64)
        if not self.origins:
            return rows
        first = self.counters[self.starts[:-1]]
        size = np.diff(self.starts)
        last = self.counters[self.starts[1:] - 1]
        dense = last - first + 1 == size
        known = code >= 0
        easy = known & dense[code]
        inside = counter - first[code]
        easy &= (inside >= 0) & (inside < size[code])
        rows[easy] = (self.starts[code] + inside)[easy]
        for a in np.unique(code[known & ~dense[code]]).tolist():
            mine = np.flatnonzero(code == a)
            numbers = self.counters[self.block(a)]
            at = np.minimum(np.searchsorted(numbers, counter[mine]), numbers.size - 1)
            hit = numbers[at] == counter[mine]
            rows[mine[hit]] = self.starts[a] + at[hit]
        return rows

    def _codes(self, names: Sequence[str], origin: Ints) -> Ints:
        """Return the topic's index of each origin, -1 where it has none; only names that occur are looked up."""
        table = np.full(len(names) + 1, -1, dtype=np.int64)
        for code in np.flatnonzero(np.bincount(origin[origin >= 0], minlength=1)).tolist():
            table[code] = self.origin_index.get(names[code], -1)
        codes: Ints = table[origin]
        return codes

    def locate_last(self, names: Sequence[str], origin: Ints, first: Ints | None, last: Ints) -> Ints:
        """Return the row of the highest message in each range of numbers, -1 where none is in the universe."""
        rows = self.locate(names, origin, last)
        if first is None:
            return rows
        missed = np.flatnonzero((rows < 0) & (origin >= 0))
        for code in np.unique(origin[missed]).tolist():
            if names[code] not in self.origin_index:
                continue
            block = self.block(self.origin_index[names[code]])
            mine = missed[origin[missed] == code]
            at = np.searchsorted(self.counters[block], last[mine], side="right") - 1
            hit = (at >= 0) & (self.counters[block][at] >= first[mine])
            rows[mine[hit]] = block.start + at[hit]
        return rows
