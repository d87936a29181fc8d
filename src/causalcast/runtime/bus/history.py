"""`History` tells a bus, after an eviction, in which topics its group may lack messages.

An evicted member may have messages that the group never got: its own, and those of its partition.
The readers of the group must get a gap for them before its next message, and only for them. So the bus remembers
the number of each origin's last message in each topic, and compares that with the group once it has joined again.

For example, a dashboard has got messages 1 to 50 of a server, and is then partitioned and evicted. The group has those
50, so its return gives nobody a gap. Had it published to `totals` meanwhile, the readers of that topic would get one.
"""

from __future__ import annotations

from itertools import islice
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from causalcast.model import ProcessId, Tag

ENTRIES: Final = 4096
"""So many entries are remembered, and so many origins of the entries that had to be dropped."""

ALL_TOPICS: Final = ""
"""Stands for the topics that are not remembered. A notice with this key gives all readers a gap."""


class History:
    """The messages that one member has sent or got. Each costs O(1)."""

    def __init__(self) -> None:
        self.last: dict[tuple[ProcessId, str, str], int] = {}
        """The number of the last message, by origin, the topic to which it was sent, and a topic that it contains.

        The two topics differ in a mixed batch. Call `trim` after adding to this.
        """
        self._dropped: dict[ProcessId, int] = {}
        """By origin, the highest number among the entries that have left `last`."""

    def add_mixed(self, tag: Tag, keys: Iterable[str]) -> None:
        """Note a mixed batch that has publications of the topics `keys`."""
        self.last |= dict.fromkeys([(tag.origin, "", key) for key in set(keys)], tag.counter)
        self.trim()

    def trim(self) -> None:
        """Drop the older half of `last` if it has more than `ENTRIES`."""
        if len(self.last) <= ENTRIES:
            return
        dropped = self._dropped
        for entry in [*islice(self.last, len(self.last) // 2)]:
            dropped[entry[0]] = max(self.last.pop(entry), dropped.pop(entry[0], 0))
        for origin in [*islice(dropped, max(len(dropped) - ENTRIES, 0))]:
            del dropped[origin]

    def has_lost(self, origin: ProcessId, may_be_lost: Callable[[ProcessId, str, int], bool]) -> bool:
        """Return whether a message of `origin` `may_be_lost`."""
        if origin in self._dropped and may_be_lost(origin, ALL_TOPICS, self._dropped[origin]):
            return True
        return any(each == origin and may_be_lost(each, topic, last) for (each, topic, _), last in self.last.items())

    def lost_topics(self, may_be_lost: Callable[[ProcessId, str, int], bool]) -> set[str]:
        """Return the keys of the topics that have a message which `may_be_lost`, given origin, topic and number."""
        if any(may_be_lost(origin, ALL_TOPICS, counter) for origin, counter in self._dropped.items()):
            return {ALL_TOPICS}
        return {key for (origin, topic, key), counter in self.last.items() if may_be_lost(origin, topic, counter)}
