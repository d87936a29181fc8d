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
from causalcast.protocols.vcube.messages import UNS

if TYPE_CHECKING:
    from causalcast.protocols.port import Port
    from causalcast.protocols.vcube.topic import PubSubTopic
    from causalcast.protocols.vcube.topology.membership import VCube
    from causalcast.protocols.vcube.vcube_ps import VCubePS

BORROWED_PERIODS: Final = 12
"""A borrowed topic is left after so many periods without an own publication. On sockets that is a minute."""
CLAIMED: Final = -1
"""In `Borrowing.topics`: the application has subscribed, and the topic is its own once that is complete."""


class Borrowing:
    """The topics to which a process subscribes only in order to publish."""

    __slots__ = ("_membership", "_port", "_pubsub", "topics")

    def __init__(self, pubsub: VCubePS, port: Port, membership: VCube) -> None:
        self._pubsub = pubsub
        self._port = port
        self._membership = membership
        self.topics: dict[str, int] = {}
        """For each borrowed topic, the period of the last own publication, or `CLAIMED`."""

    def borrow(self, name: str) -> PubSubTopic:
        """Hide the topic from the application, whose own subscription ends now if it has not yet.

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
        """Return the period in which `topic` is left, if it is borrowed and nothing more is published to it."""
        last_used = self.topics.get(topic.name, CLAIMED)
        return None if last_used == CLAIMED else last_used + BORROWED_PERIODS + 1

    def _refusal(self, name: str) -> NotAMemberError:
        return NotAMemberError(f"{self._membership.name!r} does not subscribe to {name!r}: subscribe to publish to it")

    def claim(self, topic: PubSubTopic) -> None:
        """Give a borrowed topic to the application, which has subscribed to it."""
        self.topics[topic.name] = CLAIMED
        if topic.intended and not self._pubsub.is_subscribing(topic.name):
            del self.topics[topic.name]
            self._port.announce(Subscribed(topic.name))

    def subscribed(self, topic: PubSubTopic) -> None:
        """The subscription to a borrowed topic is complete. If the application has claimed it, the loan ends."""
        if self.topics[topic.name] == CLAIMED and UNS not in topic.queue:
            del self.topics[topic.name]

    def unsubscribed(self, topic: PubSubTopic) -> None:
        """The subscription to a borrowed topic has ended. So does the loan, unless another subscription is queued."""
        if not topic.queue:
            del self.topics[topic.name]

    def clear(self) -> None:
        """End all loans, because the table of topics is cleared."""
        self.topics.clear()
