"""The graph of dots of one process: the dots that have arrived and are still needed, and those that are awaited.

The `ledger` owns the graph, and the ordering decides on delivery from it. `DotGraph` states its invariants.
"""

from bisect import bisect_right, insort
from collections.abc import Collection, Iterable, Iterator, Mapping
from itertools import chain, repeat
from operator import attrgetter
from typing import Final, override

from causalcast.model import ProcessId, RawDot
from causalcast.protocols.ordering.fixed_tcb_graph import DELIVERED, RECEIVED, SLOT, STABLE
from causalcast.protocols.ordering.lanes import Lanes
from causalcast.protocols.tcb.wire.messages import (
    DotNode,
    Dotted,
    DottedMessage,
    TransferredNode,
    column_of,
    columns_of,
    member_of,
)
from causalcast.protocols.tcb.wire.spans import SpanNode, StablePart

RESTORED: Final = -(2**62)
"""An offset that sorts a node restored from a backlog page or state transfer before all others in delivery order."""


class DotGraph:
    """The causal graph: the dots that are not stable here, or whose `Stable` event the application has not consumed.

    A *slot* is a node for a dot that is awaited and has not arrived. Invariants: edges (`succ`) lead only from
    undelivered nodes to the nodes that wait for them, and `waits` counts the edges into a node. `pending` counts the
    `RECEIVED` nodes, and has no entry 0.

    A delivered message has a node among the `singles`, or is in one of the `spans`. A reader of `nodes` need not know
    of spans, because that property unfolds them. Unfolding changes nothing but speed, so it may happen at any time.
    """

    __slots__ = ("_witnesses", "growing", "payloadless", "pending", "singles", "spans")

    def __init__(self) -> None:
        self.singles: dict[RawDot, DotNode] = {}
        """The graph nodes of the dots outside any batch, including all membership changes and undelivered dots."""
        self.spans: dict[str, list[SpanNode]] = {}
        """For each origin, its spans (batches of consecutive messages) in order. No span and no list is empty."""
        self.growing: SpanNode | None = None
        """The open span (batch of consecutive messages) that this process's next message may extend."""
        self._witnesses: dict[ProcessId, RawDot] = {}
        """A cache for `has_of`: for each queried member, one of its dots that was in the graph at the last query."""
        self.pending: dict[ProcessId, int] = {}
        """The number of each member's dots that have arrived and are not yet delivered."""
        self.payloadless: dict[ProcessId, int] = {}
        """For each origin, the counter up to which messages may lack their payload.

        Payloads are missing only in a state that was converted from the fixed-group `tcb`; see `earlier.fixed_tcb`.
        """

    @override
    def __getstate__(self) -> tuple[object, ...]:
        # The state-space explorer compares states by this value, so it omits `_witnesses`, which is only a cache.
        return (self.singles, self.pending, self.spans, self.growing) if self.spans else (self.singles, self.pending)

    @property
    def size(self) -> int:
        """The number of dots in the graph, including placeholders for dots that have not arrived."""
        return len(self.singles) + sum(len(span.tags) for spans in self.spans.values() for span in spans)

    @property
    def nodes(self) -> dict[RawDot, DotNode]:
        """The nodes of all dots. Reading this property expands all batches (spans) into single nodes."""
        if self.spans:
            for node in self._nodes_of_spans():
                self.singles[node.column, node.counter] = node
            self.spans.clear()
            self.growing = None
        return self.singles

    def read_nodes(self) -> list[DotNode]:
        """Return a read-only node for every dot, without expanding the graph's batches (spans) in place."""
        return [*self.singles.values(), *self._nodes_of_spans()]

    def _nodes_of_spans(self) -> list[DotNode]:
        spans = chain.from_iterable(self.spans.values())
        return [span.node(counter) for span in spans for counter in range(span.first, span.last + 1)]

    def enter_span(self, span: SpanNode) -> None:
        """Add the batch `span` to the graph, which must not contain any of its messages yet."""
        insort(self.spans.setdefault(span.column, []), span, key=_first_of)

    def cut_spans(self, column: str, after: int, last: int) -> list[SpanNode]:
        """Remove and return the unstable batched messages of the sequence `column` with `after < counter <= last`."""
        cut = []
        kept = []
        for span in self.spans.pop(column, ()):
            start = max(span.first, after + 1, span.stable + 1)
            end = min(span.last, last)
            if start > end:
                kept.append(span)
                continue
            cut.append(span.part(start, end))
            if start > span.first:
                kept.append(span.part(span.first, start - 1))
            if end < span.last:
                kept.append(span.part(end + 1, span.last))
            if span is self.growing:
                self.growing = None
        if kept:
            self.spans[column] = kept
        return cut

    def span_of(self, column: str, counter: int) -> SpanNode | None:
        """Return the span (batch of consecutive messages) that contains the given dot, or `None`."""
        spans = self.spans.get(column)
        if spans is None:
            return None
        span = spans[bisect_right(spans, counter, key=_first_of) - 1]
        return span if 0 <= counter - span.first < len(span.tags) else None

    def find(self, dot: RawDot) -> DotNode | None:
        """Return a read-only node for `dot`, or `None`, without expanding the graph's batches (spans) in place."""
        node = self.singles.get(dot)
        if node is None and self.spans and (span := self.span_of(*dot)) is not None:
            return span.node(dot[1])
        return node

    def leave_span(self, column: str, last: int, count: int) -> DotNode | None:
        """Remove `count` stable messages up to `last` from the start of the column's first span (batch).

        Return a node for the last removed message, or `None` if the first span does not begin with these messages.
        """
        spans = self.spans.get(column)
        if spans is None or spans[0].first != last - count + 1 or len(spans[0].tags) < count:
            return None
        span = spans[0]
        floor = span.drop_through(last)
        if not span.tags:
            del spans[0]
            if not spans:
                del self.spans[column]
            if span is self.growing:
                self.growing = None
        return floor

    def newly_stable(self, column: str, after: int, last: int) -> Iterator[DotNode | StablePart]:
        """Yield the dots of the sequence `column` with `after < counter <= last`, marking batched ones as stable."""
        for span in self._spans_between(column, after, last):
            yield from self.singles_between(column, after, span.first - 1)
            yield span.stable_through(last)
            after = span.stable
        yield from self.singles_between(column, after, last)

    def unreported(self, stable: Mapping[str, int]) -> list[DotNode | StablePart]:
        """Return the dots within the version vector `stable` that have not been reported as causally stable yet.

        Batched messages among them are marked as stable now, and the caller marks the others.
        """
        nodes = self.singles.values()
        spans = chain.from_iterable(self.spans.values())
        due = [span for span in spans if max(span.first - 1, span.stable) < min(span.last, stable[span.column])]
        return [
            *[node for node in nodes if node.stage == DELIVERED and node.counter <= stable[node.column]],
            *[span.stable_through(stable[span.column]) for span in due],
        ]

    def parts_between(self, column: str, after: int, last: int) -> Iterator[DotNode | SpanNode]:
        """Yield read-only nodes and batches for the dots of the sequence `column` with `after < counter <= last`."""
        for span in self._spans_between(column, after, last):
            yield from self.singles_between(column, after, span.first - 1)
            part = span.part(max(span.first, after + 1), min(span.last, last))
            yield part
            after = part.last
        yield from self.singles_between(column, after, last)

    def _spans_between(self, column: str, after: int, last: int) -> list[SpanNode]:
        spans = self.spans.get(column, []) if after < last else []
        begin = max(bisect_right(spans, after + 1, key=_first_of) - 1, 0)
        return [span for span in spans[begin : bisect_right(spans, last, key=_first_of)] if span.last > after]

    def enter(self, node: DotNode) -> DotNode:
        """Add `node` to the causal graph, and return it."""
        self.singles[node.column, node.counter] = node
        return node

    def leave(self, node: DotNode) -> None:
        """Remove `node` from the causal graph."""
        del self.singles[node.column, node.counter]

    def receive(self, message: Dotted) -> DotNode | None:
        """Add a received dot to the graph and return its node, or `None` if a dot with this id arrived before."""
        dot = column_of(message), message.counter
        node = self.singles.get(dot)
        if node is None:
            node = self.enter(DotNode(*dot, RECEIVED))
        elif node.stage == SLOT:
            node.stage = RECEIVED
        else:
            return None
        node.kept = message
        self.increment_pending(message.origin)
        return node

    def queue_up(self, message: DottedMessage) -> bool:
        """Add `message` as blocked if it is new and depends only on its origin's previous, blocked message.

        Return whether it was added. This combines `receive` and `wait`.
        """
        origin = message.origin
        counter = message.counter
        dot = origin, counter
        previous = origin, counter - 1
        before = self.singles.get(previous)
        if before is None or before.stage != RECEIVED or message.context != (previous,) or dot in self.singles:
            return False
        node = DotNode(origin, counter, RECEIVED, 1, 0, 0, None, message)
        self.singles[dot] = node
        before.succ = [*before.succ, node] if before.succ else [node]
        self.pending[origin] += 1
        return True

    def increment_pending(self, origin: ProcessId) -> None:
        """Count a dot of `origin` that has arrived and is not delivered."""
        self.pending[origin] = self.pending.get(origin, 0) + 1

    def decrement_pending(self, origin: ProcessId) -> None:
        """Stop counting a dot of `origin`, because it is delivered or dropped."""
        left = self.pending[origin] - 1
        if left:
            self.pending[origin] = left
        else:
            del self.pending[origin]

    def wait(self, node: DotNode, dot: RawDot) -> None:
        """Block `node` on the undelivered `dot`, and add a placeholder node for `dot` if it has not arrived."""
        before = self.singles.get(dot)
        if before is None:
            before = self.enter(DotNode(*dot, SLOT))
        node.waits += 1
        if before.succ is None:
            before.succ = [node]
        else:
            before.succ.append(node)

    def of(self, dots: Iterable[RawDot]) -> list[DotNode]:
        """Return the nodes of `dots`, skipping any dot that is absent or stored in a batch (span)."""
        return list(filter(None, map(self.singles.get, dots)))

    def singles_between(self, column: str, after: int, last: int) -> Iterator[DotNode]:
        """Iterate over the unbatched nodes of the dot sequence `column` with `after < counter <= last`."""
        return filter(None, map(self.singles.get, zip(repeat(column), range(after + 1, last + 1))))

    def in_order(self) -> list[DotNode]:
        """Return all nodes of the causal graph, in order of delivery."""
        return sorted(self.nodes.values(), key=index_of)

    def has_of(self, name: ProcessId) -> bool:
        """Whether the graph contains a dot of the member `name`.

        The caller polls until no such dot is left. The dot that came last stays longest, so it is remembered as a
        witness, and the graph is walked only when the witness has gone.
        """
        if name in self.spans or self._witnesses.get(name) in self.singles:
            return True
        columns = columns_of(name)
        witness = next((dot for dot in reversed(self.singles) if dot[0] in columns), None)
        if witness is None:
            self._witnesses.pop(name, None)
            return False
        self._witnesses[name] = witness
        return True

    def dots_of(self, names: Collection[ProcessId], without: Collection[RawDot]) -> tuple[Dotted, ...]:
        """Return the graph's dots of the members `names` that have their payload, except the dots in `without`."""
        columns = {column for name in names for column in columns_of(name)}
        dots = sorted(
            dot
            for dot in self.nodes
            if dot[0] in columns and dot not in without and dot[1] > self.payloadless.get(dot[0], 0)
        )
        return tuple(filter(None, (self.singles[dot].message for dot in dots)))

    def refuse(self, node: DotNode) -> None:
        """Drop the dot of `node` as if it had never arrived. A placeholder remains if other nodes wait for it."""
        self.decrement_pending(member_of(node.column))
        node.stage = SLOT
        node.kept = None
        if not node.succ:
            self.leave(node)

    def withdraw(self, node: DotNode) -> None:
        """Drop a blocked node as if its dot had never arrived, and remove the edges from its missing causes."""
        assert node.message is not None
        for before in self.of({*node.message.context, (node.column, node.counter - 1)}):
            if before.succ:
                before.succ = [after for after in before.succ if after is not node]
                if not before.succ and before.stage == SLOT:
                    self.leave(before)
        node.waits = 0
        self.refuse(node)

    def undeliverable(self, names: Collection[ProcessId], undecided: Collection[ProcessId]) -> list[DotNode]:
        """Return the nodes that can never be delivered, given that all eviction reports on `names` are delivered.

        These are the slots of `names`, and all that waits for them. They are also the dots of `names` that wait for a
        slot of a surviving member, meaning a member not in `undecided`. That member's report follows all its dots that
        `names` have seen, so such a dot was made on another history.
        """
        slots = [node for node in self.singles.values() if node.stage == SLOT]
        others = _with_successors([node for node in slots if member_of(node.column) not in undecided])
        return _with_successors([node for node in (*slots, *others) if member_of(node.column) in names])

    def past_of_waiting(self, names: Collection[ProcessId]) -> dict[str, int]:
        """Return the version vector of the dots known to precede a blocked dot of the members `names`. O(n log n)."""
        unvisited: dict[str, list[Dotted]] = {}
        found = []
        for dot in sorted(self.received(), key=attrgetter("counter"), reverse=True):
            if dot.origin in names:
                found.append(dot)
            else:
                unvisited.setdefault(column_of(dot), []).append(dot)
        past: dict[str, int] = {}
        for dot in found:
            for column, counter in dot.context:
                past[column] = max(counter, past.get(column, 0))
                earlier = unvisited.get(column)
                while earlier and earlier[-1].counter <= counter:
                    found.append(earlier.pop())
        return past

    def waiting(self, names: Collection[ProcessId]) -> list[DotNode]:
        """Return the graph nodes of the dots from the members `names` that have arrived and are not delivered."""
        return [node for node in self.singles.values() if node.stage == RECEIVED and member_of(node.column) in names]

    def transferred(self, lanes: Lanes) -> tuple[TransferredNode, ...]:
        """Return the graph's delivered dots in order of delivery, for the state transfer to a joiner."""
        return tuple(
            TransferredNode(node.message, lanes.unpack(node.past), node.stage == STABLE)
            for node in self.in_order()
            if node.stage >= DELIVERED and node.message is not None
        )

    def received(self) -> tuple[Dotted, ...]:
        """The dots that have arrived and are not delivered."""
        return tuple(
            node.message for node in self.singles.values() if node.stage == RECEIVED and node.message is not None
        )

    def drop(self, nodes: Collection[DotNode]) -> None:
        """Remove `nodes`, which will never be delivered, and the placeholder nodes that only they waited for."""
        gone = set(map(id, nodes))
        for node in nodes:
            self.leave(node)
            if node.message is not None:
                self.decrement_pending(node.message.origin)
        for node in list(self.singles.values()):
            if node.succ is not None:
                node.succ = [after for after in node.succ if id(after) not in gone]
                if not node.succ and node.stage == SLOT:
                    self.leave(node)


def _with_successors(nodes: list[DotNode]) -> list[DotNode]:
    """Return `nodes` and every node that is directly or transitively blocked on any of them."""
    found = list({id(node): node for node in nodes}.values())
    seen = set(map(id, found))
    for node in found:
        for after in node.succ or ():
            if id(after) not in seen:
                seen.add(id(after))
                found.append(after)
    return found


index_of: Final = attrgetter("index")
_first_of: Final = attrgetter("first")
