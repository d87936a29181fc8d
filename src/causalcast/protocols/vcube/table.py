"""The table of a VCube-PS process's topics. `VCubePS` and its recovery parts look topics up here.

The table owns which topics exist, and the `Agenda` of those that expiry must visit. A topic's contents belong to the
code that looks it up.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import TYPE_CHECKING

from causalcast.model import TopicError
from causalcast.protocols.topics import MAX_TOPIC_BYTES, TOPICS
from causalcast.protocols.vcube.messages import Publication
from causalcast.protocols.vcube.recovery.agenda import Agenda
from causalcast.protocols.vcube.recovery.expiry import LeftTopic
from causalcast.protocols.vcube.topic import PubSubTopic
from causalcast.protocols.vcube.topology.hypercube import everyone
from causalcast.protocols.vcube.topology.membership import VCube

if TYPE_CHECKING:
    from causalcast.protocols.vcube.vcube_ps import VCubePS


class TopicTable:
    """The topics of one process, by name.

    Invariant: before a topic may change, it is marked as changed in the `agenda`, as `get`, `new` and `all` do.
    """

    __slots__ = ("_membership", "_pubsub", "agenda", "left", "topics")

    def __init__(self, pubsub: VCubePS, membership: VCube) -> None:
        self._pubsub = pubsub
        self._membership = membership
        self.topics: dict[str, PubSubTopic] = {}
        self.left: dict[str, LeftTopic] = {}
        """The saved counters of the unsubscribed topics whose other state was freed. `get` restores such a topic."""
        self.agenda = Agenda()

    @property
    def is_blank(self) -> bool:
        """Whether this process has no state for any topic, current or former."""
        return not (self.topics or self.left)

    def get(self, name: str) -> PubSubTopic | None:
        """Return the topic `name` in order to change it, or `None` if this process has never used it."""
        topic = self.topics.get(name)
        if topic is None and name in self.left:
            topic = self.left.pop(name).revived(name)
            self.topics[name] = topic
        elif topic is None and not name:
            # The topic with the empty name is the whole group, to which every initial member subscribes from the start.
            members = len(self._membership.roster)
            topic = PubSubTopic(name, None if self._pubsub.epoch else everyone(members))
            self.topics[name] = topic
        if topic is not None:
            self.agenda.touch(topic)
        return topic

    def new(self, name: str, view: int | None = None) -> PubSubTopic:
        """Add a topic, whose subscribers are the set `view` if they are known. Raises `TopicError`."""
        if len(name.encode(errors="surrogatepass")) > MAX_TOPIC_BYTES:
            raise TopicError(f"{name[:50]!r}... cannot name a topic: use at most {MAX_TOPIC_BYTES} bytes of UTF-8")
        if len(self.topics) >= TOPICS:
            raise TopicError(f"{name!r} would be topic number {TOPICS + 1:,}: a process has at most {TOPICS:,}")
        topic = PubSubTopic(name, view)
        self.topics[name] = topic
        self.agenda.touch(topic)
        return topic

    def all(self) -> Collection[PubSubTopic]:
        """Return all topics in use, in order to change them."""
        for topic in self.topics.values():
            self.agenda.touch(topic)
        return self.topics.values()

    def has_short_queue(self, name: str, size: int) -> bool:
        """Whether this process's queued, unsent publications to the topic `name` take less than `size` bytes."""
        topic = self.topics.get(name)
        for operation in () if topic is None else topic.queue:
            size -= operation.memory if isinstance(operation, Publication) else 0
            if size <= 0:
                return False
        return True

    def begun_agenda(self) -> Agenda:
        """Return the schedule of periodic topic checks, which starts to track changes at the first call."""
        if not self.agenda.has_begun:
            self.agenda.begin(self.topics.values())
        return self.agenda

    def free(self, topic: PubSubTopic) -> None:
        """Keep only the counters of a topic that this process has left."""
        self.left[topic.name] = LeftTopic.of(self.topics.pop(topic.name))
        self.agenda.remove(topic)

    def clear(self) -> None:
        """Drop the state of all topics that are in use, and their schedule of periodic checks."""
        self.topics.clear()
        self.agenda = Agenda()
