"""A broker that orders everything: the baseline that most deployments have.

The first member is the broker. Every other member sends it each message, and the broker passes all messages on in the
order in which it got them. Links are FIFO, so a cause is ahead of its effect on the way to every member, and a message
needs no metadata but its dot. The broker sends n - 2 copies of another member's message, and keeps none.

Nothing replaces a broker that has crashed, and the members are fixed.
"""

from typing import Any, Final, override

from causalcast.model import ProcessId
from causalcast.protocols import BroadcastMessage, Dissemination, Port, Stack
from causalcast.protocols.membership import StaticMembership
from causalcast.protocols.ordering import Unordered


class ThroughBroker(Dissemination):
    """Sends each message through the first member of the roster."""

    def __init__(self, port: Port, membership: StaticMembership) -> None:
        self._port = port
        self._others = membership.neighbours
        self._broker = membership.roster.names[0]

    @override
    def broadcast(self, message: BroadcastMessage) -> None:
        self._port.send(self._others if self._port.name == self._broker else (self._broker,), message)

    @override
    def receive(self, sender: ProcessId, message: Any) -> None:
        if self._port.name == self._broker:
            self._port.send([name for name in self._others if name != sender], message)
        self.upward(message)


BROKER: Final = Stack(
    name="broker",
    summary="one member orders all messages, and passes them on",
    membership=StaticMembership,
    dissemination=ThroughBroker,
    ordering=Unordered,
    wire_types=Unordered.wire_types,
    promises=frozenset({"P1", "P2", "P3"}),
    dynamic=False,
    fifo_links=True,
    survives_crashes=False,
    message_cost="1 dot; n-1 sends, nearly all by the broker",
    process_cost="O(n) counts",
    source="-",
)
