"""Publishing to a topic without a subscription, which the thesis refuses because the publisher knows no subscribers.

On sockets the publisher *borrows* the topic instead: it subscribes, but its application gets neither the topic's
publications nor its events. The subscription ends after `BORROWED_PERIODS` without an own publication, unless the
application has subscribed meanwhile.

`VCubePS` calls this part when the application publishes, subscribes or unsubscribes, and when a subscription begins or
ends. It delivers nothing of a topic that is in `Borrowing.topics`.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from causalcast.model import NotAMemberError, Subscribed, Unsubscribed
from causalcast.protocols.port import Port
from causalcast.protocols.vcube.messages import UNS
from causalcast.protocols.vcube.topic import PubSubTopic
from causalcast.protocols.vcube.topology.membership import VCube

if TYPE_CHECKING:
    from causalcast.protocols.vcube.vcube_ps import VCubePS

BORROWED_PERIODS: Final = 12
"""The idle periods after which a subscription that only serves to publish ends. On sockets they make a minute."""
CLAIMED: Final = -1
"""Marks a topic that was joined only to publish, from the application's request to subscribe until that completes."""


class Borrowing:
    """The topics to which a process subscribes only in order to publish."""

    __slots__ = ("_membership", "_port", "_pubsub", "topics")

    def __init__(self, pubsub: VCubePS, port: Port, membership: VCube) -> None:
        self._pubsub = pubsub
        self._port = port
        self._membership = membership
        self.topics: dict[str, int] = {}
        """For each topic joined only to publish, the period of this process's last publication, or `CLAIMED`."""

    def borrow(self, name: str) -> PubSubTopic:
        """Mark the topic as subscribed only for publishing, and end the application's own subscription if it has one.

        Raises `NotAMemberError` as the thesis does, unless the process runs as it does on sockets.
        """
        if not self._pubsub.repairer.is_on:
            raise self._refusal(name)
        was_subscribed = self._pubsub.has_subscription(name)
        topic = self._pubsub.table.get(name) or self._pubsub.table.new(name)
        self.topics[name] = self._pubsub.retention.period
        if was_subscribed:
            self._port.announce(Unsubscribed(name))
        return topic

    def end_of_loan(self, topic: PubSubTopic) -> int | None:
        """Return the period in which the publish-only subscription to `topic` expires if it stays idle, or `None`."""
        last_used = self.topics.get(topic.name, CLAIMED)
        return None if last_used == CLAIMED else last_used + BORROWED_PERIODS + 1

    def _refusal(self, name: str) -> NotAMemberError:
        return NotAMemberError(f"{self._membership.name!r} does not subscribe to {name!r}: subscribe to publish to it")

    def claim(self, topic: PubSubTopic) -> None:
        """Turn a publish-only subscription into a normal one, because the application has subscribed to `topic`."""
        self.topics[topic.name] = CLAIMED
        if topic.intended and not self._pubsub.is_subscribing(topic.name):
            del self.topics[topic.name]
            self._port.announce(Subscribed(topic.name))

    def subscribed(self, topic: PubSubTopic) -> None:
        """Handle the completion of a publish-only subscription: make it a normal one if the application has asked."""
        if self.topics[topic.name] == CLAIMED and UNS not in topic.queue:
            del self.topics[topic.name]

    def unsubscribed(self, topic: PubSubTopic) -> None:
        """Forget a topic that was joined only to publish and is now left, unless another subscription is queued."""
        if not topic.queue:
            del self.topics[topic.name]

    def clear(self) -> None:
        """Forget all publish-only subscriptions, because the table of topics is cleared."""
        self.topics.clear()
