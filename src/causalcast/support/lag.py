"""The lag of a peer behind this member, in writes and in seconds.

A group's host and the store's replication each keep a `Lag` of what they have sent, and ask it about each peer's
acknowledged position. Its memory is bounded by `MAX_ENTRIES`. The module does no I/O.
"""

from bisect import bisect_right
from collections import deque
from itertools import groupby
from operator import itemgetter
from typing import Final

MAX_ENTRIES: Final = 8192
"""At this number all but the newest quarter are merged into as many spans of equal time."""


class Lag:
    """A ledger of this process's numbered batches with writes that some peer lacks.

    It is exact until some peer lacks `MAX_ENTRIES` of them. Then it may overstate a lag by one span. Of a batch that an
    earlier process sent, it knows nothing, and takes it for one write made at the start of this one.
    """

    def __init__(self, now_ms: int) -> None:
        self._began = now_ms
        self._entries: deque[tuple[int, int, int]] = deque()
        """For each batch, or span of merged batches: its last counter, its first time, and the writes before it."""
        self._writes = 0
        self.last = 0
        """The counter of this process's last batch."""
        self._first = 0
        """The counter of this process's first batch; 0 before it has sent one."""

    def sent(self, counter: int, writes: int, now_ms: int) -> None:
        """Record a batch with so many writes. Amortised O(1)."""
        self.last = counter
        self._first = self._first or counter
        if writes:
            self._entries.append((counter, now_ms, self._writes))
            self._writes += writes
            if len(self._entries) >= MAX_ENTRIES:
                self._merge()

    def stable(self, counter: int) -> None:
        """Forget the batches up to this one, which all peers have."""
        while self._entries and self._entries[0][0] <= counter:
            self._entries.popleft()

    def of(self, batches: int, now_ms: int) -> tuple[int, float]:
        """Return the writes in the last so many batches, and the age of the oldest in seconds."""
        has = self.last - batches
        earlier = max(self._first - 1 - has, 0) if self._first else batches
        index = bisect_right(self._entries, has, key=itemgetter(0))
        _, since, before = self._entries[index] if index < len(self._entries) else (0, now_ms, self._writes)
        return earlier + self._writes - before, max(now_ms - (self._began if earlier else since), 0) / 1000

    def _merge(self) -> None:
        entries = list(self._entries)
        kept = MAX_ENTRIES // 4
        old = entries[:-kept]
        times = [ms for _, ms, _ in entries]
        span = (max(times) - min(times)) // kept + 1
        groups = (list(group) for _, group in groupby(old, key=lambda entry: entry[1] // span))
        self._entries = deque([*((group[-1][0], *group[0][1:]) for group in groups), *entries[-kept:]])
