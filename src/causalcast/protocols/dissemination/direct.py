"""Direct dissemination: the broadcaster sends to every member itself (Younes 2023, section 4.2.1).

It guarantees integrity (P1) and agreement (P2) among processes that do not crash, over links that lose nothing. One
message per member and broadcast, one hop.
"""

from typing import Any, override

from causalcast.model import ProcessId, ProtocolViolationError
from causalcast.protocols.layers import Dissemination, Membership
from causalcast.protocols.port import BroadcastMessage, Port


class Direct(Dissemination):
    """Sends each message to all neighbours, and takes messages from their origin only."""

    __slots__ = ("_membership", "_port")

    def __init__(self, port: Port, membership: Membership) -> None:
        self._port = port
        self._membership = membership

    @override
    def broadcast(self, message: BroadcastMessage) -> None:
        self._port.send(self._membership.neighbours, message)

    @override
    def receive(self, sender: ProcessId, message: Any) -> None:
        """Pass `message` to the ordering layer. Raises `ProtocolViolationError` if `sender` is not its origin."""
        if message.origin != sender:
            raise ProtocolViolationError(f"{sender!r} sent a message in the name of {message.origin!r}")
        self.upward(message)
