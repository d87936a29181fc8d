"""Dissemination over VCube's trees, one per source.

Source: de Araujo 2019, section 2.4.1. The source sends to the first member of each of its clusters. A member that
receives the message from a parent forwards it to the first member of each of its own clusters that lie within the
parent's cluster. Keeps P1 and P2 while nobody crashes; `repaired_tree` tolerates crashes. A broadcast takes n-1
messages, at most log2(n) of them by one process, and at most log2(n) hops. The layer has no state.

Section 2.4.1 has no listing of the broadcast. This is that of algorithm 2, without its aggregation:

| Printed | Here |
|---|---|
| algorithm 2, lines 12 and 13: the source sends to CHILDREN(i, log2 N) | `broadcast` |
| algorithm 2, line 19: a receiver sends to CHILDREN(i, CLUSTER(j, i) - 1) | `receive` |
"""

from typing import override

from causalcast.model import ProcessId, ProtocolViolationError
from causalcast.protocols.layers import Dissemination
from causalcast.protocols.port import BroadcastMessage, Port, WireMessage
from causalcast.protocols.vcube.topology.membership import VCube


class VCubeTree(Dissemination):
    """Sends own messages to all clusters, and forwards received ones to the clusters smaller than the sender's."""

    __slots__ = ("_membership", "_port")

    def __init__(self, port: Port, membership: VCube) -> None:
        self._port = port
        self._membership = membership

    @override
    def broadcast(self, message: BroadcastMessage) -> None:
        self._send(self._membership.dimension, message)

    @override
    def receive(self, sender: ProcessId, message: WireMessage) -> None:
        """Pass `message` up and forward it. Raises `ProtocolViolationError` if it has returned to its source."""
        membership = self._membership
        below = membership.cluster(membership.slot_of(sender)) - 1
        if not isinstance(message, BroadcastMessage) or message.origin == membership.name:
            raise ProtocolViolationError(f"{sender!r} sent a message back to its source: {message}")
        # Pass the message up first, so that the ordering layer can reject an invalid one before it is forwarded.
        self.upward(message)
        self._send(below, message)

    def _send(self, span: int, message: BroadcastMessage) -> None:
        destinations = self._membership.destinations(span)
        if destinations:
            self._port.send(destinations, message)
