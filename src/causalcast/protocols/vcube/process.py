"""The process of a stack whose dissemination layer handles topics and causal order itself: VCube-PS and SRPT.

Other stacks run one process for each topic. Here, `TopicProcess` and `TopicOrdering` only pass the host's calls on to
that one layer, and keep no state.
"""

from collections.abc import Callable, Sequence
from typing import ClassVar, Protocol, cast, override

from causalcast.model import Event, ProcessId, ProtocolViolationError, Roster, Tag
from causalcast.protocols.layers import Dissemination, Membership
from causalcast.protocols.ordering import Ordering
from causalcast.protocols.port import BroadcastMessage, Port, Timer, WireMessage
from causalcast.protocols.stacks import Stack, StackProcess
from causalcast.protocols.vcube.messages import Publication
from causalcast.protocols.vcube.topology.membership import VCube


class TopicLayer(Protocol):
    """The interface of a dissemination layer that handles topics itself. `Process` in `port` explains the methods."""

    def subscribe(self, name: str) -> None: ...

    def unsubscribe(self, name: str) -> None: ...

    def preset(self, name: str, subscribers: Sequence[ProcessId]) -> None: ...

    def publish(self, name: str, payload: bytes) -> Tag: ...

    def taken(self, event: Event) -> None: ...

    def pending(self, origin: ProcessId) -> int: ...

    def words(self) -> int: ...

    @property
    def operations(self) -> int: ...


class TopicOrdering:
    """The ordering layer above a dissemination that already delivers in causal order. It only delegates calls."""

    wire_types: ClassVar[tuple[type[BroadcastMessage], ...]] = ()

    __slots__ = ("topics",)

    def __init__(self, _: Port, __: VCube, topics: TopicLayer) -> None:
        self.topics = topics

    def start(self) -> None:
        """Do nothing, since no subscription begins until the application asks for it."""

    def timer(self, timer: Timer) -> None:
        """Do nothing, since this layer sets no timers."""

    def broadcast(self, payload: bytes) -> Tag:
        """Publish to the group."""
        return self.topics.publish("", payload)

    def receive(self, message: BroadcastMessage) -> None:
        """Raise `ProtocolViolationError`, since the layer below delivers directly and passes no message up."""
        raise ProtocolViolationError(f"{type(message).__name__} belongs to no topic")

    def take(self, event: Event) -> None:
        """Record that the application consumes `event`, so that its later publications depend on it."""
        self.topics.taken(event)

    def pending(self, origin: ProcessId) -> int:
        """Publications of `origin` received and not delivered."""
        return self.topics.pending(origin)

    @property
    def unstable(self) -> int:
        """Always 0, since this ordering does not track causal stability."""
        return 0

    def words(self) -> int:
        """The number of machine words of protocol metadata that this process holds in memory."""
        return self.topics.words()

    def entries(self, message: BroadcastMessage) -> int:
        """Entries of the causal barrier in a publication."""
        return len(message.past) // 2 if isinstance(message, Publication) else 0

    @property
    def operations(self) -> int:
        """The number of causal barrier entries that delivery checks have compared so far."""
        return self.topics.operations


class TopicProcess(StackProcess):
    """One process of a protocol whose dissemination layer handles topics and causal order itself."""

    __slots__ = ("_publish", "_taken")

    def __init__(self, membership: Membership, dissemination: Dissemination, ordering: Ordering) -> None:
        super().__init__(membership, dissemination, ordering)
        self._taken = self._layer.taken
        self._publish = self._layer.publish

    @property
    def _layer(self) -> TopicLayer:
        return cast("TopicOrdering", self.ordering).topics

    @override
    def broadcast(self, payload: bytes, topic: str = "") -> Tag:
        return self._publish(topic, payload)

    @property
    @override
    def receiver(self) -> Callable[[ProcessId, WireMessage], None]:
        alone = self._topics is None and set(self._receivers.values()) == {self.dissemination.receive}
        return self.dissemination.receive if alone else self.receive

    @override
    def take(self, event: Event) -> None:
        self._taken(event)

    @override
    def subscribe(self, topic: str) -> None:
        self._layer.subscribe(topic)

    @override
    def unsubscribe(self, topic: str) -> None:
        self._layer.unsubscribe(topic)

    @override
    def preset(self, topic: str, subscribers: Sequence[ProcessId]) -> None:
        self._layer.preset(topic, subscribers)


class TopicStack(Stack):
    """The registry entry of a protocol whose dissemination layer handles topics and causal order itself."""

    @override
    def of_topic(self, port: Port, roster: Roster) -> StackProcess:
        membership = self.membership(port, roster)
        dissemination = self.dissemination(port, membership)
        return TopicProcess(membership, dissemination, self.ordering(port, membership, dissemination))
