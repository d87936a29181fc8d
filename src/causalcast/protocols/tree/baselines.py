"""The protocols that Santos 2019 (section IV.A) compares LoCaMu with, as stacks for the laboratory.

All send along the edges of a fixed tree, as in the paper's experiments, which have no faults. They keep their order
also over links that reorder. None recovers the messages of a node that crashes. Santos 2019 prints no handlers for
them.

To simulate a baseline, name it as `causalcast.protocols.tree.baselines:GROUP_VECTORS`, `:CAUSAL_BARRIERS` or
`:DELTA_NEIGHBOURHOOD`. Simulated processes fill the tree level by level, and
`locamu(children=3)` changes its fan-out.
"""

from abc import abstractmethod
from collections import deque
from functools import partial
from typing import ClassVar, Final, override

from causalcast.model import ProcessId, Roster
from causalcast.protocols.layers import Dissemination
from causalcast.protocols.locamu.messages import Copy, Row
from causalcast.protocols.locamu.neighbourhood import FixedTree
from causalcast.protocols.locamu.process import TreeOrdering, TreeStack
from causalcast.protocols.locamu.shape import distance, hops_to_scope, layout
from causalcast.protocols.port import BroadcastMessage, Port, WireMessage


class WholeTree(FixedTree):
    """A node's position in a fixed tree, together with the layout of the whole tree."""

    def __init__(self, port: Port, roster: Roster, *, f: int = 1, children: int = 2) -> None:
        super().__init__(port, roster, f=f, children=children)
        self.layout = layout(roster.names, children)
        self.slots = roster.slots


class AlongEdges(Dissemination):
    """A dissemination layer that floods a message along the tree's edges, within the subtree that its topic covers."""

    def __init__(self, port: Port, tree: WholeTree) -> None:
        self._port = port
        self._tree = tree
        self._edges = {name: at.path for name, at in tree.view.near.items() if distance(tree.view.path, at.path) == 1}

    def _forward(self, sender: ProcessId, copy: Copy) -> int:
        onwards = [name for name, path in self._edges.items() if name != sender and not hops_to_scope(path, copy.topic)]
        if onwards:
            self._port.send(onwards, copy)
        return len(onwards)


class Confirmed(WireMessage, frozen=True, array_like=True, gc=False, tag=96):
    """An acknowledgement that all nodes beyond the sender have received the in-flight message of `origin`."""

    origin: str


class DeltaNeighbourhood(AlongEdges):
    """FIFO delivery by allowing each publisher one message in flight. Acknowledgements flow back along the tree.

    Source: Kazemzadeh and Jacobsen 2011, as Santos 2019 describes it. Cost: a round trip of the tree for each message.
    """

    wire_types: ClassVar[tuple[type[WireMessage], ...]] = (Copy, Confirmed)

    def __init__(self, port: Port, tree: WholeTree) -> None:
        super().__init__(port, tree)
        self._outbox: deque[Copy] = deque()
        self._open: dict[ProcessId, tuple[ProcessId, int]] = {}
        """For each origin's in-flight message: the upstream neighbour, and the number of missing acknowledgements."""

    @override
    def broadcast(self, message: BroadcastMessage) -> None:
        assert isinstance(message, Copy)
        self._outbox.append(message)
        self._publish()

    @override
    def receive(self, sender: ProcessId, message: WireMessage) -> None:
        if isinstance(message, Copy):
            self.upward(message)
            self._expect(message.origin, sender, self._forward(sender, message))
        elif isinstance(message, Confirmed):
            upstream, missing = self._open.pop(message.origin)
            self._expect(message.origin, upstream, missing - 1)
            self._publish()

    def _expect(self, origin: ProcessId, upstream: ProcessId, missing: int) -> None:
        if missing:
            self._open[origin] = (upstream, missing)
        elif upstream:
            self._port.send((upstream,), Confirmed(origin))

    def _publish(self) -> None:
        while self._outbox and self._port.name not in self._open:
            self._expect(self._port.name, "", self._forward("", self._outbox.popleft()))


class DelayedDelivery(AlongEdges):
    """A dissemination layer that forwards a message at once, but delivers it only after its causal predecessors."""

    def __init__(self, port: Port, tree: WholeTree) -> None:
        super().__init__(port, tree)
        self._waiting: list[Copy] = []
        self._counts: dict[Row, int] = {}

    @override
    def receive(self, sender: ProcessId, message: WireMessage) -> None:
        assert isinstance(message, Copy)
        self._forward(sender, message)
        self._waiting.append(message)
        while (ready := next(filter(self._accept, self._waiting), None)) is not None:
            self._waiting.remove(ready)
            self.upward(ready)

    @override
    def tables(self) -> dict[str, int]:
        """The number of counters that this node keeps: one for each sender and topic."""
        return {"counters": len(self._counts)}

    @abstractmethod
    def _accept(self, copy: Copy) -> bool:
        """Whether `copy` can be delivered now; if so, merge its causal metadata into this node's state."""


class VectorCopy(Copy, frozen=True, array_like=True, gc=False, tag=97):
    """A message with compressed per-topic version vectors.

    It has only the entries that changed since its origin's last message in this topic.
    """

    changed: tuple[tuple[tuple[str, str], int], ...]


class GroupVectors(DelayedDelivery):
    """CBCAST with one vector for each topic, compressed to the entries that changed.

    Source: Birman, Schiper and Stephenson 1991, as Santos 2019 describes it. Cost: up to senders times topics entries.
    """

    wire_types: ClassVar[tuple[type[WireMessage], ...]] = (VectorCopy,)

    def __init__(self, port: Port, tree: WholeTree) -> None:
        super().__init__(port, tree)
        self._last: dict[str, dict[Row, int]] = {}

    @override
    def broadcast(self, message: BroadcastMessage) -> None:
        assert isinstance(message, Copy)
        last = self._last.get(message.topic, {})
        changed = tuple((row, count) for row, count in self._counts.items() if last.get(row) != count)
        self._counts[message.origin, message.topic] = message.counter
        self._last[message.topic] = dict(self._counts)
        self._forward("", VectorCopy(message.origin, message.topic, message.counter, message.payload, changed))

    @override
    def _accept(self, copy: Copy) -> bool:
        assert isinstance(copy, VectorCopy)
        counts = self._counts
        own = (copy.origin, copy.topic)
        news = [(row, count) for row, count in (*copy.changed, (own, copy.counter - 1)) if counts.get(row, 0) < count]
        if any(not hops_to_scope(self._tree.view.path, topic) for (_, topic), _ in news):
            return False
        counts.update(news)
        counts[own] = copy.counter
        return True


class BarrierCopy(Copy, frozen=True, array_like=True, gc=False, tag=98):
    """A message with causal barriers: earlier messages, each with a bit set of the nodes that must deliver it first."""

    barriers: tuple[tuple[tuple[str, str], int, bytes], ...]


class CausalBarriers(DelayedDelivery):
    """Causal multicast by causal barriers: each message names its direct predecessors for every destination.

    Source: Prakash, Raynal and Singhal 1996, as Santos 2019 describes it. Cost: up to nodes times senders entries,
    which are kept here as a set of bits for each message.
    """

    wire_types: ClassVar[tuple[type[WireMessage], ...]] = (BarrierCopy,)

    def __init__(self, port: Port, tree: WholeTree) -> None:
        super().__init__(port, tree)
        self._barriers: dict[tuple[Row, int], int] = {}
        self._scopes: dict[str, int] = {}
        self._me = 1 << tree.slots[port.name]

    @override
    def tables(self) -> dict[str, int]:
        """Return the number of counters and of causal barriers (predecessors, counted once per destination)."""
        return super().tables() | {"barriers": sum(nodes.bit_count() for nodes in self._barriers.values())}

    def _destinations(self, topic: str) -> int:
        if topic not in self._scopes:
            paths = self._tree.layout.paths
            slots = self._tree.slots
            self._scopes[topic] = sum(1 << slots[name] for name in paths if not hops_to_scope(paths[name], topic))
        return self._scopes[topic]

    @override
    def broadcast(self, message: BroadcastMessage) -> None:
        assert isinstance(message, Copy)
        size = len(self._tree.slots) // 8 + 1
        barriers = tuple((*earlier, nodes.to_bytes(size)) for earlier, nodes in self._barriers.items())
        copy = BarrierCopy(message.origin, message.topic, message.counter, message.payload, barriers)
        self._accept(copy)
        self._forward("", copy)

    @override
    def _accept(self, copy: Copy) -> bool:
        assert isinstance(copy, BarrierCopy)
        counts = self._counts
        mine = self._barriers
        theirs = [(row, counter, int.from_bytes(nodes)) for row, counter, nodes in copy.barriers]
        if any(nodes & self._me and counts.get(row, 0) < counter for row, counter, nodes in theirs):
            return False
        destinations = self._destinations(copy.topic)
        for row, counter, nodes in theirs:
            # If a causal predecessor is already delivered here, trust the local record of which nodes must still
            # deliver it, and ignore the record that came with the message.
            known = mine.pop((row, counter), 0 if counts.get(row, 0) >= counter else nodes)
            if left := known & nodes & ~destinations:
                mine[row, counter] = left
        counts[copy.origin, copy.topic] = copy.counter
        mine[(copy.origin, copy.topic), copy.counter] = destinations
        return True


laboratory_stack: Final = partial(
    TreeStack,
    membership=WholeTree,
    ordering=TreeOrdering,
    promises=frozenset({"P1", "P3"}),
    dynamic=False,
    fifo_links=False,
    topics=True,
    source="Santos 2019, section IV.A",
)
DELTA_NEIGHBOURHOOD: Final = laboratory_stack(
    name="delta-neighbourhood",
    summary="FIFO multicast with one message of each publisher in flight",
    dissemination=DeltaNeighbourhood,
    wire_types=DeltaNeighbourhood.wire_types,
    promises=frozenset({"P1", "fifo"}),
    message_cost="1 dot; 1 copy and 1 confirmation per node",
    process_cost="1 entry per message on its way",
)
GROUP_VECTORS: Final = laboratory_stack(
    name="cbcast-groups",
    summary="CBCAST with a compressed vector for each topic",
    dissemination=GroupVectors,
    wire_types=GroupVectors.wire_types,
    across_topics=True,
    message_cost="1 entry per sender and topic that changed",
    process_cost="1 entry per sender and topic, for each topic published to",
)
CAUSAL_BARRIERS: Final = laboratory_stack(
    name="causal-barriers",
    summary="causal multicast by the direct predecessors at every destination",
    dissemination=CausalBarriers,
    wire_types=CausalBarriers.wire_types,
    across_topics=True,
    message_cost="1 entry per destination and direct predecessor",
    process_cost="as a message",
)
