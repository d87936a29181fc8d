"""The ordering layer of the overlays, which delivers at once because its dissemination already keeps causal order.

Source: Nédelec 2018, section 3.2 (Definition 6 and Lemma 4): where every message takes only safe links, the order of
first arrival is causal. The print has no handler for this layer, which only numbers messages and passes them on; `pc`
maps the handlers. Keeps what the dissemination keeps. Per message on the wire: one dot. Per process: one counter.

A tag has only the origin and the number. It cannot be compared, since no metadata travels that would tell earlier from
concurrent (Nédelec 2018, section 5). A broadcast follows every message that this process has queued for its
application, consumed or not. So more than the application has seen may count as its cause, which no receiver can tell
from the right order.
"""

from collections.abc import Mapping
from itertools import count, repeat
from typing import ClassVar, override

from causalcast.model import (
    Delivered,
    Event,
    Message,
    ProcessId,
    ProtocolViolationError,
    Roster,
    Subscribed,
    Tag,
    Unsubscribed,
)
from causalcast.protocols.layers import Dissemination
from causalcast.protocols.ordering import Ordering
from causalcast.protocols.overlay.membership.partial_view import Overlay
from causalcast.protocols.port import BroadcastMessage, CarriedMessage, Port, Timer
from causalcast.protocols.topics import check_topic


class PathMessage(BroadcastMessage, frozen=True, array_like=True, gc=False, tag=110):
    """An application message whose only metadata is its dot: its origin and its sequence number."""

    counter: int
    payload: bytes

    @override
    def carries(self, roster: Roster) -> list[CarriedMessage]:
        return [CarriedMessage(self.origin, self.counter, len(self.payload))]


class LabelledMessage(PathMessage, frozen=True, array_like=True, gc=False, tag=217):
    """A message with a topic, which changes neither its route nor its order."""

    topic: str


class Path(Ordering):
    """An ordering layer that numbers each broadcast, and delivers each message as soon as it arrives."""

    __slots__ = ("_dissemination", "_membership", "_port", "_roster", "_sent", "rosters")

    wire_types: ClassVar[tuple[type[BroadcastMessage], ...]] = (PathMessage, LabelledMessage)

    def __init__(self, port: Port, membership: Overlay, dissemination: Dissemination) -> None:
        self._port = port
        self._membership = membership
        self._dissemination = dissemination
        self._sent = 0
        self._roster = Roster((), group=membership.group)
        self.rosters: Mapping[ProcessId, Roster] = {}
        """By origin, the `RunRoster` for its messages' tags. A host sets this if two processes can share a name."""

    @override
    def start(self) -> None:
        """Do nothing, since this layer needs no start-up."""

    def subscribe(self, topic: str) -> None:
        """Complete the subscription at once, since every member gets every topic. Raises `TopicError`."""
        check_topic(topic)
        self._port.announce(Subscribed(topic))

    def unsubscribe(self, topic: str) -> None:
        """Announce the unsubscription, after which the host skips the topic's messages. Raises `TopicError`."""
        check_topic(topic)
        self._port.announce(Unsubscribed(topic))

    @override
    def broadcast(self, payload: bytes, topic: str = "") -> Tag:
        """Send `payload`; raises `TopicError`, and `NotAMemberError` before the join is complete."""
        self._membership.check_member()
        if topic:
            check_topic(topic)
        self._sent += 1
        name = self._port.name
        message = LabelledMessage(name, self._sent, payload, topic) if topic else PathMessage(name, self._sent, payload)
        self._dissemination.broadcast(message)
        return Tag(message.origin, message.counter, (), (), self.rosters.get(message.origin, self._roster))

    def next_tags(self, most: int) -> list[Tag]:
        """Return the tags of the next `most` own messages."""
        name = self._port.name
        counters = range(self._sent + 1, self._sent + 1 + most)
        return [*map(Tag, repeat(name), counters, repeat(()), repeat(()), repeat(self.rosters.get(name, self._roster)))]

    def next_run(self, payloads: list[bytes], topic: str) -> list[PathMessage]:
        """Return `payloads` as the next numbered messages to the already checked `topic`. The caller must send them."""
        fields = (repeat(self._port.name), count(self._sent + 1), payloads)
        self._sent += len(payloads)
        return [*map(LabelledMessage, *fields, repeat(topic))] if topic else [*map(PathMessage, *fields)]

    def deliveries(self, run: list[PathMessage]) -> list[Delivered]:
        """Return the delivery event for each message of the batch `run`."""
        rosters = self.rosters
        plain = self._roster
        return [
            Delivered(
                Message(
                    each.payload,
                    Tag(each.origin, each.counter, (), (), rosters.get(each.origin, plain)),
                    each.topic if type(each) is LabelledMessage else "",
                )
            )
            for each in run
        ]

    @override
    def receive(self, message: BroadcastMessage) -> None:
        """Deliver `message` at once, since the dissemination layer has already ordered it and removed duplicates."""
        if not isinstance(message, PathMessage) or message.counter < 1:
            raise ProtocolViolationError(f"{message} is no message of this ordering")
        roster = self.rosters.get(message.origin, self._roster)
        tag = Tag(message.origin, message.counter, (), (), roster)
        self._port.deliver(Message(message.payload, tag, message.topic if type(message) is LabelledMessage else ""))

    @override
    def take(self, event: Event) -> None:
        """Do nothing, since the order does not depend on which events the application has consumed."""

    @override
    def timer(self, timer: Timer) -> None:
        """Do nothing, since this layer sets no timers."""

    @override
    def pending(self, origin: ProcessId) -> int:
        """Return 0, since this layer holds back no message."""
        return 0

    @override
    def entries(self, message: BroadcastMessage) -> int:
        """Return 0, since a message carries no metadata about other messages."""
        return 0

    @property
    @override
    def unstable(self) -> int:
        """Always 0, since this ordering does not track causal stability."""
        return 0
