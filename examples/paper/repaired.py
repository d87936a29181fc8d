"""Gossip with a second phase: after a while the origin offers its message to all, and sends it to those who ask."""

from dataclasses import replace
from typing import override

import gossip

from causalcast.model import ProcessId
from causalcast.protocols import BroadcastMessage, Port, Timer, WireMessage
from causalcast.protocols.membership import StaticMembership


class Offer(WireMessage, frozen=True, array_like=True, gc=False, tag=501):
    counter: int


class Ask(WireMessage, frozen=True, array_like=True, gc=False, tag=502):
    counter: int


class Repaired(gossip.Gossip):
    wire_types = (Offer, Ask)
    timers = ("offer",)

    def __init__(self, port: Port, membership: StaticMembership, *, fanout: int = 3, wait_ms: int = 200) -> None:
        super().__init__(port, membership, fanout=fanout)
        self.wait_ns = wait_ms * 1_000_000
        self.kept: dict[tuple[ProcessId, int], gossip.Rumour] = {}

    @override
    def broadcast(self, message: BroadcastMessage) -> None:
        assert isinstance(message, gossip.Rumour)
        super().broadcast(message)
        self.kept[message.origin, message.counter] = message
        if message.origin == self.port.name:
            self.port.set_timer(self.wait_ns, ("offer", message.counter))

    @override
    def timer(self, timer: Timer) -> None:
        assert isinstance(timer, tuple)
        self.port.send(self.others, Offer(timer[1]))

    @override
    def receive(self, sender: ProcessId, message: WireMessage) -> None:
        match message:
            case Offer(counter) if (sender, counter) not in self.kept:
                self.port.send([sender], Ask(counter))
            case Ask(counter) if (self.port.name, counter) in self.kept:
                self.port.send([sender], self.kept[self.port.name, counter])
            case _:
                super().receive(sender, message)


STACK = replace(
    gossip.STACK,
    name="repaired",
    dissemination=Repaired,
    wire_types=(gossip.Rumour, Offer, Ask),
    promises=frozenset({"P1", "P2"}),
)
