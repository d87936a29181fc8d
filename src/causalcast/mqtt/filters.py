"""Topic filters: which are valid, and which match a topic (MQTT 5, section 4.7)."""

from __future__ import annotations

from typing import Generic, TypeVar

from causalcast.mqtt.limits import FILTER_LEVELS, TOPIC_BYTES

K = TypeVar("K")


def is_filter(pattern: bytes) -> bool:
    """Return whether `pattern` is a filter within the limits: a wildcard is a whole level, and `#` is the last."""
    levels = pattern.split(b"/")
    return (
        0 < len(pattern) <= TOPIC_BYTES
        and len(levels) <= FILTER_LEVELS
        and b"#" not in levels[:-1]
        and all(len(level) == 1 or not (b"+" in level or b"#" in level) for level in levels)
    )


class FilterTree(Generic[K]):
    """A trie of filters, with a node for each level. A filter has subscribers, each with the byte of its options."""

    __slots__ = ("_below", "_subscribers")

    def __init__(self) -> None:
        self._below: dict[bytes, FilterTree[K]] = {}
        self._subscribers: dict[K, int] = {}

    def add(self, pattern: bytes, subscriber: K, options: int) -> None:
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

    def matches(self, topic: bytes) -> list[dict[K, int]]:
        """Return the subscribers of each filter that matches `topic`. The cost is that of the nodes that match."""
        found = []
        nodes = [self]
        takes_wildcards = not topic.startswith(b"$")  # only the first level is concerned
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
