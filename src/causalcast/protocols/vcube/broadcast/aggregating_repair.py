"""Causal aggregation that keeps working when members crash.

Source: de Araujo 2019, section 6.2.2.1, leaves it open; this is ours. Algorithm 2 has no acknowledgements, and this
adds none: while no member is suspected, no further byte is sent. Trees skip a suspected member, and the next member of
its cluster serves the whole cluster. If no member of a cluster is trusted, each is sent everything directly. Messages
that were lost with a crashed member are found by comparison. A process that is told of a suspicion sends its counts to
all others (`Had`). A process that lacks some of those messages asks for them (`Lacking`), and is sent them (`Again`). A
message from a member that is already suspected goes from its receiver to all.

So a live process offers to everyone each message that it has when it learns of the last crash. A later message has
either come along a tree without the crashed members, or goes to all.

Keeps P1. Keeps P2 for the surviving members under any number of crashes and wrong suspicions, if all of them eventually
learn of each crash. A suspicion costs each process n-2 messages of n counts, and the retransmissions. Each process
keeps between `RECENT` and twice as many of each member's latest messages. A process that lacks more waits forever.

After any of these events, a process also forwards duplicates. Two members with different suspicions build different
trees, so the second sender may rely on it for more clusters than the first. The clusters shrink from hop to hop, so the
forwarding ends. A message that is delayed for a child is released when views change, and when its predecessor has
arrived and is not to be sent to that child from here.
"""

from collections.abc import Iterable, Sequence
from typing import Final, override

from causalcast.model import ProcessId, ProtocolViolationError
from causalcast.protocols.port import Port, WireMessage
from causalcast.protocols.vcube.broadcast.aggregating_tree import AggregatingTree, Packet
from causalcast.protocols.vcube.broadcast.aggregation import COUNTER_LIMIT, CausalMessage, check_message
from causalcast.protocols.vcube.topology.hypercube import everyone
from causalcast.protocols.vcube.topology.membership import VCube
from causalcast.protocols.vcube.topology.waves import members_of

RECENT: Final = 1_024
"""The minimum number of each member's latest messages that are kept for retransmission."""


class Again(WireMessage, frozen=True, array_like=True, gc=False, tag=58):
    """A packet of messages that may be duplicates, with causes before their effects."""

    messages: tuple[CausalMessage, ...]
    span: int
    """The number of the receiver's hypercube clusters (subtrees) into which it must forward the messages."""


class Had(WireMessage, frozen=True, array_like=True, gc=False, tag=59):
    """Tells the other members which messages the sender has, after it has begun to suspect a member."""

    counts: tuple[int, ...]
    """For each member, how many of its messages the sender has received without gaps."""
    beyond: tuple[int, ...]
    """The messages that the sender has received after a gap, as flattened pairs of source slot and counter."""


class Lacking(WireMessage, frozen=True, array_like=True, gc=False, tag=60):
    """A request for retransmission. `counts` says how many messages of each member the sender has without gaps."""

    counts: tuple[int, ...]


class RepairedAggregatingTree(AggregatingTree):
    """Causal aggregation over spanning trees that skip suspected members."""

    wire_types = (Packet, Again, Had, Lacking)

    __slots__ = ("_disturbed", "_recent", "_spans")

    def __init__(self, port: Port, membership: VCube) -> None:
        super().__init__(port, membership)
        self._disturbed = False
        """Whether the host or another member has ever told this process that a member is suspected to have crashed."""
        self._recent: list[list[CausalMessage] | None] = [None] * len(membership.roster)
        """By slot, each member's latest messages, which are kept for retransmission. Own messages are included."""
        self._spans: dict[tuple[int, int], int] = {}
        """For each message still to be forwarded after a suspicion, the number of clusters that it must reach."""

    # ------------------------------------------------------------------ receiving

    @override
    def receive(self, sender: ProcessId, message: WireMessage) -> None:
        """Handle a packet or a repair message from `sender`. Raises `ProtocolViolationError` if it is invalid."""
        peer = self._membership.slot_of(sender)
        if isinstance(message, Packet) and not self._disturbed:
            super().receive(sender, message)
            return
        self._disturbed = True
        match message:
            case Packet(messages):
                self._come(sender, peer, messages, self._membership.cluster(peer) - 1)
            case Again(messages, span):
                if not 0 <= span <= self._membership.dimension:
                    raise ProtocolViolationError(f"{sender!r} sent messages on into {span} clusters")
                self._come(sender, peer, messages, span)
            case Had():
                self._compare(sender, message)
            case Lacking(counts):
                self._check_counts(sender, counts)
                self._answer(sender, peer, counts)
            case _:
                raise ProtocolViolationError(f"{sender!r} sent {type(message).__name__} outside of a packet")

    def _come(self, sender: ProcessId, peer: int, messages: tuple[CausalMessage, ...], span: int) -> None:
        """Handle received `messages`, which may be duplicates, and forward them into `span` clusters."""
        membership = self._membership
        slots = membership.roster.slots
        for each in messages:
            check_message(each, membership.roster)
            self._check(sender, each)
        new = [each for each in messages if self._lacks(slots[each.origin], each.counter)]
        known = [each for each in messages if not self._lacks(slots[each.origin], each.counter)]
        for each in new:
            self.upward(each)
        to_all = not membership.correct >> peer & 1
        for each in new:
            slot = slots[each.origin]
            self._beyond.setdefault(slot, {})[each.counter] = each
            self._spans[slot, each.counter] = 0 if to_all else span
        if to_all and new:
            for name in membership.roster.others(membership.name):
                self._offer(name, [each for each in new if name not in (each.origin, sender)])
        self._pass_on(known, span)
        ready: list[CausalMessage] = []
        for each in new:
            self._advance(slots[each.origin], ready)
        self._forward(ready)

    def _lacks(self, slot: int, counter: int) -> bool:
        return counter > self._received[slot] and counter not in self._beyond.get(slot, ())

    def _pass_on(self, messages: list[CausalMessage], span: int) -> None:
        """Forward duplicate messages into `span` clusters, since their first forwarding may have covered fewer."""
        if messages:
            for s in range(1, span + 1):
                self._send(s, messages)

    # ------------------------------------------------------------------ forwarding

    @override
    def _reach(self, message: CausalMessage, slot: int) -> int:
        return self._spans.get((slot, message.counter), self._height(slot)) if self._spans else self._height(slot)

    @override
    def _forward(self, ready: list[CausalMessage]) -> None:
        slots = self._membership.roster.slots
        for message in ready:
            slot = slots[message.origin]
            recent = self._recent[slot]
            if recent is None:
                recent = []
                self._recent[slot] = recent
            recent.append(message)
            if len(recent) > 2 * RECENT:
                del recent[:RECENT]
        super()._forward(ready)
        if not self._disturbed:
            return
        children = self._membership.children()
        for message in ready:
            slot = slots[message.origin]
            reach = self._reach(message, slot)
            self._spans.pop((slot, message.counter), None)
            for s in range(1, self._membership.dimension + 1):
                if s > reach:
                    # The child gets this message by another route, so send it the messages that were delayed until this
                    # one.
                    self._send_delayed([(s, slot, message.counter)])
                elif children[s - 1] < 0:
                    self._send(s, [message])

    def _send_delayed(self, keys: Iterable[tuple[int, int, int]]) -> None:
        """Send the messages that are delayed under `keys`, and the messages that in turn wait for them."""
        slots = self._membership.roster.slots
        for key in keys:
            out: list[CausalMessage] = []
            for each in self._delayed.pop(key, ()):
                self._release(each, slots[each.origin], key[0], out)
            if out:
                self._send(key[0], out)

    @override
    def _send(self, s: int, messages: list[CausalMessage]) -> None:
        if not self._disturbed:
            super()._send(s, messages)
            return
        membership = self._membership
        names = membership.roster.names
        child = membership.children()[s - 1]
        if child >= 0:
            self._offer(names[child], messages, s - 1)
            return
        for slot in members_of(membership.block(s) & everyone(len(names))):
            self._offer(names[slot], [each for each in messages if each.origin != names[slot]])

    def _offer(self, name: ProcessId, messages: list[CausalMessage], span: int = 0) -> None:
        if messages:
            for packet in self._packets(messages):
                self._port.send((name,), Again(packet.messages, span))

    # ------------------------------------------------------------------ suspicions

    @override
    def neighbour_down(self, peer: ProcessId) -> None:
        """Route around the suspected `peer`, and tell the other members which messages this process has."""
        self._views_change()
        beyond = tuple(number for slot in self._beyond for counter in self._beyond[slot] for number in (slot, counter))
        membership = self._membership
        others = tuple(name for name in membership.roster.others(membership.name) if name != peer)
        if others:
            self._port.send(others, Had(tuple(self._received), beyond))

    @override
    def neighbour_up(self, peer: ProcessId) -> None:
        """Give `peer`, which was wrongly suspected, its position in the trees again."""
        self._views_change()

    def _views_change(self) -> None:
        self._disturbed = True
        self._heights = bytearray(len(self._membership.roster))
        self._send_delayed(list(self._delayed))

    def _compare(self, sender: ProcessId, had: Had) -> None:
        """Request the messages that the sender reports in `had` and that this process lacks."""
        self._check_counts(sender, had.counts)
        beyond = had.beyond
        members = len(self._membership.roster)
        if len(beyond) % 2 or not all(
            0 <= slot < members and 0 < counter < COUNTER_LIMIT
            for slot, counter in zip(beyond[::2], beyond[1::2], strict=True)
        ):
            raise ProtocolViolationError(f"{sender!r} cannot have {beyond}")
        lacks_a_counted_one = any(self._lacks(slot, counter) for slot, counter in enumerate(had.counts))
        if lacks_a_counted_one or any(map(self._lacks, beyond[::2], beyond[1::2])):
            self._port.send((sender,), Lacking(tuple(self._received)))

    def _check_counts(self, sender: ProcessId, counts: Sequence[int]) -> None:
        membership = self._membership
        is_vector = len(counts) == len(membership.roster) and all(0 <= count < COUNTER_LIMIT for count in counts)
        if not is_vector or counts[membership.slot] > self._received[membership.slot]:
            raise ProtocolViolationError(
                f"{sender!r} cannot have {counts} messages of {len(membership.roster)} members"
            )

    def _answer(self, sender: ProcessId, peer: int, counts: Sequence[int]) -> None:
        """Retransmit to `sender` the kept messages whose counters exceed its `counts`."""
        for slot, recent in enumerate(self._recent):
            if slot != peer:
                kept = [*(recent or ()), *self._beyond.get(slot, {}).values()]
                self._offer(sender, [each for each in kept if each.counter > counts[slot]])

    @override
    def tables(self) -> dict[str, int]:
        """Return the size of each table that must be empty when the protocol is idle."""
        return {**super().tables(), "spans": len(self._spans)}
