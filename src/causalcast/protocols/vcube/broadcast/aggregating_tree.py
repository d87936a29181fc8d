"""Causal aggregation: a tree node delays a message that a child cannot deliver yet, and sends it with its causes.

Source: de Araujo 2019, algorithm 2 (sections 4.3 and 4.4). A process delays a message for one child while it is itself
still to receive, and to send to that child, a message that the delayed one names. When that comes, all that it frees
goes to the child in one packet, of at most 1,500 bytes with a header of 20. No timers: the child could not have
delivered what was delayed. Keeps P1 and P2 while nobody crashes; `aggregating_repair` tolerates crashes. Per broadcast
at most n-1 packets. Per process: a count per member, and the messages delayed.

`AggregatingTree` is over one tree per source, `AggregatingSingleTree` over one for all (section 4.5.6).

| Printed | Here |
|---|---|
| CO_BROADCAST, lines 8, 12 and 13 | `broadcast`; its other lines are in `aggregation` |
| upon receive, lines 14 to 22 | `receive`, `_advance`, `_forward` |
| CHECKAGG | `_blocking`, `_release` |
| CHECKDELIVERY | `aggregation` |
| vector_max; pending | `_received`; `_beyond` and `_delayed` |

Departures from the print. `vector_max` is advanced as far as it goes before anything is aggregated, once per child for
all that became ready: as printed the same packet is sent once per advance (lines 17 to 22). A message is compared with
what it names, not with full vectors, which a compressed vector stands for: it is also delayed while one that it names
is delayed for the same child. With barriers that makes up for indirect dependencies, which the thesis gives as the
reason against them (section 4.4). A packet's messages each go to their own children, so the packet's sender decides
nothing.
"""

from collections.abc import Iterable, Iterator
from typing import ClassVar, Final, override

from causalcast.model import ProcessId, ProtocolViolationError
from causalcast.protocols.layers import Dissemination
from causalcast.protocols.port import BroadcastMessage, Port, WireMessage
from causalcast.protocols.vcube.broadcast.aggregation import CausalMessage, check_message
from causalcast.protocols.vcube.broadcast.single_tree import ROOT
from causalcast.protocols.vcube.topology.membership import VCube

PACKET_BYTES: Final = 1_500
HEADER_BYTES: Final = 20
ID_BYTES: Final = 2
ENTRY_BYTES: Final = 4
"""Sizes in bytes from section 4.5 of the thesis: the largest packet, its header, a source id and a vector entry."""


class Packet(WireMessage, frozen=True, array_like=True, gc=False, tag=42):
    """Messages from a parent to a child, causes first."""

    messages: tuple[CausalMessage, ...]


def message_bytes(message: CausalMessage) -> int:
    """The size of a message as section 4.5.3 of the thesis counts it: source id, vector clock entries and payload."""
    return ID_BYTES + ENTRY_BYTES * (1 + len(message.past) // 2) + len(message.payload)


class PacketTally:
    """Statistics of sent packets (tables 4.1 to 4.3, figure 4.7). They are not protocol state, and pickle as empty."""

    __slots__ = ("by_bytes", "by_messages", "full")

    def __init__(self) -> None:
        self.by_messages: dict[int, int] = {}
        """A histogram of sent packets by their number of messages."""
        self.by_bytes: dict[int, int] = {}
        """A histogram of sent packets by their size in bytes, header included."""
        self.full = 0
        """Packets sent because the next message did not fit."""

    @override
    def __reduce__(self) -> tuple[type[PacketTally], tuple[()]]:
        return PacketTally, ()

    def count(self, messages: int, size: int) -> None:
        """Count one sent packet that has `messages` messages and `size` bytes."""
        self.by_messages[messages] = self.by_messages.get(messages, 0) + 1
        self.by_bytes[size] = self.by_bytes.get(size, 0) + 1


class AggregatingTree(Dissemination):
    """Causal aggregation over the tree of each source.

    Invariants: a source's messages are forwarded in order. A message is delayed for a child only while this process has
    yet to send one of its causes to that child, so the child could not have delivered it yet.
    """

    wire_types: ClassVar[tuple[type[WireMessage], ...]] = (Packet,)

    __slots__ = ("_beyond", "_delayed", "_delayed_dots", "_heights", "_membership", "_port", "_received", "tally")

    def __init__(self, port: Port, membership: VCube) -> None:
        self._port = port
        self._membership = membership
        members = len(membership.roster)
        self._received = [0] * members
        """The thesis's `vector_max`: how many messages of each member have arrived without gaps."""
        self._beyond: dict[int, dict[int, CausalMessage]] = {}
        """By slot and counter, the messages that arrived while an earlier message of their source is missing."""
        self._heights = bytearray(members)
        """By source, 1 + the number of clusters that this process forwards its messages to; 0 until computed."""
        self._delayed: dict[tuple[int, int, int], list[CausalMessage]] = {}
        """By cluster and missing cause, the messages that are delayed until the cluster's child is sent that cause."""
        self._delayed_dots: set[tuple[int, int, int]] = set()
        """The target cluster, source slot and counter of each message whose forwarding is delayed."""
        self.tally = PacketTally()

    def _height(self, slot: int) -> int:
        """Return into how many hypercube clusters this process forwards the messages of the source `slot`."""
        known = self._heights[slot]
        if not known:
            known = self._membership.height(slot) + 1
            self._heights[slot] = known
        return known - 1

    @override
    def broadcast(self, message: BroadcastMessage) -> None:
        assert isinstance(message, CausalMessage)
        self._accept(self._membership.slot, (message,))

    @override
    def receive(self, sender: ProcessId, message: WireMessage) -> None:
        """Pass a packet's messages up, and forward each that need not wait. Raises `ProtocolViolationError`."""
        membership = self._membership
        membership.slot_of(sender)
        if not isinstance(message, Packet) or not message.messages:
            raise ProtocolViolationError(f"{sender!r} sent a message outside of a packet, or none in it: {message}")
        for each in message.messages:
            check_message(each, membership.roster)
            self._check(sender, each)
        for each in message.messages:
            if each.origin != membership.name:
                self.upward(each)
        slots = membership.roster.slots
        for each in message.messages:
            slot = slots[each.origin]
            beyond = self._beyond.setdefault(slot, {})
            if each.counter > self._received[slot]:
                beyond[each.counter] = each
        ready: list[CausalMessage] = []
        for each in message.messages:
            slot = slots[each.origin]
            self._advance(slot, ready)
        self._forward(ready)

    def _check(self, sender: ProcessId, message: CausalMessage) -> None:
        if message.origin == self._membership.name:
            raise ProtocolViolationError(f"{sender!r} sent a message back to its source: {message}")

    def _advance(self, slot: int, ready: list[CausalMessage]) -> None:
        """Move the messages of the source `slot` that no longer follow a gap to `ready` (pseudocode lines 17, 18)."""
        beyond = self._beyond.get(slot)
        if beyond is None:
            return
        counter = self._received[slot] + 1
        while counter in beyond:
            ready.append(beyond.pop(counter))
            counter += 1
        self._received[slot] = counter - 1
        if not beyond:
            del self._beyond[slot]

    def _accept(self, slot: int, messages: Iterable[CausalMessage]) -> None:
        """Forward `messages`, which are the next consecutive messages of the source `slot`."""
        ready = list(messages)
        self._received[slot] = ready[-1].counter
        self._forward(ready)

    def _forward(self, ready: list[CausalMessage]) -> None:
        """Send each ready message to each child, or delay it until its causes are sent (CHECKAGG, lines 24 to 29)."""
        slots = self._membership.roster.slots
        children = self._membership.children()
        going: dict[int, list[CausalMessage]] = {}
        steps = [
            (message, slots[message.origin], s)
            for message in ready
            for s in range(1, self._reach(message, slots[message.origin]) + 1)
            if children[s - 1] >= 0
        ]
        if len(ready) > 1:
            # Mark all ready messages as unsent first, so that none overtakes a cause that comes later in the list.
            self._delayed_dots.update((s, slot, message.counter) for message, slot, s in steps)
        for message, slot, s in steps:
            blocking = self._blocking(message, slot, s)
            if blocking is not None:
                self._delayed.setdefault((s, *blocking), []).append(message)
                self._delayed_dots.add((s, slot, message.counter))
            else:
                self._release(message, slot, s, going.setdefault(s, []))
        for s, messages in going.items():
            self._send(s, messages)

    def _reach(self, message: CausalMessage, slot: int) -> int:
        """Return the number of clusters into which this process must forward `message`, whose source is `slot`."""
        return self._height(slot)

    def _release(self, message: CausalMessage, slot: int, s: int, out: list[CausalMessage]) -> None:
        """Add to `out` a `message` that can go to the child of cluster `s`, and the messages that it unblocks."""
        slots = self._membership.roster.slots
        freed = [message]
        for each in freed:
            slot = slots[each.origin]
            if each is not message:
                blocking = self._blocking(each, slot, s)
                if blocking is not None:
                    self._delayed.setdefault((s, *blocking), []).append(each)
                    continue
            if self._delayed_dots:
                self._delayed_dots.discard((s, slot, each.counter))
            out.append(each)
            if self._delayed:
                freed.extend(self._delayed.pop((s, slot, each.counter), ()))

    def _blocking(self, message: CausalMessage, slot: int, s: int) -> tuple[int, int] | None:
        """Return a cause of `message` that this process has yet to send to the child of cluster `s`, or `None`."""
        received = self._received
        delayed = self._delayed_dots
        if delayed and (s, slot, message.counter - 1) in delayed:
            return slot, message.counter - 1
        past = iter(message.past)
        for named, counter in zip(past, past, strict=True):
            is_outstanding = received[named] < counter or (delayed and (s, named, counter) in delayed)
            if is_outstanding and self._serves(named, s):
                return named, counter
        return None

    def _serves(self, slot: int, s: int) -> bool:
        """Whether the child of cluster `s` receives the messages of the source `slot` from this process."""
        return s <= self._height(slot)

    def _send(self, s: int, messages: list[CausalMessage]) -> None:
        """Send `messages` to the child of cluster `s`, in as few packets as they fit into."""
        membership = self._membership
        destination = (membership.roster.names[membership.children()[s - 1]],)
        for packet in self._packets(messages):
            self._port.send(destination, packet)

    def _packets(self, messages: list[CausalMessage]) -> Iterator[Packet]:
        """Yield `messages` in as few packets as they fit into."""
        start = 0
        size = HEADER_BYTES
        for end, message in enumerate(messages):
            more = message_bytes(message)
            if end > start and size + more > PACKET_BYTES:
                self.tally.full += 1
                self.tally.count(end - start, size)
                yield Packet(tuple(messages[start:end]))
                start = end
                size = HEADER_BYTES
            size += more
        self.tally.count(len(messages) - start, size)
        yield Packet(tuple(messages[start:]))

    @override
    def tables(self) -> dict[str, int]:
        """Return the size of each table that must be empty when the protocol is idle."""
        return {"held": len(self._delayed), "held_dots": len(self._delayed_dots), "beyond": len(self._beyond)}


class AggregatingSingleTree(AggregatingTree):
    """Causal aggregation over one tree, rooted at the first member, to which every source sends its messages."""

    __slots__ = ()

    @override
    def broadcast(self, message: BroadcastMessage) -> None:
        assert isinstance(message, CausalMessage)
        membership = self._membership
        if membership.slot == ROOT:
            self._accept(ROOT, (message,))
            return
        self.tally.count(1, HEADER_BYTES + message_bytes(message))
        self._port.send((membership.roster.names[ROOT],), Packet((message,)))

    @override
    def _height(self, slot: int) -> int:
        return super()._height(ROOT)

    @override
    def _check(self, sender: ProcessId, message: CausalMessage) -> None:
        """Allow an own message to come back from the root, since this process's children need it."""
        if message.origin == self._membership.name and self._membership.slot == ROOT:
            super()._check(sender, message)
        if self._membership.slot == ROOT and message.origin != sender:
            raise ProtocolViolationError(f"{sender!r} sent a message of {message.origin!r} to the root")

    @override
    def _serves(self, slot: int, s: int) -> bool:
        # A child already has the messages that it has broadcast, so no later message needs to wait for them to be sent
        # to that child.
        return slot != self._membership.children()[s - 1] and super()._serves(slot, s)
