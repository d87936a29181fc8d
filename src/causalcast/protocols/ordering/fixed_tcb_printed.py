"""TCB exactly as published: a graph with edges in both directions, and stability by clearing bits along them.

Source: Younes 2023, algorithms 4 and 5 (`PrintedTCBDelivery`), and 8 and 9 with the phantoms of 10 and 11
(`PrintedTCB`). These orderings exist to test the thesis's claims; `tcb` sends the same messages and is much quicker.
They guarantee P1 to P3, and with stability P5 and P6. A tag is a dot and its immediate predecessors, as in the thesis.
It has no vector, so two tags cannot be compared (no P4).

Per message on the wire: one dot and the dots of its immediate predecessors. Per process: a vector and the graph.
Stability walks over each edge once for each member, so a message costs O(members * predecessors).

| Printed | Here |
|---|---|
| algorithms 4 and 8, tcbcast; algorithms 5 and 9, dequeue of msg | `broadcast` |
| algorithms 4 and 8, dequeue of dlv | `take`, of a `Delivered` |
| algorithm 8, dequeue of stb; algorithm 9, deletestable | `take`, of a `Stable`; `_delete` |
| algorithms 5 and 9, receive | `receive`, `_enter` |
| algorithms 5 and 9, deliver | `_deliver`, `_after_delivery` |
| algorithm 9, updatestability | `_update_stability` |
| algorithm 9, stabilize | `_stabilize` |
| algorithm 10, stabPhantom | `timer` |
| algorithm 11, a phantom, and checkstability | `_apply_phantoms` |
| ctxt; G; V | `_context`; `_graph`; `_delivered` |

Departures from the thesis, which has these mistakes (see the errata):

* Counters start at 1, and the context becomes the dot just sent before the counter rises.
* Delivery and stability iterate; the thesis recurses.
* A message waits for predecessors that are not delivered yet. Line 25 would also wait for stable ones.
* A delivery gives the application the message's whole context. The thesis leaves out the dots that the graph has
  forgotten, which then stay in the application's context.
* A phantom waits until its context and its sender's earlier messages are delivered.
"""

from collections.abc import Iterable
from typing import ClassVar, Final, override

from causalcast.model import Delivered, Event, Message, ProcessId, ProtocolViolationError, RawDot, Stable, Tag
from causalcast.protocols.dissemination import Direct
from causalcast.protocols.membership import StaticMembership
from causalcast.protocols.ordering.fixed_tcb_graph import (
    DELIVERED,
    RECEIVED,
    SLOT,
    STABLE,
    STAGE_NAMES,
    Phantom,
    TaggedMessage,
)
from causalcast.protocols.ordering.idle import Idle
from causalcast.protocols.ordering.meter import Meter
from causalcast.protocols.port import BroadcastMessage, Port, Timer

PHANTOM_TIMER: Final = "tcb.phantom"
WORD_BITS: Final = 64


class PrintedNode:
    """A node of the causal graph G of Younes 2023."""

    __slots__ = ("bits", "dot", "message", "predecessors", "stage", "successors")

    def __init__(self, dot: RawDot) -> None:
        self.dot = dot
        self.stage = SLOT
        self.bits = 0
        """A bit set of members, whose meaning depends on this dot's stage.

        While the dot is blocked, the set has the origins of its undelivered predecessors. After delivery, it has the
        members from which no causally later message has been delivered yet.
        """
        self.predecessors: list[PrintedNode] = []
        self.successors: list[PrintedNode] = []
        self.message: TaggedMessage | None = None
        """The received message until it is delivered; otherwise `None`."""


class PrintedTCBDelivery:
    """Causal delivery by algorithms 4 and 5 of Younes 2023. A dot stays in the graph until it is delivered.

    Invariant: a node is among the `successors` of each of its `predecessors`, and both are in the graph.
    """

    wire_types: ClassVar[tuple[type[BroadcastMessage], ...]] = (TaggedMessage,)

    def __init__(self, port: Port, membership: StaticMembership, dissemination: Direct) -> None:
        self._port = port
        self._roster = membership.roster
        self._me = membership.name
        self._dissemination = dissemination
        self._context: dict[ProcessId, int] = {}
        self._graph: dict[RawDot, PrintedNode] = {}
        self._delivered = dict.fromkeys(self._roster.names, 0)
        self._meter = Meter()

    def start(self) -> None:
        """Nothing to do: a static group is complete from the start."""

    def broadcast(self, payload: bytes) -> Tag:
        """Tag `payload` with its immediate predecessors among the consumed messages, and broadcast it."""
        counter = self._delivered[self._me] + 1
        context = tuple(self._context.items())
        self._context = {self._me: counter}
        self._delivered[self._me] = counter
        self._dissemination.broadcast(TaggedMessage(self._me, counter, context, payload))
        return Tag(self._me, counter, context, (), self._roster)

    def take(self, event: Event) -> None:
        """Record a consumed `event`: a delivered dot replaces its predecessors in the causal context."""
        if isinstance(event, Delivered):
            tag = event.message.tag
            for origin, counter in tag.context:
                if self._context.get(origin) == counter:
                    del self._context[origin]
            self._context[tag.origin] = tag.counter

    def timer(self, timer: Timer) -> None:
        """Do nothing: this ordering layer sets no timers."""

    def receive(self, message: BroadcastMessage) -> None:
        """Enter a new message into the graph, and deliver it unless a predecessor is missing.

        Raises `ProtocolViolationError` on what no correct member sends.
        """
        if not isinstance(message, TaggedMessage):
            return
        self._check(message)
        dot = message.origin, message.counter
        is_waiting = dot in self._graph and self._graph[dot].stage == RECEIVED
        if self._is_delivered(dot) or is_waiting:
            return
        node = self._enter(dot, message.context)
        node.stage = RECEIVED
        node.message = message
        if not node.bits:
            self._deliver(node)

    def _check(self, message: TaggedMessage | Phantom) -> None:
        origin = message.origin
        if origin == self._me or origin not in self._delivered:
            raise ProtocolViolationError(f"{origin!r} is no other member of this group")
        dots = dict(message.context)
        has_one_dot_a_member = len(dots) == len(message.context) and dots.keys() <= self._delivered.keys()
        can_precede = (
            dots.get(origin, message.counter - 1) == message.counter - 1
            and dots.get(self._me, 0) <= self._delivered[self._me]
        )
        if not has_one_dot_a_member or not can_precede or min((message.counter, *dots.values())) < 1:
            raise ProtocolViolationError(f"{origin}:{message.counter} cannot have the context {message.context}")

    def _is_delivered(self, dot: RawDot) -> bool:
        return dot[1] <= self._delivered[dot[0]]

    def _bit(self, member: ProcessId) -> int:
        return 1 << self._roster.slots[member]

    def _node(self, dot: RawDot) -> PrintedNode:
        """Return the graph node of `dot`, creating a placeholder (stage *slot*) if there is none."""
        node = self._graph.get(dot)
        if node is None:
            node = PrintedNode(dot)
            self._graph[dot] = node
        return node

    def _enter(self, dot: RawDot, context: tuple[RawDot, ...]) -> PrintedNode:
        """Add `dot` to the causal graph with edges to its unstable predecessors, and return its node.

        The node gets one bit for the origin of each missing predecessor.
        """
        node = self._node(dot)
        self._meter.count += len(context)
        for earlier in context:
            predecessor = self._graph.get(earlier)
            if not self._is_delivered(earlier):
                predecessor = self._node(earlier)
                node.bits |= self._bit(earlier[0])
            if predecessor is not None and predecessor.stage != STABLE:
                predecessor.successors.append(node)
                node.predecessors.append(predecessor)
        return node

    def _deliver(self, first: PrintedNode) -> None:
        """Deliver `first`, and then every blocked message that these deliveries unblock."""
        ready = [first]
        for node in ready:
            message = node.message
            assert message is not None
            node.message = None
            self._delivered[message.origin] = message.counter
            tag = Tag(message.origin, message.counter, message.context, (), self._roster)
            self._port.deliver(Message(message.payload, tag))
            self._after_delivery(node)
            self._meter.count += len(node.successors)
            for successor in node.successors:
                successor.bits &= ~self._bit(message.origin)
                if not successor.bits:
                    ready.append(successor)

    def _after_delivery(self, node: PrintedNode) -> None:
        self._delete(node)

    def _delete(self, node: PrintedNode) -> None:
        """Remove `node` from the graph. Its predecessors have already been removed."""
        for successor in node.successors:
            successor.predecessors.remove(node)
        del self._graph[node.dot]

    def pending(self, origin: ProcessId) -> int:
        """Messages of `origin` received and not delivered."""
        return sum(node.stage == RECEIVED and node.dot[0] == origin for node in self._graph.values())

    def tables(self) -> dict[str, int]:
        """Return the sizes of the tables that must be empty when the group is idle."""
        return {"graph": len(self._graph)}

    @property
    def unstable(self) -> int:
        """The number of this process's messages that are not causally stable yet."""
        return sum(node.stage == DELIVERED and node.dot[0] == self._me for node in self._graph.values())

    def printed_words(self) -> int:
        """Return the graph's size in words by Younes 2023, section 8.3.1.1: 4 per node, and 2 per neighbour of a node.

        A node needs 2 words for its dot, 1 for its stage and 1 for its bits.
        """
        return sum(4 + 2 * len(node.predecessors) + 2 * len(node.successors) for node in self._graph.values())

    def words(self) -> int:
        """Return the size of all metadata in words.

        This is the published count (`printed_words`), plus the version vector, the causal contexts, and the part of
        each bit set beyond one word.
        """
        members = len(self._roster)
        further_bit_words = (members - 1) // WORD_BITS * len(self._graph)
        waiting_dots = sum(len(node.message.context) for node in self._graph.values() if node.message is not None)
        return self.printed_words() + further_bit_words + members + 2 * len(self._context) + 2 * waiting_dots

    def entries(self, message: BroadcastMessage) -> int:
        """Return the number of immediate predecessors that `message` names."""
        return len(message.context) if isinstance(message, TaggedMessage | Phantom) else 0

    @property
    def operations(self) -> int:
        """The work done so far, counted in graph edges visited."""
        return self._meter.count

    def describe(self) -> list[str]:
        """Format the graph as sorted lines `dot stage bits`, with bits in roster order (Younes 2023, figure 24)."""
        lines = []
        for (origin, counter), node in sorted(self._graph.items()):
            bits = "".join("1" if node.bits & self._bit(member) else "0" for member in self._roster)
            lines.append(f"{origin}:{counter} {STAGE_NAMES[node.stage]} {bits}")
        return lines


class PrintedTCB(PrintedTCBDelivery):
    """Causal delivery and stability by algorithms 8 to 11 of Younes 2023.

    A dot stays in the graph until the application has consumed its `Stable` event.

    Invariant: a member's bit that is clear in a delivered node is clear in all of its unstable past. So a walk that
    clears a bit may stop where the bit is clear.
    """

    wire_types: ClassVar[tuple[type[BroadcastMessage], ...]] = (TaggedMessage, Phantom)

    def __init__(self, port: Port, membership: StaticMembership, dissemination: Direct) -> None:
        super().__init__(port, membership, dissemination)
        self._bits_of_others = (1 << len(self._roster)) - 1 - self._bit(self._me)
        self._idle = Idle(port, PHANTOM_TIMER, len(self._roster))
        self._phantoms_sent = 0
        self._phantoms: dict[ProcessId, Phantom] = {}
        """Each member's latest acknowledgement (phantom), while it waits for the delivery of its causal context."""

    @override
    def broadcast(self, payload: bytes) -> Tag:
        """Send `payload`, and enter its dot into the graph as delivered."""
        self._idle.spoke()
        tag = super().broadcast(payload)
        node = self._enter((tag.origin, tag.counter), tag.context)
        node.stage = DELIVERED
        node.bits = self._bits_of_others
        if not node.bits:  # without other members, the message is stable at once
            self._stabilize(node)
        return tag

    @override
    def take(self, event: Event) -> None:
        """Record a consumed `event`: a delivery updates the causal context, and a stable dot leaves the graph."""
        super().take(event)
        if isinstance(event, Delivered):
            self._idle.took()
        elif isinstance(event, Stable):
            self._delete(self._graph[event.tag.origin, event.tag.counter])

    @override
    def timer(self, timer: Timer) -> None:
        """Send the causal context as a phantom (acknowledgement), unless a broadcast has already carried it."""
        if self._idle.must_speak(timer):
            self._phantoms_sent += 1
            counter = self._delivered[self._me] + 1
            context = tuple(self._context.items())
            self._dissemination.broadcast(Phantom(self._me, counter, self._phantoms_sent, context))

    @override
    def receive(self, message: BroadcastMessage) -> None:
        """Handle another member's message or acknowledgement. Raises `ProtocolViolationError` if it is invalid."""
        if isinstance(message, Phantom):
            self._check(message)
            known = self._phantoms.get(message.origin)
            if known is None or known.number < message.number:
                self._phantoms[message.origin] = message
        else:
            super().receive(message)
        self._apply_phantoms()

    @override
    def _after_delivery(self, node: PrintedNode) -> None:
        node.stage = DELIVERED
        node.bits = self._bits_of_others
        self._update_stability(node.dot[0], [node])

    def _update_stability(self, member: ProcessId, nodes: Iterable[PrintedNode]) -> None:
        """Record that `member` has acknowledged `nodes` and their causal past, by clearing its bit in each node.

        A node without bits is causally stable.
        """
        bit = self._bit(member)
        to_visit = list(nodes)
        while to_visit:
            node = to_visit.pop()
            if not node.bits & bit:
                continue
            node.bits ^= bit
            if node.bits:
                self._meter.count += len(node.predecessors)
                to_visit += node.predecessors
            else:
                self._stabilize(node)

    def _stabilize(self, last: PrintedNode) -> None:
        """Report the node `last` and its causal past as stable, each dot after its predecessors."""
        path = [(last, iter(last.predecessors))]
        while path:
            node, predecessors = path[-1]
            unstable = next((each for each in predecessors if each.stage != STABLE), None)
            if unstable is not None:
                path.append((unstable, iter(unstable.predecessors)))
                continue
            path.pop()
            self._meter.count += len(node.predecessors)
            node.stage = STABLE
            node.bits = 0
            self._port.stable(Tag(*node.dot, (), (), self._roster))

    def _apply_phantoms(self) -> None:
        """Apply each acknowledgement (phantom) whose causal past is delivered, and drop any that is superseded."""
        for origin, phantom in list(self._phantoms.items()):
            if self._is_delivered((origin, phantom.counter)):
                del self._phantoms[origin]
                continue
            self._meter.count += len(phantom.context)
            if all(map(self._is_delivered, phantom.context)):
                del self._phantoms[origin]
                self._update_stability(origin, (self._graph[dot] for dot in phantom.context if dot in self._graph))

    @override
    def tables(self) -> dict[str, int]:
        """Return the sizes of the tables that must be empty when the group is idle."""
        return {**super().tables(), "phantoms": len(self._phantoms)}

    @override
    def words(self) -> int:
        """Return the words of metadata, including the dot and the causal context of each queued acknowledgement."""
        return super().words() + sum(2 + 2 * len(phantom.context) for phantom in self._phantoms.values())
