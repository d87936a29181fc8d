"""Detects that a publisher reuses publication numbers, because it runs on an old copy of its journal.

The subscribers would drop these publications as duplicates. A link shows such a loss of state only to the members that
got the publications directly, and they may be gone. So a subscriber that is ahead of a wave says so in its
acknowledgement, as
every member does in its answer to an ASK. The publisher compares that with the last number that it has made known.

A wave that is not behind the subscriber may still begin with a used number. So the subscriber compares the last
publication that it has received with the wave's publication of that number. After it has dropped that publication, it
compares the fingerprint. A subscriber that has only learnt the number, when it subscribed, has nothing to compare.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from causalcast.protocols.vcube.messages import ASK, PUB, Ack, Publication
from causalcast.protocols.vcube.topic import PubSubTopic

if TYPE_CHECKING:
    from causalcast.protocols.vcube.vcube_ps import VCubePS


class ReuseWatch:
    """Detects reused publication numbers, both as a subscriber and as the publisher.

    It acts only on sockets. It needs no snapshot, since it merely detects fewer cases without its table.
    """

    __slots__ = ("_made_known", "_pubsub", "reused_topic")

    def __init__(self, pubsub: VCubePS) -> None:
        self._pubsub = pubsub
        self._made_known: dict[str, int] = {}
        """For each topic with unsent publications, the highest own sequence number that another member may know of."""
        self.reused_topic: str | None = None
        """A topic in which this process has reused sequence numbers, as another member has shown. The host polls it."""

    def queues(self, topic: PubSubTopic, counter: int) -> None:
        """Record that the own publication `counter` is queued, so that no other member can know its number yet."""
        if self._pubsub.repairer.is_on and not any(isinstance(each, Publication) for each in reversed(topic.queue)):
            self._made_known[topic.name] = counter - 1

    def makes_known(self, topic: PubSubTopic, counter: int) -> None:
        """Note that other members learn of the own publications up to `counter`."""
        if self._made_known.pop(topic.name, None) is not None and counter < topic.last[self._pubsub.column]:
            self._made_known[topic.name] = counter

    def objection(
        self, topic: PubSubTopic, wave: Publication, column: int
    ) -> dict[tuple[int, int], Publication] | None:
        """Return evidence for the publisher that the batch `wave` reuses numbers; `None` for a plain duplicate."""
        # This process's own batch can come back to it, and proves no reuse of sequence numbers, since the local counter
        # also includes the queued publications.
        if column == self._pubsub.column:
            return None
        last = max(topic.last[column], wave.counter)
        if self._pubsub.repairer.is_on and (last > wave.counter or self._differs(topic, wave, column)):
            return {(column, last): Publication(wave.origin, wave.topic, last, (), b"")}
        return None

    def _differs(self, topic: PubSubTopic, wave: Publication, column: int) -> bool:
        """Return whether the batch `wave` reuses the last received publication's sequence number for other content."""
        kept = topic.kept.get(column)
        fingerprint = topic.fingerprints.get(column)
        return any(
            (kept and kept.counter == each.counter and (kept.payload, kept.past) != (each.payload, each.past))
            or (fingerprint and fingerprint[0] == each.counter and fingerprint != each.fingerprint)
            for each in (*wave.earlier, wave)
        )

    def check(self, topic: PubSubTopic, ack: Ack) -> None:
        """Check whether the acknowledgement of an own broadcast shows that this process has reused a number."""
        column = self._pubsub.column
        known = self._made_known.get(topic.name, topic.last[column])
        if ack.kind == PUB:
            is_reused = any(each.counter > known or each.counter == ack.number for each in ack.waiting)
        else:
            is_reused = (
                ack.kind == ASK and dict(zip(ack.found[::2], ack.found[1::2], strict=True)).get(column, 0) > known
            )
        if is_reused:
            self.note(topic)

    def note(self, topic: PubSubTopic) -> None:
        """Note that another member has a publication of this process to `topic` that this process does not know."""
        if self._pubsub.repairer.is_on:
            self.reused_topic = topic.name
