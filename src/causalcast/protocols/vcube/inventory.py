"""Read-only queries about all topics of a VCube-PS process.

The host gets an `Inventory` from `VCubePS.inventory`, for its status and to decide whether it can close without a loss.
"""

from collections.abc import Iterable, Iterator, Mapping

from causalcast.model import ProcessId
from causalcast.protocols.vcube.messages import Publication
from causalcast.protocols.vcube.recovery.expiry import LeftTopic
from causalcast.protocols.vcube.topic import PubSubTopic
from causalcast.protocols.vcube.topology.membership import VCube
from causalcast.protocols.vcube.topology.waves import members_of


class Inventory:
    """A read-only view of a process's topics. Most queries cost O(topics)."""

    def __init__(self, topics: Mapping[str, PubSubTopic], left: Mapping[str, LeftTopic], membership: VCube) -> None:
        self._topics = topics
        self._left = left
        self._membership = membership

    def held_back(self) -> int:
        """Return how many publications are received and not delivered, including ones whose causes seem lost."""
        topics = self._topics.values()
        return sum(len(topic.waits) + len(topic.early) + sum(map(len, topic.aside.values())) for topic in topics)

    def repairing(self, among: Iterable[str] | None = None) -> list[str]:
        """Return the topics that are recovering lost publications. `among` limits the topics that are examined."""
        return [name for name, topic in self._items(among) if topic.repair.is_under_way(self._membership.correct)]

    def published(self, origin: ProcessId, among: Iterable[str] | None = None) -> dict[str, int]:
        """Return, by topic, the last known counter of `origin`. `among` limits the topics that are examined."""
        column = self._membership.columns[origin]
        return {name: topic.last[column] for name, topic in self._items(among) if topic.last[column]}

    def _items(self, names: Iterable[str] | None) -> Iterable[tuple[str, PubSubTopic]]:
        topics = self._topics
        return topics.items() if names is None else [(name, topics[name]) for name in names if name in topics]

    def publication_count(self, origin: ProcessId) -> int:
        """Return how many publications of `origin` are known, also in the topics that this process has left."""
        column = self._membership.columns[origin]
        in_left_topics = sum(dict(topic.last).get(column, 0) for topic in self._left.values())
        return sum(self.published(origin).values()) + in_left_topics

    def subscribers(self, name: str) -> list[ProcessId]:
        """Return the names of the known subscribers of a topic."""
        view = self._topics[name].view if name in self._topics else 0
        return [self._membership.roster.names[slot] for slot in members_of(view)]

    def behind(self, child: ProcessId, name: str) -> list[ProcessId]:
        """Return the trusted subscribers of a topic that get this process's publications through `child`."""
        membership = self._membership
        slot = membership.roster.slots[child]
        cluster = (slot ^ membership.slot).bit_length()
        others = members_of(self._topics[name].view & membership.correct & ~(1 << slot))
        return [membership.roster.names[each] for each in others if (each ^ membership.slot).bit_length() == cluster]

    def queued(self, name: str) -> range:
        """Return the counters of this process's publications to a topic that are queued and not yet sent."""
        queue = self._topics[name].queue if name in self._topics else ()
        first, last = (
            next((each.counter for each in order if isinstance(each, Publication)), 0)
            for order in (queue, reversed(queue))
        )
        return range(first, last + 1 if last else 0)

    def in_memory(self, *, with_retained: bool) -> Iterator[Publication]:
        """Yield the own publications that are not yet sent, and with `with_retained` all kept for retransmission."""
        for topic in self._topics.values():
            yield from (each for each in topic.queue if isinstance(each, Publication))
            if with_retained:
                yield from topic.retained
