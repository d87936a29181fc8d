"""TCB for many processes in one address space, which derive the past of each message only once.

The past of a message is the same at all its receivers, and deriving it takes a step for each dot of its context. Here
the first process that delivers a message does that as `TCB` does. The others compare the result with what they have
delivered, in one step. Messages, events, their order and the count of operations are exactly those of `TCB`.
"""

from __future__ import annotations

from dataclasses import replace
from functools import lru_cache, partial
from typing import TYPE_CHECKING, Any, Final

import msgspec

from causalcast.model import Delivered, Message, RawDot, Stable, Tag
from causalcast.protocols.dissemination import Direct
from causalcast.protocols.ordering.lanes import Lanes
from causalcast.protocols.ordering.tcb import TCB
from causalcast.protocols.ordering.tcb_graph import DELIVERED, Node, Phantom

if TYPE_CHECKING:
    from causalcast.model import Event, ProcessId
    from causalcast.protocols.membership import StaticMembership
    from causalcast.protocols.ordering.tcb_graph import TaggedMessage
    from causalcast.protocols.port import Port, Timer
    from causalcast.protocols.stack import Stack

FEWEST_MEMBERS: Final = 12
"""Smaller groups gain too little."""
MOST_PASTS: Final = 8192
"""The shared table is emptied at this size; what is still under way is then derived once more."""

_lanes: Final = lru_cache(maxsize=1)(Lanes)
"""One set of masks for all processes stays in the processor's cache."""


class Past(msgspec.Struct, gc=False):
    """What a receiver has derived of one message or phantom. Vectors are packed in lanes of `width`."""

    source: Any
    """The message or phantom; it is held so that its `id` is not used again."""
    width: int
    slot: int
    counts: tuple[int, ...]
    packed: int
    context: int
    """The dots of the context as a vector."""
    dot: RawDot
    delivery: Message | None = None


def sharing(stack: Stack, members: int) -> Stack:
    """`stack` for one run without faults, in which all receivers of a message get the same object."""
    if stack.ordering is not TCB or members < FEWEST_MEMBERS:
        return stack
    # Nobody is suspected, so nothing need be kept for relaying.
    dissemination = Direct if stack.relays else stack.dissemination
    return replace(stack, dissemination=dissemination, ordering=partial(SharingTCB, {}))


class SharingTCB(TCB):
    """`TCB` with a table of pasts, by the `id` of their messages, that it shares with the other processes."""

    def __init__(
        self, shared: dict[int, Past], port: Port, membership: StaticMembership, dissemination: Direct
    ) -> None:
        super().__init__(port, membership, dissemination)
        self._shared = shared
        self._lanes = _lanes(len(self._roster))
        self._all_have = self._minima()
        self._have = self._lanes.guard
        """What is delivered, packed and with all guards set, as of `_have_at` deliveries."""
        self._have_at = 0
        self._freed = self._lanes.guard
        """What has left the graph, in the same form."""
        self._covered: dict[ProcessId, int] = {}
        """By origin, the past of its last taken message without that message: dots that must leave the context."""

    def broadcast(self, payload: bytes) -> Tag:
        self._prune()
        return super().broadcast(payload)

    def timer(self, timer: Timer) -> None:
        self._prune()
        super().timer(timer)

    def snapshot(self) -> bytes:
        self._prune()
        return super().snapshot()

    def take(self, event: Event) -> None:
        if type(event) is Delivered:
            tag = event.message.tag
            origin, counter = dot = tag.origin, tag.counter
            node = self._graph[dot]
            self._covered[origin] = node.past - self._lanes.units[node.slot]
            self._context.pop(origin, None)
            self._context[origin] = self._taken[node.slot] = counter
            if not self._idle.news:
                self._idle.took()
        elif type(event) is Stable:
            tag = event.tag
            self._freed += self._lanes.units[self._graph.pop((tag.origin, tag.counter)).slot]

    def _prune(self) -> None:
        """Reduce the context to the dots that no other taken dot has in its past."""
        covered = self._lanes.unpack(self._lanes.join(0, reversed(self._covered.values())))
        self._covered.clear()
        slots = self._slots
        self._context = {origin: count for origin, count in self._context.items() if count > covered[slots[origin]]}

    def _widen(self) -> None:
        self._prune()
        freed = self._lanes.unpack(self._freed ^ self._lanes.guard)
        super()._widen()
        self._freed = self._lanes.pack(freed) | self._lanes.guard
        self._have_at = -1

    def receive(self, message: Any) -> None:
        past, lanes = self._shared.get(id(message)), self._lanes
        if past is None or past.width != lanes.width or self._phantoms:
            super().receive(message)
            return
        slot, packed, delivery, guard = past.slot, past.packed, past.delivery, lanes.guard
        if self._have_at != self._deliveries:
            self._have, self._have_at = lanes.pack(self._delivered) | guard, self._deliveries
        have = self._have if delivery is None else self._have + lanes.units[slot]
        if (
            self._delivered[slot] != message.counter - 1
            or (have - packed) & guard != guard
            # The pasts of one member only grow, so they compare as integers.
            or (packed < self._all_have.of(slot) if delivery is None else past.dot in self._graph)
        ):
            super().receive(message)
            return
        in_graph = lanes.size - ((self._freed - past.context) & guard).bit_count()
        self._meter.count += len(message.context) + lanes.words * in_graph
        if delivery is not None:
            counter = self._delivered[slot] = message.counter
            dot = self._last[message.origin] = past.dot
            node = self._graph[dot] = Node(slot, counter, DELIVERED, 0, self._deliveries, packed, delivery.tag)
            self._unstable[slot].append(node)
            self._have = have
            self._have_at = self._deliveries = self._deliveries + 1
            self._port.deliver(delivery)
        self._heard[slot] = past.counts
        if self._all_have.put(slot, packed):
            self._settle()

    def _causes(self, message: TaggedMessage) -> tuple[list[int], list[RawDot]]:
        past, lanes = self._shared.get(id(message)), self._lanes
        if past is None or past.width != lanes.width or self._have_at != self._deliveries:
            return super()._causes(message)
        context, names, guard = past.context, self._roster.names, lanes.guard
        lacking = lanes.guarded((self._have - context) & guard ^ guard)
        delivered = lanes.size - ((self._freed - context) & guard).bit_count() - len(lacking)
        # Its own past stands in for those of its predecessors: their join is the same.
        return [past.packed] * delivered, [(names[at], context >> lanes.shifts[at] & lanes.mask) for at in lacking]

    def _check(self, message: TaggedMessage | Phantom, *, known: bool = False) -> int:
        past = self._shared.get(id(message))
        return super()._check(message, known=known) if past is None else past.slot

    def _past(
        self, slot: int, counter: int, message: TaggedMessage | Phantom, pasts: list[int]
    ) -> tuple[tuple[int, ...], int]:
        past, lanes = self._shared.get(id(message)), self._lanes
        if past is not None and past.width == lanes.width:
            self._meter.count += lanes.words * len(pasts)
            return past.counts, past.packed
        counts, packed = super()._past(slot, counter, message, pasts)
        if packed > self._all_have.of(slot):  # otherwise a later phantom was heard first, and is mixed into it
            if len(self._shared) >= MOST_PASTS:
                self._shared.clear()
            context = sum(count << lanes.shifts[self._slots[origin]] for origin, count in message.context)
            dot = message.origin, counter
            past = self._shared[id(message)] = Past(message, lanes.width, slot, counts, packed, context, dot)
            if not isinstance(message, Phantom):
                past.delivery = Message(message.payload, Tag(*dot, message.context, counts, self._roster))
        return counts, packed
