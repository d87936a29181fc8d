"""Infect-and-die gossip: a process passes each new message to `fanout` others, chosen at random, once."""

from typing import override

from causalcast.model import Event, Message, ProcessId, Roster, Tag
from causalcast.protocols import BroadcastMessage, CarriedMessage, Dissemination, Port, Stack, Timer, WireMessage
from causalcast.protocols.membership import StaticMembership
from causalcast.protocols.ordering import Ordering

NOBODY = Roster(())


class Rumour(BroadcastMessage, frozen=True, array_like=True, gc=False, tag=500):
    counter: int
    payload: bytes

    @override
    def carries(self, roster: Roster) -> list[CarriedMessage]:
        return [CarriedMessage(self.origin, self.counter, len(self.payload))]


class Gossip(Dissemination):
    def __init__(self, port: Port, membership: StaticMembership, *, fanout: int = 3) -> None:
        self.port = port
        self.others = membership.neighbours
        self.fanout = min(fanout, len(self.others))
        self.seen: set[WireMessage] = set()

    @override
    def broadcast(self, message: BroadcastMessage) -> None:
        self.seen.add(message)
        self.port.send(self.port.random.sample(self.others, self.fanout), message)

    @override
    def receive(self, sender: ProcessId, message: WireMessage) -> None:
        if isinstance(message, Rumour) and message not in self.seen:
            self.broadcast(message)
            self.upward(message)


class OnArrival(Ordering):
    wire_types = (Rumour,)
    unstable = 0

    def __init__(self, port: Port, membership: StaticMembership, dissemination: Dissemination) -> None:
        self.port = port
        self.dissemination = dissemination
        self.sent = 0

    @override
    def broadcast(self, payload: bytes) -> Tag:
        self.sent += 1
        self.dissemination.broadcast(Rumour(self.port.name, self.sent, payload))
        return Tag(self.port.name, self.sent, (), (), NOBODY)

    @override
    def receive(self, message: BroadcastMessage) -> None:
        if isinstance(message, Rumour):
            self.port.deliver(Message(message.payload, Tag(message.origin, message.counter, (), (), NOBODY)))

    @override
    def pending(self, origin: ProcessId) -> int:
        return 0

    @override
    def start(self) -> None: ...

    @override
    def take(self, event: Event) -> None: ...

    @override
    def timer(self, timer: Timer) -> None: ...


STACK = Stack(
    name="gossip",
    summary="infect and die",
    membership=StaticMembership,
    dissemination=Gossip,
    ordering=OnArrival,
    wire_types=(Rumour,),
    promises=frozenset({"P1"}),
    dynamic=False,
    fifo_links=False,
    message_cost="1 dot; fanout sends by each process",
    process_cost="all messages",
    source="-",
)
