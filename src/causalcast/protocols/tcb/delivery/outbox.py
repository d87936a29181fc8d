"""The queue of events from a process to its application.

The ordering, the membership and the multicast layer emit all events through one `EventOutbox`. It defers a joiner's
events until the join is complete. Invariant: the host gets the events in the order in which they were emitted.
"""

from collections.abc import Callable, Iterable
from itertools import repeat
from typing import Protocol, TypeAlias

from causalcast.model import Delivered, Dropped, Held, MembershipChanged, Message, Stable, Tag
from causalcast.protocols.tcb.state.graph import DotGraph
from causalcast.protocols.tcb.state.membership_snapshot import (
    KeptEvent,
    KeptEvents,
    KeptHolding,
    KeptMembership,
    KeptMessage,
)
from causalcast.protocols.tcb.wire.messages import DottedMessage

AnyEvent: TypeAlias = Delivered | Stable | MembershipChanged | Held | Dropped


class Sink(Protocol):
    """The methods of `Port` through which a protocol emits events to its host."""

    def deliver(self, message: Message) -> None: ...

    def stable(self, tag: Tag, topic: str = "") -> None: ...

    def announce(self, event: AnyEvent) -> None: ...


class EventOutbox:
    """Forwards events to the host, or buffers them for later, and preserves their order in both cases.

    `deliver` and `stable` are attributes that name the host's own methods while nothing is buffered, which saves a call
    for each message.
    """

    __slots__ = ("_is_diverted", "_kept", "_port", "deliver", "enqueue", "stable")

    def __init__(self, port: Sink) -> None:
        self._port = port
        self._kept: list[AnyEvent] | None = None
        """The application events that are being held back; `None` while events go to the host at once."""
        self.enqueue: Callable[[Iterable[AnyEvent]], None] | None = None
        """An optional callback of the host that accepts many `Delivered` or `Stable` events in one call."""
        self._is_diverted = False
        self._pass_on()

    def deliver_span(self, messages: Iterable[Message]) -> None:
        """Emit a `Delivered` event for each of `messages`, in one call to the host if possible."""
        if self.enqueue is None or self._kept is not None or self._is_diverted:
            for message in messages:
                self.deliver(message)
        else:
            self.enqueue(map(Delivered, messages))

    def stable_span(self, tags: Iterable[Tag], topic: str) -> None:
        """Emit a `Stable` event for each of `tags`, in one call to the host if possible."""
        if self.enqueue is None or self._kept is not None or self._is_diverted:
            for tag in tags:
                self.stable(tag, topic)
        else:
            self.enqueue(map(Stable, tags, repeat(topic)))

    def _pass_on(self) -> None:
        self._kept = None
        self.deliver: Callable[[Message], None] = self._port.deliver
        """The callback that delivers another member's message to the application."""
        self.stable: Callable[[Tag, str], None] = self._port.stable
        """The callback that reports a message as causally stable, given its tag and topic."""

    def _keep(self, kept: list[AnyEvent]) -> None:
        self._kept = kept
        self.deliver = self._keep_message
        self.stable = self._keep_stable

    def _keep_message(self, message: Message) -> None:
        assert self._kept is not None
        self._kept.append(Delivered(message))

    def _keep_stable(self, tag: Tag, topic: str) -> None:
        assert self._kept is not None
        self._kept.append(Stable(tag, topic))

    def divert(self, sink: Sink) -> None:
        """Send application events to `sink` instead of the host's port from now on."""
        self._port = sink
        self._is_diverted = True
        if self._kept is None:
            self._pass_on()

    def defer(self) -> None:
        """Buffer all further events until `release` or `drop` is called."""
        self._keep([])

    def release(self) -> None:
        """Forward the deferred events to the host, and stop deferring."""
        kept = self._kept
        self._pass_on()
        for event in kept or ():
            match event:
                case Delivered(message):
                    self._port.deliver(message)
                case Stable(tag, topic):
                    self._port.stable(tag, topic)
                case _:
                    self._port.announce(event)

    def drop(self) -> None:
        """Discard the deferred events, and forward later events to the host immediately."""
        self._pass_on()

    def announce(self, event: MembershipChanged) -> None:
        """Tell the application which members have joined, left or been evicted."""
        if self._kept is None:
            self._port.announce(event)
        else:
            self._kept.append(event)

    def snapshot(self) -> KeptEvents | None:
        """Return the deferred events for a snapshot, or `None` if events are not being deferred."""
        return None if self._kept is None else tuple(map(kept_of, self._kept))

    def restore(self, state: KeptEvents | None, graph: DotGraph) -> None:
        """Restore the deferred events from a snapshot, looking up their messages in `graph`."""
        if state is not None:
            self._keep([event_of(kept, graph) for kept in state])


def kept_of(event: AnyEvent) -> KeptEvent:
    """The form in which a snapshot stores `event`."""
    match event:
        case Delivered(message):
            return KeptMessage((message.tag.origin, message.tag.counter), stable=False)
        case Stable(tag):
            return KeptMessage((tag.origin, tag.counter), stable=True)
        case MembershipChanged(joined, left, evicted):
            return KeptMembership(joined, left, evicted)
        case Held(topic) | Dropped(topic):
            return KeptHolding(topic, begins=type(event) is Held)


def event_of(kept: KeptEvent, graph: DotGraph) -> AnyEvent:
    """Rebuild an event from its stored form `kept`, looking up its message in `graph`."""
    if isinstance(kept, KeptHolding):
        return Held(kept.topic) if kept.begins else Dropped(kept.topic)
    if isinstance(kept, KeptMembership):
        return MembershipChanged(kept.joined, kept.left, kept.evicted)
    node = graph.nodes[kept.dot]
    assert node.tag is not None
    assert isinstance(node.message, DottedMessage)
    return (
        Stable(node.tag, node.topic) if kept.stable else Delivered(Message(node.message.payload, node.tag, node.topic))
    )
