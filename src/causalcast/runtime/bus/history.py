"""`History` tells a bus, after an eviction, in which topics its group may lack messages.

An evicted member may have messages that the group never got: its own, and messages from its partition. The group's
subscribers must get a gap for these messages before the member's next message, and for no others. So the bus remembers
the number of each origin's last message in each topic, and compares it with the group after rejoining.

For example, a dashboard has received messages 1 to 50 of a server, and is then partitioned and evicted. The group has
all 50, so the dashboard's return causes no gap. Had it published to `totals` meanwhile, the subscribers of that topic
would get a gap.
"""

from collections.abc import Callable, Iterable
from itertools import islice
from typing import Final

from causalcast.model import ProcessId, Tag

ENTRIES: Final = 4096
"""The most (sender, topic) pairs whose last message number is remembered.

It also limits the senders for which the highest number among their forgotten pairs is kept.
"""

ALL_TOPICS: Final = ""
"""The topic key that stands for all topics, used for a sender whose per-topic history was dropped.

A loss notice for this key reports a gap to all subscribers.
"""


class History:
    """Records the last message that a member has sent or received for each origin and topic, in O(1) per message."""

    def __init__(self) -> None:
        self.last: dict[tuple[ProcessId, str, str], int] = {}
        """The last message's number, keyed by its sender, the topic to which it was sent, and a topic that it contains.

        The two topics of a key differ only for a batch that mixes topics. Call `trim` after adding entries.
        """
        self._dropped: dict[ProcessId, int] = {}
        """For each sender, the highest message number that `trim` has dropped from the per-topic history."""

    def add_mixed(self, tag: Tag, keys: Iterable[str]) -> None:
        """Record a batch that has messages of the several topics `keys`."""
        self.last |= dict.fromkeys([(tag.origin, "", key) for key in set(keys)], tag.counter)
        self.trim()

    def trim(self) -> None:
        """Drop the older half of the recorded message numbers if there are more than `ENTRIES`."""
        if len(self.last) <= ENTRIES:
            return
        dropped = self._dropped
        for entry in [*islice(self.last, len(self.last) // 2)]:
            dropped[entry[0]] = max(self.last.pop(entry), dropped.pop(entry[0], 0))
        for origin in [*islice(dropped, max(len(dropped) - ENTRIES, 0))]:
            del dropped[origin]

    def has_lost(self, origin: ProcessId, may_be_lost: Callable[[ProcessId, str, int], bool]) -> bool:
        """Return whether the predicate `may_be_lost` holds for any recorded message of `origin`."""
        if origin in self._dropped and may_be_lost(origin, ALL_TOPICS, self._dropped[origin]):
            return True
        return any(each == origin and may_be_lost(each, topic, last) for (each, topic, _), last in self.last.items())

    def lost_topics(self, may_be_lost: Callable[[ProcessId, str, int], bool]) -> set[str]:
        """Return the topics with a recorded message for which `may_be_lost(origin, topic, number)` holds."""
        if any(may_be_lost(origin, ALL_TOPICS, counter) for origin, counter in self._dropped.items()):
            return {ALL_TOPICS}
        return {key for (origin, topic, key), counter in self.last.items() if may_be_lost(origin, topic, counter)}
