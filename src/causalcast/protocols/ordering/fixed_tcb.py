"""TCB for a fixed group, the stack `tcb`: tagged causal broadcast over the graph of dots, with causal stability.

Source: Younes 2023, algorithms 8 (client) and 9 (middleware), with the phantoms of 10 and 11; sections 4.4, 4.5, 5.3,
5.4. It guarantees P1 to P6, and P7 in its own terms: the graph has what is not stable yet. Per message on the wire: one
dot and the dots of its immediate predecessors (at most one per member). Per process: a node with a vector per unstable
message, and a vector per member. `fixed_tcb_printed` has the algorithm as printed.

Theory of operation. A message's dot enters the graph when it arrives (stage *received*) or, before that, when a
message that depends on it arrives (stage *slot*). While a node waits, its bits name the origins of its undelivered
predecessors; at zero it is delivered. From then on its bits name the members from whom nothing in its future was
delivered here yet; delivering a message of a member clears that member's bit in all of its past. At zero the dot is
stable: the application is told, and when it takes that event the node goes.

The application's side (`broadcast`, `take`) keeps the context, the dots it has taken that no other taken dot has in
its past. That side alone makes tags, at the moment of the call.

| Printed | Here |
|---|---|
| algorithm 8, tcbcast; algorithm 9, dequeue of msg | `broadcast` |
| algorithm 8, dequeue of dlv | `take`, of a `Delivered` |
| algorithm 8, dequeue of stb; algorithm 9, deletestable | `take`, of a `Stable` |
| algorithm 9, receive | `receive`, which has a quick path for bursts; `_receive_message` |
| algorithm 9, deliver | `_deliver` |
| algorithm 9, updatestability | `_hear` |
| algorithm 9, stabilize | `_settle`, `_report` |
| algorithm 10, stabPhantom | `timer` |
| algorithm 11, a phantom, and checkstability | `_receive_phantom`, `_apply_phantoms` |
| ctxt; G; V | `_context`; `_graph`; `_delivered` |

Departures from the thesis:

* Counters start at 1, and the context becomes the dot just sent before the counter rises (as in algorithm 12).
* Delivery and stability iterate; the thesis recurses. What becomes stable together is reported in order of delivery,
  which extends causal order.
* A message also waits for its origin's previous message, which a correct context always implies: a gap neither
  advances the vector nor loses anything.
* A phantom counts only once everything its sender broadcast before it, and all of its context, is delivered here (the
  thesis applies it to what happens to be there, and loses the rest). The latest phantom of each member is kept until
  then. An idle member sends a phantom some time after it took a message that it has not acknowledged, see `idle`.
* A tag also has its past as a vector, made once at delivery from the predecessors' vectors and what its origin has
  acknowledged; the vector is never sent. It makes comparison one look-up, and lets a tag outlive its node. With it a
  delivered node needs no edges: only dots that are awaited know who waits.
* The bits of delivered dots are not kept: the bit of a member in a dot is whether its latest vector here has the dot.
  What all members have is the smallest count of each column, kept up in a tournament; the thesis clears bits by walking
  back along the edges, once per member. Vectors are packed (see `lanes`), so both cost few operations.
"""

from collections.abc import Iterable
from itertools import compress, repeat
from operator import attrgetter, lt, not_
from typing import ClassVar, Final

from causalcast.model import Delivered, Event, Message, ProcessId, ProtocolViolationError, RawDot, Stable, Tag
from causalcast.protocols.dissemination import Direct
from causalcast.protocols.membership import StaticMembership
from causalcast.protocols.ordering.fixed_tcb_graph import (
    DELIVERED,
    RECEIVED,
    SLOT,
    STABLE,
    GraphNode,
    Phantom,
    TaggedMessage,
    TCBState,
    decode_state,
    encode_state,
    graph_of,
    graph_state,
    kept_words_of,
    lines_of,
    printed_words_of,
)
from causalcast.protocols.ordering.idle import Idle
from causalcast.protocols.ordering.lanes import Lanes, Minima, narrowest
from causalcast.protocols.ordering.meter import Meter
from causalcast.protocols.port import BroadcastMessage, Port, Timer

PHANTOM_TIMER: Final = "tcb.phantom"


class TCB:
    """Tagged causal delivery with stability for one process: the thesis's client and middleware in one object.

    Invariants: `_taken[slot] <= _delivered[slot]` and `_stable[slot] <= _delivered[slot]`. `_heard[slot]` only grows,
    and `_stable` is its minimum over the other members. Each later message of a member follows all that the member has
    acknowledged, so nothing concurrent with a stable message can still come.
    """

    wire_types: ClassVar[tuple[type[BroadcastMessage], ...]] = (TaggedMessage, Phantom)
    sends_phantoms: ClassVar[bool] = True

    def __init__(self, port: Port, membership: StaticMembership, dissemination: Direct) -> None:
        roster = membership.roster
        size = len(roster)
        self._port = port
        self._roster = roster
        self._slots = roster.slots
        self._dissemination = dissemination
        self._me = membership.name
        self._my_slot = roster.slot(membership.name)
        # The application's state (algorithm 8 of Younes 2023): the messages that the application has consumed.
        self._context: dict[ProcessId, int] = {}
        self._taken = [0] * size
        self._idle = Idle(port, PHANTOM_TIMER, size)
        self._phantoms_sent = 0
        # The middleware's state (algorithm 9 of Younes 2023): the causal graph and the version vectors.
        self._graph: dict[RawDot, GraphNode] = {}
        """The causal graph: the dots that are not stable yet, or whose `Stable` event has not been consumed."""
        self._delivered = [0] * size
        self._last: dict[ProcessId, RawDot | None] = dict.fromkeys(roster.names)
        """Each other member's last delivered dot; `None` if no dot of it was delivered since this process started."""
        self._deliveries = 0
        self._unstable: list[list[GraphNode]] = [[] for _ in range(size)]
        """Each member's graph nodes that are delivered and not yet stable, in order."""
        self._stable: tuple[int, ...] = (0,) * size
        self._heard: list[tuple[int, ...]] = [self._stable] * size
        """The version vector that each member has acknowledged by its latest message or explicit acknowledgement."""
        self._meter = Meter()
        self._lanes = narrowest(size)
        self._all_have = self._minima()
        self._pending = [0] * size
        self._phantoms: dict[int, Phantom] = {}
        self._awaited: dict[int, int] = {}
        """For each member, the lowest counter whose delivery may unblock or supersede a queued acknowledgement."""

    # ------------------------------------------------------------------ the application's side

    def start(self) -> None:
        """Nothing to do: a static group is complete from the start."""

    def broadcast(self, payload: bytes) -> Tag:
        """Tag `payload` with the consumed causal past, and send it (algorithm 8, tcbcast; 9, lines 9 to 17)."""
        slot = self._my_slot
        counter = self._taken[slot] + 1
        context = tuple(self._context.items())
        self._context = {self._me: counter}
        self._taken[slot] = counter
        self._idle.spoke()
        tag = Tag(self._me, counter, context, tuple(self._taken), self._roster)

        if counter >= self._lanes.limit:
            self._widen()
        past = self._lanes.pack(tag.counts)
        node = GraphNode(slot, counter, DELIVERED, 0, self._deliveries, past, tag)
        self._graph[self._me, counter] = node
        self._unstable[slot].append(node)
        self._deliveries += 1
        self._delivered[slot] = counter
        self._dissemination.broadcast(TaggedMessage(self._me, counter, context, payload))
        if len(self._taken) == 1:
            self._hear(slot, tag.counts, past)
        return tag

    def take(self, event: Event) -> None:
        """Record a consumed `event`: a delivery updates the causal context, and a stable dot leaves the graph."""
        if type(event) is Delivered:
            tag = event.message.tag
            context = self._context
            for origin, counter in tag.context:
                if context.get(origin) == counter:
                    del context[origin]
            origin = tag.origin
            context[origin] = tag.counter
            self._taken[self._slots[origin]] = tag.counter
            if not self._idle.news and self.sends_phantoms:
                self._idle.took()
        elif type(event) is Stable:
            tag = event.tag
            del self._graph[tag.origin, tag.counter]

    def timer(self, timer: Timer) -> None:
        """Send an acknowledgement (phantom) of consumed messages, unless a broadcast has acknowledged them.

        This is stabPhantom in algorithm 10.
        """
        if self._idle.must_speak(timer):
            self._phantoms_sent += 1
            counter = self._taken[self._my_slot] + 1
            context = tuple(self._context.items())
            self._dissemination.broadcast(Phantom(self._me, counter, self._phantoms_sent, context))

    # ------------------------------------------------------------------ the middleware's side

    def receive(self, message: BroadcastMessage) -> None:
        """Handle another member's message (algorithm 9, receive) or acknowledgement (phantom, algorithm 11)."""
        if type(message) is not TaggedMessage:
            if isinstance(message, Phantom):
                self._receive_phantom(message)
            return
        counter = message.counter
        graph = self._graph
        lanes = self._lanes
        # Reuse the existing name and dot objects, so that each is in memory only once.
        last = self._last.get(message.origin)
        if (
            last is None
            or (context := (last,)) != message.context
            or counter != last[1] + 1
            or counter >= lanes.limit
            or (dot := (last[0], counter)) in graph
        ):
            self._receive_message(message)
            return
        # The message depends only on its origin's previous message, as is usual in a burst. So it needs no validation,
        # and its version vector differs in one count from the vector that its origin last acknowledged.
        origin = last[0]
        slot = self._slots[origin]
        heard = [*self._heard[slot]]
        heard[slot] = counter
        counts = tuple(heard)
        past = self._all_have.of(slot) + lanes.units[slot]
        self._meter.count += 1 + lanes.words if last[1] > self._stable[slot] or last in graph else 1
        tag = Tag(origin, counter, context, counts, self._roster)
        self._last[origin] = dot
        node = GraphNode(slot, counter, DELIVERED, 0, self._deliveries, past, tag)
        graph[dot] = node
        self._unstable[slot].append(node)
        self._deliveries += 1
        self._delivered[slot] = counter
        self._port.deliver(Message(message.payload, tag))
        self._heard[slot] = counts
        if self._all_have.rise(slot, past, slot, counter):
            self._settle()
        if slot in self._awaited and self._awaited[slot] <= counter:
            self._apply_phantoms()

    def _receive_message(self, message: TaggedMessage) -> None:
        """Enter any message into the graph, and deliver it unless a predecessor is missing."""
        origin = message.origin
        counter = message.counter
        context = message.context
        graph = self._graph
        pasts, others = self._causes(message)
        slot = self._check(message, known=not others)
        delivered = self._delivered[slot]
        if counter <= delivered:
            return
        node = graph.get((origin, counter))
        if node is None:
            node = GraphNode(slot, counter, RECEIVED)
            graph[origin, counter] = node
        elif node.stage == SLOT:
            node.stage = RECEIVED
        else:
            return

        self._meter.count += len(context)
        node.message = message
        self._pending[slot] += 1
        if delivered == counter - 1 and not others:
            self._deliver(node, pasts)
            return
        bits = 0
        node.pasts = pasts
        missing: list[RawDot] = []
        node.missing = missing
        for dot in others:
            if dot[1] > self._stable[self._slots[dot[0]]]:
                before_slot = self._slots[dot[0]]
                self._wait(node, before_slot, dot)
                missing.append(dot)
                bits |= 1 << before_slot
        if delivered != counter - 1 and not bits & 1 << slot:
            self._wait(node, slot, (origin, counter - 1))
            bits |= 1 << slot
        node.bits = bits
        if not bits:
            self._deliver(node, pasts)

    def _causes(self, message: TaggedMessage) -> tuple[list[int], list[RawDot]]:
        """Return the packed vectors of the delivered predecessors in the graph, and the other predecessors' dots."""
        pasts = list(map(_get_past, map(self._graph.get, message.context, repeat(_ABSENT))))
        if all(pasts):
            return pasts, []
        return list(filter(None, pasts)), list(compress(message.context, map(not_, pasts)))

    def _wait(self, node: GraphNode, slot: int, dot: RawDot) -> None:
        """Block `node` on the undelivered `dot`, and add a placeholder node for `dot` if it has not arrived."""
        before = self._graph.get(dot)
        if before is None:
            before = GraphNode(slot, dot[1], SLOT)
            self._graph[dot] = before
        if before.succ is None:
            before.succ = [node]
        else:
            before.succ.append(node)

    def _check(self, message: TaggedMessage | Phantom, *, known: bool = False) -> int:
        """Validate `message`, and return its origin's roster index. Raises `ProtocolViolationError`.

        `known` says that all dots of the context are in the graph, so they need no validation.
        """
        origin = message.origin
        counter = message.counter
        context = message.context
        slots = self._slots
        slot = slots.get(origin)
        if slot is None:
            raise ProtocolViolationError(f"{origin!r} is not a member of this group")
        me = self._me
        if origin == me:
            raise ProtocolViolationError(f"a message of {origin!r} came back to {origin!r}: is the name used twice?")
        if counter < 1:
            raise ProtocolViolationError(f"{origin}:{counter} is no dot; counters start at 1")
        dots = dict(context)
        if (
            len(dots) != len(context)
            or dots.get(origin, counter - 1) != counter - 1
            or dots.get(me, 0) > self._taken[self._my_slot]
            or not (known or (dots.keys() <= slots.keys() and min(dots.values(), default=1) >= 1))
        ):
            raise ProtocolViolationError(
                f"the context of {origin}:{counter} cannot hold all of {context}: "
                "no such member, one twice, or a dot that cannot precede it"
            )
        return slot

    def _deliver(self, first: GraphNode, pasts: list[int]) -> None:
        """Deliver `first` and all that becomes deliverable with it (algorithm 9 deliver, without recursion).

        `pasts` has the packed vectors of the predecessors of `first`.
        """
        ready = [first]
        for node in ready:
            slot = node.slot
            counter = node.counter
            message = node.message
            assert message is not None
            bit = 1 << slot
            if counter >= self._lanes.limit:
                self._widen()
                pasts = self._pasts(message.context)
            elif node is not first:
                assert node.pasts is not None
                assert node.missing is not None
                pasts = node.pasts + self._pasts(node.missing)
            counts, past = self._past(slot, counter, message, pasts)
            tag = Tag(message.origin, counter, message.context, counts, self._roster)
            self._delivered[slot] = counter
            self._last[message.origin] = self._roster.names[slot], counter
            self._pending[slot] -= 1
            node.tag = tag
            node.stage = DELIVERED
            node.index = self._deliveries
            node.past = past
            self._unstable[slot].append(node)
            self._deliveries += 1
            self._port.deliver(Message(message.payload, tag))
            for after in node.succ or ():
                if after.bits & bit:
                    after.bits ^= bit
                    if not after.bits:
                        ready.append(after)
            node.message = None
            if node.succ is not None or node.pasts is not None:
                node.succ = None
                node.pasts = None
                node.missing = None
            self._hear(slot, counts, past)
        if self._phantoms:
            self._apply_phantoms()

    def _pasts(self, context: Iterable[RawDot]) -> list[int]:
        """Return the packed version vectors of the predecessors in `context` that are still in the causal graph."""
        return [before.past for before in map(self._graph.get, context) if before is not None]

    def _past(
        self, slot: int, counter: int, message: TaggedMessage | Phantom, pasts: list[int]
    ) -> tuple[tuple[int, ...], int]:
        """Return the version vector of a dot whose causal past is delivered, both as a tuple and packed.

        The vector includes all that the dot's origin has acknowledged, and therefore all stable dots. Each predecessor
        is the last dot of its origin in the vector.
        """
        slots = self._slots
        counts = list(self._heard[slot])
        for origin, before in message.context:
            counts[slots[origin]] = before
        counts[slot] = counter
        lanes = self._lanes
        known = lanes.pack(counts)
        past = lanes.join(known, pasts)
        self._meter.count += lanes.words * len(pasts)
        return tuple(counts) if past == known else lanes.unpack(past), past

    def _hear(self, slot: int, counts: tuple[int, ...], past: int) -> None:
        """Record that member `slot` has acknowledged the vector `counts` (packed: `past`), and report new stability."""
        self._heard[slot] = counts
        if self._all_have.put(slot, past):
            self._settle()

    def _settle(self) -> None:
        """Report the messages that have become stable, after the minimum of the acknowledged vectors has risen."""
        before = self._stable
        self._stable = self._lanes.unpack(self._all_have.lowest)
        self._meter.count += len(before)
        nodes = []
        for slot in compress(range(len(before)), map(lt, before, self._stable)):
            unstable = self._unstable[slot]
            count = self._stable[slot] - before[slot]
            nodes += unstable[:count]
            del unstable[:count]
        if len(nodes) > 1:
            nodes.sort(key=_get_index)
        self._report(nodes)

    def _report(self, nodes: list[GraphNode]) -> None:
        """Report `nodes` as causally stable. All their predecessors are already stable, or are among `nodes`."""
        report = self._port.stable
        for node in nodes:
            node.stage = STABLE
            assert node.tag is not None
            report(node.tag)

    def _minima(self) -> Minima:
        """Build the tracker of the minimum of the other members' acknowledged vectors, which gives the stable counts.

        This process is left out, since it has delivered everything that the others are known to have.
        """
        others = [slot for slot in range(len(self._roster)) if slot != self._my_slot] or [self._my_slot]
        heard = {slot: self._lanes.pack(self._heard[slot]) if self._deliveries else 0 for slot in others}
        # Compute the minimum of the members' vectors in a full binary tree, so that each member's acknowledgement costs
        # an equal number of `operations`.
        return Minima(self._lanes, heard, self._meter, 1 << (len(self._roster) - 1).bit_length())

    def _widen(self) -> None:
        """Repack all version vectors with more bits per count, so that larger counts fit."""
        old = self._lanes
        self._lanes = self._lanes.wider()
        for node in self._graph.values():
            node.past = self._lanes.pack(old.unpack(node.past))
            if node.pasts is not None:
                node.pasts = [self._lanes.pack(old.unpack(past)) for past in node.pasts]
        self._all_have = self._minima()

    # ------------------------------------------------------------------ phantoms

    def _receive_phantom(self, phantom: Phantom) -> None:
        slot = self._check(phantom)
        known = self._phantoms.get(slot)
        if known is None or (known.counter, known.number) < (phantom.counter, phantom.number):
            self._phantoms[slot] = phantom
            self._apply_phantoms()

    def _apply_phantoms(self) -> None:
        """Apply each acknowledgement (phantom) whose causal past is delivered, and drop any that is superseded."""
        delivered = self._delivered
        for slot, phantom in list(self._phantoms.items()):
            spoken = delivered[slot]
            if spoken < phantom.counter - 1:
                continue
            if spoken == phantom.counter - 1:
                self._meter.count += len(phantom.context)
                if any(delivered[self._slots[origin]] < counter for origin, counter in phantom.context):
                    continue
                # An older acknowledgement (phantom) may arrive again, so never lower the member's acknowledged vector.
                _, past = self._past(slot, spoken, phantom, self._pasts(phantom.context))
                past = self._lanes.join(past, [self._all_have.of(slot)])
                self._hear(slot, self._lanes.unpack(past), past)
            del self._phantoms[slot]
        self._await()

    def _await(self) -> None:
        """Record the messages on which each queued acknowledgement (phantom) waits.

        These are its origin's next message and its first missing cause.
        """
        delivered = self._delivered
        self._awaited = {slot: delivered[slot] + 1 for slot in self._phantoms}
        for phantom in self._phantoms.values():
            for origin, counter in phantom.context:
                slot = self._slots[origin]
                if delivered[slot] < counter:
                    self._awaited[slot] = min(counter, self._awaited.get(slot, counter))
                    break

    # ------------------------------------------------------------------ what the host and the laboratory ask

    def _nodes(self) -> dict[RawDot, GraphNode]:
        """Return the causal graph, which the caller must not modify."""
        return self._graph

    def pending(self, origin: ProcessId) -> int:
        """Messages of `origin` received and not delivered."""
        return self._pending[self._roster.slot(origin)]

    def tables(self) -> dict[str, int]:
        """Return the sizes of the tables that must be empty when the group is idle."""
        return {"graph": len(self._nodes()), "phantoms": len(self._phantoms)}

    def stable_count(self, origin: ProcessId) -> int:
        """How many messages of `origin` are stable here."""
        return self._stable[self._slots[origin]]

    @property
    def unstable(self) -> int:
        """The number of this process's messages that are not causally stable yet."""
        return self._taken[self._my_slot] - self._stable[self._my_slot]

    @property
    def graph_size(self) -> int:
        """The number of nodes in the causal graph, including placeholders for dots that have not arrived."""
        return len(self._nodes())

    def words(self) -> int:
        """Return the size in words of the causal graph, all version vectors and the queued acknowledgements."""
        members = len(self._roster)
        packed_words = self._lanes.words
        own_vectors = 3 * members  # the consumed, delivered and stable version vectors
        tournament = 2 * (1 << (members - 1).bit_length()) * packed_words
        phantoms = sum(2 + 2 * len(phantom.context) for phantom in self._phantoms.values())
        return kept_words_of(self._nodes(), packed_words) + own_vectors + members * members + tournament + phantoms

    def printed_words(self) -> int:
        """Return the words of metadata that algorithm 9 of Younes 2023 would need here; see `printed_words_of`."""
        return printed_words_of(self._nodes())

    def entries(self, message: BroadcastMessage) -> int:
        """Return the number of immediate predecessors that `message` names."""
        return len(message.context) if isinstance(message, TaggedMessage | Phantom) else 0

    @property
    def operations(self) -> int:
        """The work done so far: the number of graph edges visited and of packed vector words compared."""
        return self._meter.count

    def describe(self) -> list[str]:
        """Format the graph as sorted lines `dot stage bits`, with bits in roster order (Younes 2023, figure 24).

        The bits of a delivered dot name the members that have not acknowledged it yet. A stable dot has no bits set.
        """
        others = [heard for slot, heard in enumerate(self._heard) if slot != self._my_slot]
        return lines_of(self._nodes(), self._roster, others, self._my_slot)

    # ------------------------------------------------------------------ recovery

    def snapshot(self) -> bytes:
        """Serialise the state of this ordering layer for crash recovery; see `Recoverable`."""
        return encode_state(
            TCBState(
                tuple(self._context.items()),
                self._taken,
                self._idle.news,
                self._phantoms_sent,
                graph_state(self._nodes().values(), self._roster),
                self._delivered,
                self._deliveries,
                self._stable,
                self._heard,
                self._lanes.width,
                list(self._phantoms.values()),
            )
        )

    def restore(self, snapshot: bytes) -> None:
        """Restore the state of this ordering layer from `snapshot`; see `Recoverable`."""
        state = decode_state(snapshot)
        self._context = dict(state.context)
        self._taken = state.taken
        self._idle.restore(state.idle)
        self._phantoms_sent = state.phantoms_sent
        self._delivered = state.delivered
        self._deliveries = state.deliveries
        self._stable = state.stable
        self._heard = state.heard
        self._lanes = Lanes(len(self._roster), state.width)
        self._phantoms = {self._slots[phantom.origin]: phantom for phantom in state.phantoms}
        self._await()
        self._all_have = self._minima()
        self._graph = graph_of(state.nodes, self._roster, self._lanes)
        for node in sorted(self._graph.values(), key=_get_index):
            self._pending[node.slot] += node.message is not None
            if node.stage == DELIVERED:
                self._unstable[node.slot].append(node)


_ABSENT: Final = GraphNode(0, 0, SLOT)
_get_past: Final = attrgetter("past")
_get_index: Final = attrgetter("index")
