"""Total order by a fixed sequencer over FIFO links, and a property of one's own."""

from collections.abc import Iterator
from dataclasses import replace
from typing import override

import gossip

from causalcast.model import ProcessId
from causalcast.model.properties import History
from causalcast.protocols import BroadcastMessage, Dissemination, Port, WireMessage
from causalcast.protocols.membership import StaticMembership


class Submit(WireMessage, frozen=True, array_like=True, gc=False, tag=503):
    rumour: gossip.Rumour


class Sequencer(Dissemination):
    wire_types = (Submit,)

    def __init__(self, port: Port, membership: StaticMembership) -> None:
        self.port = port
        self.everybody = membership.roster.names

    @override
    def broadcast(self, message: BroadcastMessage) -> None:
        assert isinstance(message, gossip.Rumour)
        self.port.send(self.everybody[:1], Submit(message))

    @override
    def receive(self, sender: ProcessId, message: WireMessage) -> None:
        if isinstance(message, Submit):
            self.port.send(self.everybody, message.rumour)
        elif isinstance(message, gossip.Rumour):
            self.upward(message)


def same_last(history: History) -> Iterator[tuple[str, str]]:
    """All correct processes end with the same message, so a last-writer-wins register converges."""
    if history.finished:
        logs = {name: history.deliveries(name) for name in history.logs if name not in history.crashed}
        lasts = {name: log[-1].message for name, log in logs.items() if log}
        for name, last in lasts.items():
            if last != min(lasts.values()):
                yield name, f"ends with {last}, another with {min(lasts.values())}"


STACK = replace(
    gossip.STACK,
    name="sequencer",
    dissemination=Sequencer,
    wire_types=(gossip.Rumour, Submit),
    fifo_links=True,
    promises=frozenset({"P1", "P2", "P3", "total-order", "sequencer:same_last"}),
)
