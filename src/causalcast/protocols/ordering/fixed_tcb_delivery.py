"""TCB without stability: tagged causal delivery over the graph of dots, for comparison.

Source: Younes 2023, algorithms 4 (client) and 5 (middleware). It guarantees P1 to P4. Per message on the wire: one dot
and the dots of its immediate predecessors. Per process: a node per message that waits or is awaited.

| Printed | Here |
|---|---|
| algorithm 4, tcbcast; algorithm 5, dequeue of msg | `TCB.broadcast` |
| algorithm 4, dequeue of dlv | `TCB.take` |
| algorithm 5, receive | `TCB.receive` |
| algorithm 5, deliver | `TCB._deliver` |

This stack departs from the thesis as `tcb` does. In addition, tags compare exactly, which the thesis cannot do once a
dot has left its graph. To make such tags, the vector of a delivered message is kept until all members have acknowledged
it. Nobody sends phantoms here, so a member that never broadcasts keeps these vectors from being dropped.
"""

from typing import ClassVar, override

from causalcast.model import UnsupportedByStackError
from causalcast.protocols.ordering.fixed_tcb import TCB
from causalcast.protocols.ordering.fixed_tcb_graph import DELIVERED, GraphNode, TaggedMessage
from causalcast.protocols.port import BroadcastMessage


class TCBDelivery(TCB):
    """Tagged causal delivery for one process."""

    wire_types: ClassVar[tuple[type[BroadcastMessage], ...]] = (TaggedMessage,)
    sends_phantoms: ClassVar[bool] = False

    @override
    def _report(self, nodes: list[GraphNode]) -> None:
        """Drop `nodes`, which all members have acknowledged: no later message names them or needs their vectors."""
        for node in nodes:
            del self._graph[self._roster.names[node.slot], node.counter]

    @override
    def tables(self) -> dict[str, int]:
        """Return the sizes of the tables that must be empty in an idle group. Vectors kept for tags are exempt."""
        return {"waiting": sum(node.stage < DELIVERED for node in self._graph.values())}

    @property
    @override
    def unstable(self) -> int:
        """Always 0, since this ordering layer does not report causal stability."""
        return 0

    @override
    def printed_words(self) -> int:
        """Return the words that algorithm 5 of Younes 2023 would need: 4 per undelivered node, and 4 per edge."""
        here = {dot: node for dot, node in self._graph.items() if node.stage < DELIVERED}
        contexts = [node.message.context for node in here.values() if node.message is not None]
        return 4 * len(here) + 4 * sum(dot in here for context in contexts for dot in context)

    @override
    def snapshot(self) -> bytes:
        """Raise `UnsupportedByStackError`, since this ordering layer does not support crash recovery."""
        raise UnsupportedByStackError(f"{type(self).__name__} writes nothing down: it cannot recover")
