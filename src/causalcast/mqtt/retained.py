"""Retained messages: the last value of each topic, the same at all nodes, and how a node gets those that it lacks.

A publication's version is its node's time of day, but above the version that it replaces. So a wrong clock can decide
between concurrent values, and never against causality.
"""

from __future__ import annotations

import time
from collections import deque
from typing import TYPE_CHECKING, Final

from msgspec.structs import replace

from causalcast.mqtt.filters import FilterTree
from causalcast.mqtt.limits import DELETIONS, RETAINED_BYTES
from causalcast.mqtt.messages import (
    MqttPublication,
    RetainedCopied,
    RetainedOffered,
    RetainedOrdered,
    RetainedWanted,
)
from causalcast.mqtt.packets import QOS_BITS

if TYPE_CHECKING:
    from collections.abc import Iterator

    from causalcast.mqtt.messages import CopyMessage, TreeAccess

ASK_ALL_S: Final = 5
"""If no near node has offered retained messages after so long, all nodes are asked."""
STALLED_COPY_S: Final = 60
"""A copy of which nothing has come for so long is begun anew."""
COPY_BYTES: Final = 256 * 1024
"""About the size of one broadcast of a copy."""


def _rank(publication: MqttPublication) -> tuple[int, bytes, int, bytes]:
    """Return what decides between two values of a topic. The content breaks a tie, in the same way at every node."""
    return publication.version, publication.payload, publication.qos, publication.properties


class RetainedMessages:
    """The retained messages of one node. A deletion is a publication without a payload."""

    def __init__(self) -> None:
        self.by_topic: dict[bytes, MqttPublication] = {}
        """Values and deletions in the order of their arrival, which is a causal order."""
        self.size = 0
        """The memory of the values."""
        self.changed: dict[bytes, None] = {}
        """The topics that have changed since the last save, in the order of their last change."""
        self._deleted: dict[bytes, None] = {}

    def next_version(self, topic: bytes) -> int:
        """Return the version for a publication that is made now."""
        known = self.by_topic.get(topic)
        return max(time.time_ns(), 1 if known is None else known.version + 1)

    def _growth(self, publication: MqttPublication) -> int:
        known = self.by_topic.get(publication.topic)
        return (publication.memory if publication.payload else 0) - (known.memory if known and known.payload else 0)

    def has_room_for(self, publication: MqttPublication, times: int = 1) -> bool:
        """Return whether `publication` takes no further memory, or keeps all within so many `times` the limit."""
        growth = self._growth(publication)
        return growth <= 0 or self.size + growth <= times * RETAINED_BYTES

    def is_news(self, publication: MqttPublication) -> bool:
        """Return whether `publication` wins against what its topic has."""
        known = self.by_topic.get(publication.topic)
        return known is None or _rank(known) < _rank(publication)

    def put(self, publication: MqttPublication) -> None:
        """Make `publication` the value of its topic."""
        topic = publication.topic
        self.size += self._growth(publication)
        for table in (self.by_topic, self.changed, self._deleted):
            table.pop(topic, None)
        self.by_topic[topic] = replace(publication, client="", packet_id=0)
        self.changed[topic] = None
        if not publication.payload:
            self._deleted[topic] = None
        if len(self._deleted) > DELETIONS:
            oldest = next(iter(self._deleted))
            del self._deleted[oldest], self.by_topic[oldest]
            self.changed[oldest] = None

    def delete(self, publication: MqttPublication) -> None:
        """Give the topic of `publication` no value, as of that version."""
        self.put(MqttPublication(publication.topic, b"", version=publication.version))

    def expire(self, now: float) -> None:
        """Delete the values whose time is up, in O(topics)."""
        for each in [each for each in self.by_topic.values() if each.expires_at is not None and each.expires_at < now]:
            self.delete(each)

    def matching(self, filters: dict[bytes, int]) -> Iterator[tuple[MqttPublication, int]]:
        """Yield the values that `filters` match, in causal order, each with the highest QoS of these filters."""
        tree = FilterTree[None]()
        for pattern, options in filters.items():
            tree.add(pattern, None, options & QOS_BITS)
        # Most topics are ruled out by their beginning, which is much cheaper than a match.
        beginnings = tuple({pattern.partition(b"+")[0].partition(b"#")[0].removesuffix(b"/") for pattern in filters})
        for topic, publication in self.by_topic.items() if filters else ():
            if topic.startswith(beginnings) and publication.payload and (found := tree.matches(topic)):
                yield publication, max(each[None] for each in found)


class RetainedCopier:
    """Gets the retained messages for a node that is new or has had a gap, and sends them to such nodes.

    The node asks, takes the first offer, and gets a copy from that node alone. The tree keeps broadcasts through
    outages, so only a copy whose source stops needs another attempt. Every node merges every copy that passes, so it
    does no harm if the source is itself still waiting for one.
    """

    def __init__(self, retained: RetainedMessages, tree: TreeAccess) -> None:
        self.lacks = True
        """Whether this node has had no complete copy since it was new or had a gap."""
        self._retained = retained
        self._tree = tree
        self._source = ""
        self._waited_s = 0
        self._unsent: dict[str, deque[bytes]] = {}
        """By asker, the topics that are left of its copy."""

    def begin(self) -> None:
        """Ask for a copy, from the next `tick` on."""
        self.lacks = True
        self._source = ""
        self._waited_s = 0

    def tick(self) -> None:
        """Go on with asking and sending. Call this once a second."""
        self._send_copies()
        if not self.lacks:
            return
        is_due = not self._source and self._waited_s in (0, ASK_ALL_S)
        if not is_due or self._tree.send(RetainedWanted(of_all=self._waited_s > 0)):
            self._waited_s += 1
        if self._source and self._waited_s > STALLED_COPY_S:
            self.begin()

    def receive(self, origin: str, message: CopyMessage) -> None:
        """Act on a message of another node. The caller merges the publications of a copy."""
        tree = self._tree
        match message:
            case RetainedWanted(of_all) if self._retained.by_topic and (of_all or tree.is_near(origin)):
                tree.send(RetainedOffered(origin))
            case RetainedOffered(tree.identity) if self.lacks and not self._source:
                tree.send(RetainedOrdered(origin))
                self._source = origin
                self._waited_s = 0
            case RetainedOrdered(tree.identity):
                self._unsent[origin] = deque(self._retained.by_topic)
                self._send_copies()
            case RetainedCopied(tree.identity, _, is_last) if origin == self._source:
                self._waited_s = 0
                self.lacks = self.lacks and not is_last

    def _send_copies(self) -> None:
        while self._unsent and self._tree.has_room:
            asker, topics = next(iter(self._unsent.items()))
            batch = []
            size = 0
            while topics and size < COPY_BYTES:
                if (publication := self._retained.by_topic.get(topics.popleft())) is not None:
                    batch.append(publication)
                    size += publication.memory
            # After a failure the asker begins anew, since it gets no last part.
            if not self._tree.send(RetainedCopied(asker, batch, is_last=not topics)) or not topics:
                del self._unsent[asker]
