"""`History` tells a bus, after an eviction, in which topics its group may lack messages.

An evicted member may have messages that the group never got: its own, and those of the side with which it was cut off.
The readers of the group must get a gap for them before its next message, and only for them. So the bus remembers
the number of each origin's last message in each topic, and compares that with the group once it has joined again.

For example, a dashboard has got messages 1 to 50 of a server, and is then cut off and evicted. The group has those 50,
so its return gives nobody a gap. Had it published to `totals` meanwhile, the readers of that topic would get one.
"""

from __future__ import annotations

from itertools import islice
from typing import TYPE_CHECKING, Final

from causalcast.model import Delivered, MembershipChanged

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from causalcast.model import Event, ProcessId

ENTRIES: Final = 4096
"""So many pairs of origin and topic are remembered, and so many origins of the pairs that had to be dropped."""

ALL_TOPICS: Final = ""
"""Stands for the topics that are not remembered. A notice with this key gives all readers a gap."""


class History:
    """The messages that one member has sent or got. Each costs O(1)."""

    def __init__(self) -> None:
        self.last: dict[tuple[ProcessId, str], int] = {}
        """By origin and key of topic, the number of the last message. Call `trim` after adding to it."""
        self._dropped: dict[ProcessId, int] = {}
        """By origin, the highest number among the entries that have left `last`."""

    def add(self, events: Iterable[Event]) -> list[MembershipChanged]:
        """Note the messages among `events`, and return the changes of members among them."""
        last = self.last
        changes = []
        for event in events:
            if type(event) is Delivered:
                message = event.message
                tag = message.tag
                last[tag.origin, message.topic] = tag.counter
            elif type(event) is MembershipChanged:
                changes.append(event)
        self.trim()
        return changes

    def trim(self) -> None:
        """Drop the older half of `last` if it has more than `ENTRIES`."""
        if len(self.last) <= ENTRIES:
            return
        dropped = self._dropped
        for origin, key in [*islice(self.last, len(self.last) // 2)]:
            dropped[origin] = max(self.last.pop((origin, key)), dropped.pop(origin, 0))
        for origin in [*islice(dropped, max(len(dropped) - ENTRIES, 0))]:
            del dropped[origin]

    def lost_topics(self, may_be_lost: Callable[[ProcessId, str, int], bool]) -> set[str]:
        """Return the keys of the topics that have a message which `may_be_lost`, given origin, key and number."""
        if any(may_be_lost(origin, ALL_TOPICS, counter) for origin, counter in self._dropped.items()):
            return {ALL_TOPICS}
        return {key for (origin, key), counter in self.last.items() if may_be_lost(origin, key, counter)}
