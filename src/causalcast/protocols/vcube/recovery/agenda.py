"""An `Agenda` lists the topics that the end of a period may change, so that a process need not scan all topics.

For example, a topic gets a publication in period 7. The end of that period records its age, and finds that nothing is
to be done until it expires. So the topic is next checked in period 67, unless another input concerns it before.
"""

from collections.abc import Collection, Iterable
from typing import override

from causalcast.protocols.vcube.topic import PubSubTopic


class _Entry:
    """A topic's sort key, next due period and retained bytes, as recorded at its last periodic expiry check."""

    __slots__ = ("due", "rank", "retained_bytes")

    def __init__(self, rank: int) -> None:
        self.rank = rank
        """A sort key that orders topics as the process's table of topics does."""
        self.due: int | None = None
        self.retained_bytes = 0


class Agenda:
    """The schedule of each topic's next periodic check. Each operation costs O(1) for each topic that it names.

    Invariant: a topic that is not among the `changed` is as it was at its last `plan`. The agenda follows from the rest
    of the state, so it is not stored, and pickles as empty. An empty one notes nothing until `begin`.
    """

    __slots__ = ("_by_period", "_changed", "_entries", "_ranks", "has_begun", "retained_bytes")

    def __init__(self) -> None:
        self.has_begun = False
        self.retained_bytes = 0
        """The total bytes of publications that all topics retain, each topic measured at its last periodic check."""
        self._entries: dict[PubSubTopic, _Entry] = {}
        self._changed: set[PubSubTopic] = set()
        self._by_period: dict[int, set[PubSubTopic]] = {}
        self._ranks = 0

    @override
    def __reduce__(self) -> tuple[type[Agenda], tuple[()]]:
        return Agenda, ()

    def begin(self, topics: Iterable[PubSubTopic]) -> None:
        """Start tracking changes, and mark all of the process's `topics` as changed."""
        self.has_begun = True
        for topic in topics:
            self.touch(topic)

    def touch(self, topic: PubSubTopic) -> None:
        """Mark `topic` as possibly changed and due for a check. A new topic must be marked as it enters the table."""
        if self.has_begun and topic not in self._changed:
            self._changed.add(topic)
            if topic not in self._entries:
                self._ranks += 1
                self._entries[topic] = _Entry(self._ranks)

    def touch_shrunk(self) -> None:
        """Mark the topics that have dropped retained publications to fit the memory budget. This costs O(topics)."""
        self._changed.update(
            [topic for topic, entry in self._entries.items() if entry.retained_bytes != topic.retained_bytes]
        )

    @property
    def changed(self) -> Collection[PubSubTopic]:
        """The topics that may have changed since their next check was last scheduled."""
        return self._changed

    @property
    def is_empty(self) -> bool:
        """Whether no topic has changed since its last periodic check, and no check is scheduled."""
        return not (self._changed or self._by_period)

    def due(self, period: int) -> list[PubSubTopic]:
        """Return the topics that have changed or need a check in `period`, in the order of the process's topics."""
        topics = self._changed.union(self._by_period.get(period, ()))
        return sorted(topics, key=lambda topic: self._entries[topic].rank)

    def plan(self, topic: PubSubTopic, period: int | None) -> None:
        """Schedule the next check of `topic` for `period`, or for never with `None`, unless the topic changes first."""
        entry = self._entries[topic]
        self._changed.discard(topic)
        self.retained_bytes += topic.retained_bytes - entry.retained_bytes
        entry.retained_bytes = topic.retained_bytes
        if entry.due is not None:
            self._by_period[entry.due].remove(topic)
            if not self._by_period[entry.due]:
                del self._by_period[entry.due]
        entry.due = period
        if period is not None:
            self._by_period.setdefault(period, set()).add(topic)

    def remove(self, topic: PubSubTopic) -> None:
        """Forget a topic that has left the table."""
        self.plan(topic, None)
        self.retained_bytes -= self._entries.pop(topic).retained_bytes
