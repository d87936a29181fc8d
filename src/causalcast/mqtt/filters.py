"""Topic filters: which are valid, and which match a topic (MQTT 5, section 4.7)."""

from itertools import filterfalse
from typing import Final

from causalcast.mqtt.limits import FILTER_LEVELS, TOPIC_BYTES

FILTER_RULE: Final = f"a filter has at most {FILTER_LEVELS} levels and {TOPIC_BYTES:,} bytes; + is a level, # the last"
INDEXED_LEVELS: Final = 8
"""Only so many levels of a topic are indexed, which bounds the memory of a topic with hundreds."""
INDEX_BUCKETS: Final = 2**13
"""The index has at most so many lists of topics, however many different levels there are."""


def is_filter(pattern: bytes) -> bool:
    """Return whether `pattern` is a filter within the limits: a wildcard is a whole level, and `#` is the last."""
    levels = pattern.split(b"/")
    return (
        0 < len(pattern) <= TOPIC_BYTES  # [4.7.3-1]
        and len(levels) <= FILTER_LEVELS
        and b"#" not in levels[:-1]  # [4.7.1-1]
        and all(len(level) == 1 or not (b"+" in level or b"#" in level) for level in levels)  # [4.7.1-2]
    )


class FilterTree[K, V]:
    """A trie of filters, with a node for each level. A filter has subscribers, each with its options."""

    __slots__ = ("_below", "_subscribers")

    def __init__(self) -> None:
        self._below: dict[bytes, FilterTree[K, V]] = {}
        self._subscribers: dict[K, V] = {}

    def add(self, pattern: bytes, subscriber: K, options: V) -> None:
        """Add a subscription, or replace its options."""
        node = self
        for level in pattern.split(b"/"):
            if level not in node._below:
                node._below[level] = FilterTree()
            node = node._below[level]
        node._subscribers[subscriber] = options

    def remove(self, pattern: bytes, subscriber: K) -> None:
        """Remove a subscription that exists, and the nodes that only it has needed."""
        way = []
        node = self
        for level in pattern.split(b"/"):
            way.append((node, level))
            node = node._below[level]
        del node._subscribers[subscriber]
        for above, level in reversed(way):
            node = above._below[level]
            if not (node._below or node._subscribers):
                del above._below[level]

    def matches(self, topic: bytes) -> list[dict[K, V]]:
        """Return the subscribers of each filter that matches `topic`. The cost is that of the nodes that match."""
        found = []
        nodes = [self]
        takes_wildcards = not topic.startswith(b"$")  # only the first level is concerned [4.7.2-1]
        for level in topic.split(b"/"):
            following = []
            for node in nodes:
                below = node._below
                if level in below:
                    following.append(below[level])
                if takes_wildcards and b"+" in below:
                    following.append(below[b"+"])
                if takes_wildcards and b"#" in below:
                    found.append(below[b"#"]._subscribers)
            if not following:
                return found
            nodes = following
            takes_wildcards = True
        for node in nodes:
            if node._subscribers:
                found.append(node._subscribers)
            if b"#" in node._below:  # `a/#` matches `a` too
                found.append(node._below[b"#"]._subscribers)
        return found


class TopicIndex:
    """An inverted index of topics: by each level with its position, and by the number of levels.

    A filter costs as much as there are topics with its rarest level. A trie would visit every device for `+/command`.

    Keys are hashed into a fixed number of lists, so a topic costs 8 bytes for each level. A set for each key would take
    more memory than the messages, since many levels name a device and occur only once.
    """

    def __init__(self) -> None:
        self._buckets: dict[int, list[bytes]] = {}
        self._listed = 0
        """How many topics the lists have, the removed ones included."""
        self._removed: set[bytes] = set()
        """Topics that are still listed. They are purged together, so a removal takes amortized constant time."""

    def add(self, topic: bytes) -> None:
        """Add a topic that is not there."""
        if topic in self._removed:
            self._removed.remove(topic)
            return
        self._listed += 1
        for bucket in _buckets_of(topic.split(b"/")):
            self._buckets.setdefault(bucket, []).append(topic)

    def remove(self, topic: bytes) -> None:
        """Remove a topic that was added."""
        self._removed.add(topic)
        if 4 * len(self._removed) < self._listed:
            return
        for topics in self._buckets.values():
            topics[:] = filterfalse(self._removed.__contains__, topics)
        self._buckets = {bucket: topics for bucket, topics in self._buckets.items() if topics}
        self._listed -= len(self._removed)
        self._removed.clear()

    def candidates(self, pattern: bytes) -> set[bytes]:
        """Return the topics that `pattern` matches, and perhaps more: those with `$`, or with too few levels."""
        levels = pattern.split(b"/")
        lists = [self._buckets.get(bucket, []) for bucket in _buckets_of(levels)]
        if not lists:
            return set().union(*self._buckets.values()) - self._removed
        topics = min(lists, key=len)
        for at, level in enumerate(levels):
            if level not in (b"+", b"#"):
                topics = [each for each in topics if each.split(b"/", at + 1)[at : at + 1] == [level]]
        if levels[-1] != b"#":
            topics = [each for each in topics if each.count(b"/") == len(levels) - 1]
        return set(topics) - self._removed


def _buckets_of(levels: list[bytes]) -> set[int]:
    """Return the buckets of a topic, or those that all topics of a filter are in."""
    keys: list[object] = [(at, level) for at, level in enumerate(levels[:INDEXED_LEVELS]) if level not in (b"+", b"#")]
    if levels[-1] != b"#":
        keys.append(len(levels))
    return {hash(key) % INDEX_BUCKETS for key in keys}
