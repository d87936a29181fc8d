"""Dissemination over one tree for all sources: the baseline.

Source: de Araujo 2019, sections 2.4.1 and 4.5.6. A source hands its message to the root, the first member, which sends
it down its VCube tree, to the source too, since that has children there. Keeps P1 and P2 while nobody crashes. Per
broadcast n messages (n-1 of the root's own); the root sends log2(n) of each, whoever the source is.
"""

from typing import Final, override

from causalcast.model import ProcessId, ProtocolViolationError
from causalcast.protocols.port import BroadcastMessage, WireMessage
from causalcast.protocols.vcube.broadcast.vcube_tree import VCubeTree

ROOT: Final = 0
"""The roster index of the tree's root (node 0 in section 4.5.6 of the thesis)."""


class SingleTree(VCubeTree):
    """Sends own messages to the root, and forwards the messages that come down the root's tree."""

    __slots__ = ()

    @override
    def broadcast(self, message: BroadcastMessage) -> None:
        membership = self._membership
        if membership.slot == ROOT:
            self._send(membership.dimension, message)
        else:
            self._port.send((membership.roster.names[ROOT],), message)

    @override
    def receive(self, sender: ProcessId, message: WireMessage) -> None:
        """Forward `message`, and pass it up unless it is this process's own. Raises `ProtocolViolationError`."""
        membership = self._membership
        below = membership.cluster(membership.slot_of(sender)) - 1
        if not isinstance(message, BroadcastMessage):
            raise ProtocolViolationError(f"{sender!r} sent {type(message).__name__}, which nobody broadcast")
        if membership.slot == ROOT:
            if message.origin != sender:
                raise ProtocolViolationError(f"{sender!r} sent a message of {message.origin!r} to the root")
            below = membership.dimension
        if message.origin != membership.name:
            self.upward(message)
        self._send(below, message)
