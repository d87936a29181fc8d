"""What a process of `tcb-dynamic` knows, and what membership, joiners, journal and laboratory ask of it.

Source: Younes 2023, algorithms 12 and 13, chapter 6. What it does with messages is in `tcb_dynamic`.
"""

from __future__ import annotations

from heapq import merge
from typing import TYPE_CHECKING, Final

from causalcast.model import Message, Tag
from causalcast.model.view import View
from causalcast.protocols.membership.dot_snapshot import membership_state, restore_membership
from causalcast.protocols.ordering.base import Ordering
from causalcast.protocols.ordering.meter import Meter
from causalcast.protocols.ordering.tcb_dynamic_backlog import Backlog, Contents, is_within
from causalcast.protocols.ordering.tcb_dynamic_contexts import Contexts
from causalcast.protocols.ordering.tcb_dynamic_graph import DotGraph, index_of
from causalcast.protocols.ordering.tcb_dynamic_messages import (
    DotNode,
    Dotted,
    DottedMessage,
    ForgetDot,
    Spoken,
    Transfer,
    column_of,
    columns_of,
)
from causalcast.protocols.ordering.tcb_dynamic_phantoms import Phantoms
from causalcast.protocols.ordering.tcb_dynamic_snapshot import (
    DynamicState,
    decode_state,
    encode_state,
    nodes_state,
    restore_nodes,
    restore_vectors,
    tag_of,
    vectors_state,
)
from causalcast.protocols.ordering.tcb_dynamic_vectors import Vectors
from causalcast.protocols.ordering.tcb_graph import DELIVERED, RECEIVED, SLOT, STABLE

if TYPE_CHECKING:
    from collections.abc import Collection, Iterable, Iterator, Mapping

    from causalcast.model import ProcessId, RawDot
    from causalcast.protocols.membership.dots import DotMembership
    from causalcast.protocols.ordering.tcb_dynamic_messages import TransferredEviction, TransferredMember
    from causalcast.protocols.ordering.tcb_dynamic_vectors import Span
    from causalcast.protocols.port import BroadcastMessage, Port

RESTORED: Final = -(2**62)
"""Added to the index of a node that returns from a page: it precedes every node that stayed in memory."""


class DottedOrdering(Ordering):
    """The tables of one process: what it has taken, what it has, and what the others were heard to have."""

    def __init__(self, port: Port, membership: DotMembership) -> None:
        roster = membership.roster
        self._membership = membership
        self._me = membership.name
        self._mine = columns_of(self._me)
        # The application's side: what it has taken.
        self._contexts = Contexts()
        """The dots it has taken that no other dot it has taken has in its past."""
        self._meter = Meter()
        self._vectors = Vectors(View(roster, roster.topic, 0, roster.group), self._meter)
        self.taken: dict[str, int] = dict.fromkeys(self._vectors.view.columns, 0)
        """By column, in the order of the vectors."""
        self._hidden: list[DotNode] = []
        """Delivered dots that are no messages, with something untaken in their past; in order of delivery."""
        self._apart: dict[RawDot, tuple[RawDot, ...]] = {}
        """The contexts of delivered messages that are not taken, where those of their tags differ."""
        self.phantoms = Phantoms(port, len(roster))
        self._idle = self.phantoms.idle
        # The middleware's side.
        self.graph = DotGraph()
        self.backlog = Backlog()
        self.delivered = dict(self.taken)
        self._last: dict[ProcessId, tuple[RawDot]] = {}
        """By other member, the context of what follows only its last message, if that was delivered since the start."""
        self._deliveries = 0
        self.count(roster.others(self._me))

    def _leave_graph(self, node: DotNode) -> None:
        self.graph.leave(node)
        if isinstance(node.message, ForgetDot) and node.stage == STABLE:
            self._membership.may_forget(node.message)

    def _tag(self, message: DottedMessage, past: int) -> Tag:
        return tag_of(message, self._vectors.messages(past), self._vectors.view)

    def _past(self, past: int, context: Iterable[RawDot]) -> int:
        """The join of `past`, which a member was heard to have, and the pasts of the delivered dots of `context`."""
        vectors, nodes = self._vectors, self.graph.nodes
        pasts = []
        for dot in context:
            node = nodes.get(dot)
            if node is not None:
                pasts.append(node.past)
            elif self.backlog.pages and vectors.count(past, dot[0]) < dot[1]:
                pasts.append(vectors.packed(self.backlog.past(dot)))
        self._meter.count += vectors.lanes.words * len(pasts)
        return vectors.lanes.join(past, pasts)

    def _report(self, stable: Iterable[Span]) -> None:
        """These dots are stable now; all that precedes them is stable already or among them."""
        if self.backlog.pages:
            self._membership.votes.count_again()
            self.release()
            return
        nodes: list[DotNode] = []
        for column, after, last in stable:
            if last != after + 1:
                nodes += self.graph.between(column, after, last)
            elif node := self.graph.nodes.get((column, last)):
                nodes.append(node)
        self._tell(nodes)

    def _tell(self, nodes: list[DotNode]) -> None:
        tell = self._membership.news.stable
        if len(nodes) > 1:
            nodes.sort(key=index_of)
        for node in nodes:
            node.stage = STABLE
            tag = node.tag
            if tag is not None:
                tell(tag, kept.topic if type(kept := node.kept) is DottedMessage else "")
                continue
            self._membership.votes.count_again()
            if node.taken:
                self._leave_graph(node)

    # ------------------------------------------------------------------ the backlog

    def _mark(self) -> None:
        """Mark what is taken, and move the oldest unstable messages to pages if there are too many."""
        membership, backlog, vectors = self._membership, self.backlog, self._vectors
        if membership.first_rules:
            return
        # Two pages out for each one in, so that the backlog ends under any load.
        self._release_page()
        self._release_page()
        stable = vectors.by_column()
        absence = bool(membership.repair.parked) or membership.repair.is_fetching
        for mark in backlog.mark(self.taken, stable, absence=absence):
            start = backlog.pages[-1].mark if backlog.pages else stable
            spans = (self.graph.between(column, start.get(column, 0), mark.get(column, 0)) for column in stable)
            nodes = sorted([node for span in spans for node in span if node.stage == DELIVERED], key=index_of)
            dots = [message for node in nodes if (message := node.message)]
            pasts = [vectors.lanes.unpack(node.past) for node in nodes]
            backlog.append(mark, Contents(vectors.view.column_names, dots, pasts))
            for dot in dots:
                # The membership's own dots are few, and it looks them up: they stay in the graph as well.
                if type(dot) is DottedMessage:
                    del self.graph.nodes[dot.origin, dot.counter]

    def release(self) -> None:
        """Tell the application of the next stable page, once it has taken the events of the last one.

        While there are pages, no node in memory is reported stable: its causes come first.
        """
        while self.backlog.last_told is None and self._release_page():
            pass

    def _release_page(self) -> bool:
        backlog = self.backlog
        if not backlog.pages or not self._membership.speaks:
            return False
        page, stable = backlog.pages[0], self._vectors.by_column()
        if not is_within(page.mark, stable):
            return False
        unseen = {column: backlog.unseen.get(column, 0) for column in stable}
        nodes = [] if is_within(page.mark, unseen) else self._restore_page(backlog.read(page), unseen)
        backlog.drop_oldest()
        self._tell(nodes)
        if not backlog.pages:
            backlog.last_told = None
            rest = self.graph.nodes.values()
            self._tell([node for node in rest if node.stage == DELIVERED and node.counter <= stable[node.column]])
        elif nodes:
            backlog.last_told = nodes[-1].column, nodes[-1].counter
        return True

    def _restore_page(self, contents: Contents, unseen: Mapping[str, int]) -> list[DotNode]:
        """Put the messages of a page back into the graph. Nobody was forgotten since, so today's view fits them."""
        view, pack, graph = self._vectors.view, self._vectors.lanes.pack, self.graph.nodes
        pasts, members = contents.pasts, len(view)
        if contents.columns != view.column_names:
            named = (dict(zip(contents.columns, past, strict=True)) for past in pasts)
            pasts = [tuple([past.get(column, 0) for column in view.columns]) for past in named]
        nodes = []
        for index, (dot, past) in enumerate(zip(contents.dots, pasts, strict=True), RESTORED + self._deliveries):
            if type(dot) is DottedMessage and dot.counter > unseen[dot.origin]:
                tag = Tag(dot.origin, dot.counter, dot.context if dot.seen is None else dot.seen, past[:members], view)
                node = DotNode(dot.origin, dot.counter, DELIVERED, 0, index, pack(past), tag, dot)
                graph[dot.origin, dot.counter] = node
                nodes.append(node)
        self._deliveries += len(pasts)
        return nodes

    def _beyond(self, have: Mapping[str, int], last: Mapping[str, int]) -> Iterator[Dotted]:
        """The dots above `have`, in causal order: all in pages, and those in memory up to `last`."""
        have = {column: max(count, self.graph.hollow.get(column, 0)) for column, count in have.items()}
        yield from self.backlog.beyond(have)
        paged = self.backlog.pages[-1].mark if self.backlog.pages else {}
        spans = [self.graph.between(column, max(have[column], paged.get(column, 0)), last[column]) for column in last]
        yield from filter(None, (node.message for node in merge(*spans, key=index_of)))

    def lacked_by(self, name: ProcessId, delivered: Mapping[str, int]) -> Iterator[Dotted]:
        """The dots here that the member `name`, which has so much `delivered`, lacks; in causal order."""
        membership, vectors = self._membership, self._vectors
        # A wrong state from the contact may have no vector for a member; what is stable, every member has.
        heard = vectors.by_column(vectors.heard[name]) if name in vectors.heard else vectors.by_column()
        have = {column: max(count, delivered.get(column, 0)) for column, count in heard.items()}
        # Everybody has all of a member that is being forgotten, and may not name it any more.
        for member in (name, *(each for each in membership.gone if membership.others[each].forgetting)):
            have.update((column, self.delivered[column]) for column in columns_of(member))
        if not membership.leaving:
            return self._beyond(have, self.delivered)
        # A leaver takes no part in evictions, so it must not spread what its leave does not follow.
        leave = self.graph.nodes.get((self._mine[1], self.taken[self._mine[1]]))
        return iter(()) if leave is None else self._beyond(have, vectors.by_column(leave.past))

    def own_messages(self, after: int = 0) -> Iterator[Message]:
        """This process's messages with counters above `after` that are not stable, in order."""
        me = self._me
        have = {**self.delivered, me: max(after, self.taken[me] - self.unstable)}
        for dot in self._beyond(have, self.delivered):
            assert isinstance(dot, DottedMessage)
            yield Message(dot.payload, self._tag(dot, self._past(0, [(me, dot.counter)])), dot.topic)

    # ------------------------------------------------------------------ what the membership asks and decides

    @property
    def is_level(self) -> bool:
        """Whether the application has taken all that is delivered here."""
        return self.taken == self.delivered

    @property
    def has_hidden(self) -> bool:
        """Whether a delivered dot that is no message is not taken."""
        return bool(self._hidden)

    def count(self, members: Iterable[ProcessId]) -> None:
        """From now on `members` are those whose word stability waits for; those not heard have nothing."""
        heard = self._vectors.heard
        self._vectors.heard = {name: heard.get(name, 0) for name in members}
        self._vectors.recount()
        self._report(self._vectors.settle(self.delivered))

    def add(self, name: ProcessId, past: int, epoch: int) -> None:
        """`name` has joined with `past`, in `epoch`; who is counted is not changed otherwise."""
        for column in columns_of(name):
            self.taken[column] = self.delivered[column] = 0
        heard = {**self._vectors.heard, name: past}
        self._vectors.heard = heard
        self._rename(self._vectors.view.with_member(name, epoch))

    def forget(self, names: Collection[ProcessId], epoch: int) -> None:
        """Nothing names these any more."""
        for name in names:
            for column in columns_of(name):
                del self.taken[column], self.delivered[column]
            self._last.pop(name, None)
            self.graph.hollow.pop(name, None)
            self.phantoms.forget(name)
        self._rename(self._vectors.view.without(names, epoch))

    def _rename(self, view: View) -> None:
        self._vectors.rename(view, self.graph.nodes.values())
        columns = self._vectors.view.columns
        self.taken = {column: self.taken[column] for column in columns}
        self.delivered = {column: self.delivered[column] for column in columns}
        self._idle.members(len(view))

    def is_in(self, past: int, dot: RawDot) -> bool:
        """Whether `dot`, which is delivered here, is in `past`; what is of a forgotten member is in all."""
        return dot[0] not in self.delivered or self._vectors.count(past, dot[0]) >= dot[1]

    def own_since(self, name: ProcessId) -> Iterator[Dotted]:
        """This process's dots that `name` was not heard to have, in order."""
        heard = self._vectors.by_column(self._vectors.heard.get(name))
        return self._beyond({**self.delivered, **{column: heard[column] for column in self._mine}}, self.delivered)

    def gaps(self) -> set[str]:
        """The columns in which something here waits for a dot, and whose next dot has not come."""
        nodes, delivered = self.graph.nodes, self.delivered
        named = [dot for phantom in self.phantoms.waiting.values() for dot in phantom.context]
        if self.graph.pending:
            named += [dot for dot, node in nodes.items() if node.stage == SLOT]
        missing = {column for column, counter in named if delivered.get(column, 0) < counter}
        following = self.graph.of((column, delivered.get(column, 0) + 1) for column in missing)
        return missing - {node.column for node in following if node.stage == RECEIVED}

    def unstable_changes(self) -> list[Dotted]:
        """The delivered dots of the membership that are not stable."""
        view, stable = self._vectors.view, self._vectors.by_column()
        spans = (
            self.graph.between(each, stable[each], self.delivered[each]) for each in view.column_names[len(view) :]
        )
        return [message for span in spans for node in span if (message := node.message)]

    def follows_last(self, node: DotNode) -> bool:
        """Whether `node` follows this process's latest dot that is no message."""
        column = self._mine[1]
        return self.is_in(node.past, (column, self.taken[column]))

    def before_last(self, dots: Iterable[Dotted]) -> tuple[Dotted, ...]:
        """Those of `dots` that precede this process's latest dot that is no message, while that is not stable."""
        last = self.graph.nodes.get((self._mine[1], self.taken[self._mine[1]]))
        if last is None:
            return ()
        return tuple(dot for dot in dots if self.is_in(last.past, (column_of(dot), dot.counter)))

    # ------------------------------------------------------------------ state for a joiner

    def transfer(
        self,
        join: DotNode,
        members: tuple[TransferredMember, ...],
        evictions: tuple[TransferredEviction, ...],
        carried: tuple[RawDot, ...],
        state: bytes | None,
        copied: int,
    ) -> Transfer:
        """What a joiner that has the pages up to `copied` takes over, with `state`; this process is level."""
        vectors = self._vectors
        return Transfer(
            join=(join.column, join.counter),
            names=vectors.view.names,
            members=members,
            taken=tuple(self.taken[column] for column in vectors.view.columns),
            stable=vectors.stable,
            nodes=self.graph.transferred(vectors.lanes),
            context=self._contexts.of_dot(),
            seen=self._contexts.of_tag(),
            evictions=evictions,
            carried=carried,
            waiting=self.graph.received(),
            phantoms=tuple(self.phantoms.waiting.values()),
            state=state,
            epochs=(vectors.view.epoch, self._membership.stable_epoch, self._membership.epoch),
            born=vectors.view.born,
            backlog=self.backlog.transfer(copied),
            final_counts=tuple(self._membership.evictions.final_counts.items()),
            hollow=tuple(self.graph.hollow.items()),
        )

    def heard(self, name: ProcessId) -> tuple[int, ...]:
        """What `name` was heard to have; nothing if it is not counted."""
        past = self._vectors.heard.get(name)
        return () if past is None else self._vectors.lanes.unpack(past)

    def install(self, state: Transfer, heard: dict[ProcessId, tuple[int, ...]], *, has_state: bool) -> None:
        """Take up from `state`, with what the members that are counted were heard to have.

        `has_state`: the application has the contact's, and is told when messages in it become stable.
        """
        epoch, self._membership.stable_epoch, self._membership.epoch = state.epochs
        self._vectors = Vectors(View(state.names, "", 0, self._vectors.view.group, epoch, state.born), self._meter)
        self._vectors.fit(max(state.taken, default=0))
        lanes, columns = self._vectors.lanes, self._vectors.view.columns
        self.taken = dict(zip(columns, state.taken, strict=True))
        self.delivered = dict(self.taken)
        self._contexts.restore(state.context, state.seen)
        self._vectors.stable = state.stable
        self._vectors.heard = {name: lanes.pack(counts) for name, counts in heard.items()}
        self._vectors.recount()
        for index, each in enumerate(state.nodes):
            message, column = each.message, column_of(each.message)
            past = lanes.pack(each.counts)
            node = DotNode(column, message.counter, STABLE if each.stable else DELIVERED, 0, index, past)
            if each.stable:
                node.index += RESTORED
            node.kept = message
            if isinstance(message, DottedMessage) and has_state:
                tag = self._tag(message, past)
                node.tagged(message, tag)
                self.graph.enter(node)
                if each.stable:
                    self._membership.news.stable(tag, message.topic)
            elif not each.stable:
                # An application that took over no state has nothing of this message that could become stable.
                node.taken = True
                self.graph.enter(node)
        self._deliveries = len(state.nodes)
        self.phantoms.install(state)
        self.graph.hollow = dict(state.hollow)
        if not has_state:
            self.backlog.unseen = dict(self.taken)

    # ------------------------------------------------------------------ recovery

    def snapshot(self) -> bytes:
        """See `Recoverable`; the membership is in it."""
        nodes = self.graph.nodes.values()
        return encode_state(
            DynamicState(
                self._contexts.of_dot(),
                self._contexts.of_tag(),
                self.taken,
                self.delivered,
                self._deliveries,
                tuple((node.column, node.counter) for node in self._hidden),
                self.phantoms.snapshot(),
                vectors_state(self._vectors, nodes),
                nodes_state(nodes, self._vectors.lanes),
                membership_state(self._membership),
                self.backlog.snapshot(),
                tuple(self.graph.hollow.items()),
            )
        )

    def restore(self, snapshot: bytes) -> None:
        """See `Recoverable`."""
        state = decode_state(snapshot)
        self._contexts.restore(state.context, state.seen)
        self.taken, self.delivered = state.taken, state.delivered
        self._deliveries = state.deliveries
        views = restore_vectors(self._vectors, state.vectors)
        restore_nodes(self.graph, state.nodes, self._vectors.lanes, views)
        self._hidden = self.graph.of(state.hidden)
        self._apart = {
            (node.column, node.counter): node.kept.context
            for node in self.graph.nodes.values()
            if isinstance(node.kept, DottedMessage)
            and node.kept.seen is not None
            and node.tag is not None
            and node.counter > self.taken[node.column]
        }
        restore_membership(self._membership, state.membership)
        self.phantoms.restore(state.phantoms, len(self._vectors.view))
        self.graph.hollow = dict(state.hollow)
        if state.backlog is not None:
            self.backlog.restore(state.backlog)

    # ------------------------------------------------------------------ what the host and the laboratory ask

    def pending(self, origin: ProcessId) -> int:
        """Messages of `origin` received and not delivered."""
        return self.graph.pending.get(origin, 0)

    @property
    def unstable(self) -> int:
        """Own messages not stable here yet."""
        return self.taken[self._me] - self._vectors.stable[self._vectors.view.columns[self._me]]

    def lag(self, name: ProcessId) -> int:
        """How many own messages the member `name` is not known to have taken."""
        past = self._vectors.heard.get(name)
        return 0 if past is None else self.taken[self._me] - self._vectors.count(past, self._me)

    def progress(self, name: ProcessId) -> int:
        """How many messages of others the member `name` is known to have taken."""
        past = self._vectors.heard.get(name)
        return 0 if past is None else sum(self._vectors.messages(past)) - self._vectors.count(past, name)

    def backlog_sizes(self) -> dict[ProcessId, int]:
        """By other member, the bytes of the pages that it lacks."""
        if not self.backlog.pages:
            return {}
        have = {name: self._vectors.by_column(past) for name, past in self._vectors.heard.items()}
        return {name: sum(page.size for page in self.backlog.lacking(counts)) for name, counts in have.items()}

    def tables(self) -> dict[str, int]:
        """See `Process.tables`."""
        return {
            "graph": len(self.graph.nodes),
            "pages": len(self.backlog.pages),
            "untaken dots": len(self._hidden),
            "phantoms": len(self.phantoms.waiting),
        }

    def holders(self, dot: RawDot) -> int:
        """How many members, this one included, are known to have taken `dot`, a message (k-stability).

        A joiner counts once it has said anything: before, it may not have got the state that its join promises. Of a
        member that is forgotten all have taken all. Source: Younes 2023, future work, "K-stability".
        """
        column, counter = dot
        heard = {name: past for name, past in self._vectors.heard.items() if self._has_spoken(name)}
        if column not in self.taken:
            return len(heard) + 1
        others = sum(self._vectors.count(past, column) >= counter for past in heard.values())
        return others + (self.taken[column] >= counter)

    def _has_spoken(self, name: ProcessId) -> bool:
        return name in self.phantoms.spoken or any(self.delivered[column] for column in columns_of(name))

    def entries(self, message: BroadcastMessage) -> int:
        """The dots of its context."""
        return len(message.context) if isinstance(message, DottedMessage | Spoken) else 0

    @property
    def operations(self) -> int:
        """Edges looked at, and words of packed vectors compared."""
        return self._meter.count
