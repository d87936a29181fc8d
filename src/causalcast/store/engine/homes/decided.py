"""This module tells the group which messages carry writes that a quorum has acknowledged.

Such a message is not stable while any site is away. A site that learns of its eviction discards its unstable messages,
so one site that evicts the others by force could undo what they have decided as a quorum. With the row of this module,
the two sides report a conflict instead, and an operator chooses.

By causal order, the last decided message of each author stands for all earlier ones.
"""

from functools import partial
from typing import Final

import msgspec

from causalcast.store.data.operations import HomeEntry, Position
from causalcast.store.engine.core import SiteCore

DECIDED_ROW: Final = "!decided"
"""See `StoreOptions.decided_row`."""


class DecidedEntries:
    """The last message of each site whose entry a home with several sites has decided."""

    def __init__(self, core: SiteCore) -> None:
        self._replica = core.replica
        self._sites = core.sites
        row = core.replica.own_rows.get(DECIDED_ROW)
        self._counters = msgspec.msgpack.decode(row, type=dict[str, int]) if row else {}
        self._dump = partial(msgspec.msgpack.encode, self._counters)
        self._dots: dict[str, dict[Position, tuple[str, int]]] = {}
        """By home, the messages of its undecided entries. After a restart, the next decided entry covers these."""

    def note_entry(self, entry: HomeEntry, origin: str, counter: int) -> None:
        """Note the message in which an entry travels."""
        if "," in entry.log.home:
            self._dots.setdefault(entry.log.home, {})[entry.position] = origin, counter

    def note_decision(self, entry: HomeEntry) -> None:
        """Note that an entry is decided. The row is written with the open batch."""
        dots = self._dots.pop(entry.log.home, {})
        if later := {position: dot for position, dot in dots.items() if position > entry.position}:
            self._dots[entry.log.home] = later
        if entry.position not in dots:
            return
        origin, counter = dots[entry.position]
        if origin not in self._counters:
            for former in self._counters.keys() - {self._replica.identity, *self._sites.others()}:
                del self._counters[former]
        self._counters[origin] = max(counter, self._counters.get(origin, 0))
        self._replica.store_later(DECIDED_ROW, self._dump)
