"""The wire messages of the fixed TCB, the nodes of its graph of dots, and the stored form of that graph.

The other `fixed_tcb` modules and `protocols.tcb` build on these definitions. Tags and the order of fields are the wire
format and the stored format.
"""

from collections.abc import Iterable, Mapping, Sequence
from typing import Final, override

import msgspec

from causalcast.model import RawDot, Roster, Tag
from causalcast.protocols.ordering.lanes import Lanes
from causalcast.protocols.port import BroadcastMessage, CarriedMessage

SLOT, RECEIVED, DELIVERED, STABLE = range(4)
STAGE_NAMES: Final = ("slt", "rcv", "dlv", "stb")


class TaggedMessage(BroadcastMessage, frozen=True, array_like=True, gc=False, tag=1):
    """An application message with its dot (origin and counter) and its immediate predecessors (`context`)."""

    counter: int
    context: tuple[RawDot, ...]
    payload: bytes

    @override
    def carries(self, roster: Roster) -> list[CarriedMessage]:
        return [CarriedMessage(self.origin, self.counter, len(self.payload))]


class Phantom(BroadcastMessage, frozen=True, array_like=True, gc=False, tag=2):
    """An idle member's acknowledgement: its next unused dot and its causal context. It never enters the graph."""

    counter: int
    number: int
    context: tuple[RawDot, ...]


class GraphNode(msgspec.Struct, eq=False, gc=False):
    """A dot in the graph. It refers only to nodes that wait for it, so reference counting frees every graph."""

    slot: int
    counter: int
    stage: int
    bits: int = 0
    """While the message is blocked: a bit set of the origins of its undelivered predecessors."""
    index: int = 0
    """This message's position in the local order of delivery."""
    past: int = 0
    """Once the message is delivered: the packed version vector of the message and its causal past."""
    tag: Tag | None = None
    message: TaggedMessage | None = None
    """The received message while it is blocked; otherwise `None`."""
    pasts: list[int] | None = None
    """While the message is blocked: the packed vectors of the predecessors that were delivered when it arrived."""
    missing: list[RawDot] | None = None
    """While the message is blocked: the predecessors that were not delivered when it arrived."""
    succ: list[GraphNode] | None = None
    """The graph nodes that are blocked on this message, until it is delivered."""


def kept_words_of(graph: Mapping[RawDot, GraphNode], packed_words: int) -> int:
    """Return the words of metadata in the nodes of `graph`, if a packed vector takes `packed_words` words.

    A node has its dot, stage, bits and position, 2 words for each dot of its context and for each dot that waits for
    it, and once delivered its vector twice: in the tag, and packed.
    """
    words = 0
    for node in graph.values():
        carrier = node.tag or node.message
        words += 5 + 2 * len(node.succ or ())
        if carrier is not None:
            words += 2 * len(carrier.context)
        if node.tag is not None:
            words += len(node.tag.counts) + packed_words
    return words


def printed_words_of(graph: Mapping[RawDot, GraphNode]) -> int:
    """Return the words that the published algorithm needs for `graph`: 4 per node and edge (Younes 2023, 8.3.1.1).

    An edge of the thesis is 2 words where its later dot names its predecessor and 2 where its earlier dot names its
    successor, until the earlier dot is deleted. Edges are not kept here once their later dot is delivered: they are
    counted from the contexts of the nodes, for each dot of a context that is a node itself. The thesis has no vectors;
    the vectors of the nodes here are not counted.
    """
    carriers = [node.tag or node.message for node in graph.values()]
    edges = sum(dot in graph for carrier in carriers if carrier is not None for dot in carrier.context)
    return 4 * len(graph) + 4 * edges


def lines_of(
    graph: Mapping[RawDot, GraphNode], roster: Roster, heard: Sequence[Sequence[int]], my_slot: int
) -> list[str]:
    """Format `graph` as one sorted line per node, with its dot, stage and bits.

    `heard` has the other members' acknowledged version vectors, in roster order.
    """
    lines = []
    for node in sorted(graph.values(), key=lambda node: (node.slot, node.counter)):
        bits = [node.bits >> slot & 1 for slot in range(len(roster))]
        if node.stage == DELIVERED:
            bits = [counts[node.slot] < node.counter for counts in heard]
            bits.insert(my_slot, 0)
        text = "".join("1" if bit else "0" for bit in bits)
        lines.append(f"{roster.names[node.slot]}:{node.counter} {STAGE_NAMES[node.stage]} {text}")
    return lines


class NodeState(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A node of the causal graph in a snapshot. Its missing predecessors are derived from the successor lists."""

    slot: int
    counter: int
    stage: int
    index: int
    context: tuple[RawDot, ...]
    """The immediate predecessors in the causal tag of the node's message."""
    counts: tuple[int, ...]
    """The version vector in the causal tag of the node's message; empty before delivery."""
    message: TaggedMessage | None
    succ: tuple[RawDot, ...] | None


class TCBState(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The snapshot of a process of the fixed-group stack `tcb`."""

    context: tuple[RawDot, ...]
    taken: list[int]
    idle: bool
    phantoms_sent: int
    nodes: list[NodeState]
    delivered: list[int]
    deliveries: int
    stable: tuple[int, ...]
    heard: list[tuple[int, ...]]
    width: int
    phantoms: list[Phantom]


def graph_state(nodes: Iterable[GraphNode], roster: Roster) -> list[NodeState]:
    """Convert the graph's `nodes` to their form in a snapshot."""
    names = roster.names
    states = []
    for node in nodes:
        succ = None if node.succ is None else tuple((names[after.slot], after.counter) for after in node.succ)
        context, counts = ((), ()) if node.tag is None else (node.tag.context, node.tag.counts)
        states.append(NodeState(node.slot, node.counter, node.stage, node.index, context, counts, node.message, succ))
    return states


def graph_of(states: Sequence[NodeState], roster: Roster, lanes: Lanes) -> dict[RawDot, GraphNode]:
    """Rebuild the causal graph from the node `states` of a snapshot."""
    graph: dict[RawDot, GraphNode] = {}
    for state in states:
        name = roster.names[state.slot]
        node = GraphNode(state.slot, state.counter, state.stage, index=state.index, message=state.message)
        if state.counts:
            node.tag = Tag(name, state.counter, state.context, state.counts, roster)
            node.past = lanes.pack(state.counts)
        graph[name, state.counter] = node
    for node, state in zip(graph.values(), states, strict=True):
        if state.succ is not None:
            node.succ = [graph[dot] for dot in state.succ]
            for after in node.succ:
                after.bits |= 1 << node.slot
        if node.message is not None:
            befores = [(dot, graph[dot].past) for dot in node.message.context if dot in graph]
            node.pasts = [past for _, past in befores if past]
            node.missing = [dot for dot, past in befores if not past]
    return graph


encode_state: Final = msgspec.msgpack.Encoder().encode
decode_state: Final = msgspec.msgpack.Decoder(TCBState).decode
