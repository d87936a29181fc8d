"""The registry's entry for `tcb-dynamic`: TCB with members that join and leave (Younes 2023, chapter 6).

It states the stack's layers, wire messages, guarantees and costs.
"""

from typing import Final

from causalcast.protocols.dissemination import Direct
from causalcast.protocols.stacks import Stack
from causalcast.protocols.tcb.membership import DotMembership
from causalcast.protocols.tcb.ordering import TCBOrdering

TCB_STACKS: Final = (
    Stack(
        name="tcb-dynamic",
        sockets="service",
        summary="tcb whose members join, leave and are evicted while it runs",
        membership=DotMembership,
        dissemination=Direct,
        ordering=TCBOrdering,
        wire_types=(*TCBOrdering.wire_types, *DotMembership.wire_types),
        promises=frozenset({"P1", "P2", "P3", "P4", "P5", "P6", "P7", "P8"}),
        dynamic=True,
        offers=frozenset({"evict", "auto-evict", "state", "merge", "replicated", "calls", "multicast"}),
        evicts=True,
        fifo_links=False,
        message_cost="1 dot + 1 per immediate predecessor; n-1 sends",
        process_cost="1 node with its payload per unstable message, O(n) vector",
        recovers=True,
        topics=True,
        one_order=True,
        source="Younes 2023, algorithms 12 and 13; evictions are ours",
    ),
)
