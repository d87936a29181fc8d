"""TCB with members that come and go: tagged causal delivery and stability over the graph of dots.

Source: Younes 2023, algorithms 12 (client) and 13 (middleware), chapter 6; `docs/tcb-dynamic.md` specifies what is
done. Keeps P1 to P8. Per message on the wire: one dot and the dots of its immediate predecessors. Per process: a node
per unstable message with its payload, a vector of two counts per member.

Theory of operation. Everything about delivery, stability and tags is as in `tcb`. Joins, leaves, evictions and
forgettings are dots in the same graph, in a column of their own per member: see `tcb_dynamic_messages`. The membership
(`membership/dots.py`) hears of them when they are delivered here, and when they are *taken*: these dots are no events
of the application, and are taken as soon as all in their past is.

Departures from `tcb`:

* A context may name a process that is not known yet: it waits, by number of missing predecessors instead of a bit for
  each origin.
* Payloads are kept until their dot is stable and the application knows: a member that is evicted cannot repeat them.
  Old ones move to pages (`tcb_dynamic_backlog`); a member that lacks some fetches them (`membership/dot_repair.py`).
* A topic is a label on a message: all topics share one order and one counter.
* A phantom says how many dots its origin had made, and phantoms older than the last one used are dropped.
"""

from __future__ import annotations

from itertools import chain, groupby
from operator import attrgetter
from typing import TYPE_CHECKING, ClassVar, TypeVar

from causalcast.model import Delivered, Message, ProtocolViolationError, RawDot, Stable, Subscribed, Tag
from causalcast.protocols.membership.dot_records import LEAVING, MEMBER
from causalcast.protocols.ordering.tcb_dynamic_backlog import DOT_WEIGHT
from causalcast.protocols.ordering.tcb_dynamic_base import DottedOrdering
from causalcast.protocols.ordering.tcb_dynamic_messages import (
    DotNode,
    Dotted,
    DottedMessage,
    EvictDot,
    ForgetDot,
    JoinDot,
    LeaveDot,
    Spoken,
    column_of,
    is_process_name,
)
from causalcast.protocols.ordering.tcb_graph import DELIVERED, RECEIVED, STABLE
from causalcast.protocols.topics import check_topic

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator

    from causalcast.model import Event, ProcessId
    from causalcast.protocols.dissemination import Direct
    from causalcast.protocols.membership.dots import DotMembership
    from causalcast.protocols.port import BroadcastMessage, Port, Timer, WireMessage

M = TypeVar("M", bound="WireMessage")


class DynamicTCB(DottedOrdering):
    """Tagged causal delivery with stability among members that come and go, for one process."""

    wire_types: ClassVar[tuple[type[BroadcastMessage], ...]] = (
        DottedMessage,
        JoinDot,
        LeaveDot,
        EvictDot,
        ForgetDot,
        Spoken,
    )

    def __init__(self, port: Port, membership: DotMembership, dissemination: Direct) -> None:
        super().__init__(port, membership)
        self._dissemination = dissemination
        self._catching_up = False
        membership.ordering = self

    # ------------------------------------------------------------------ the application's side

    def start(self) -> None:
        """Nothing to do: a joiner begins with what is transferred to it."""

    def broadcast(self, payload: bytes, topic: str = "") -> Tag:
        """Tag `payload` from what the application has taken, and send it; raises `NotAMemberError`, `TopicError`."""
        membership = self._membership
        if membership.state != MEMBER:
            membership.check_member()
        if topic:
            check_topic(topic)
        me, vectors, backlog = self._me, self._vectors, self.backlog
        counter = self.taken[me] + 1
        context, seen = self._contexts.speak(me, counter)
        message = DottedMessage(me, counter, context, payload, seen, topic)
        # Where it follows only the last one, nothing was taken since.
        last = self.graph.nodes.get(context[0]) if context == ((me, counter - 1),) else None
        node = self._add_own(message, me, last)
        view = vectors.view
        node.tag = tag = Tag(me, counter, context if seen is None else seen, vectors.lanes.head(node.past), view)
        if seen is None and not topic:
            node.kept = payload
        self._send(message)
        backlog.room -= DOT_WEIGHT + len(payload)
        if backlog.room <= 0:
            self._mark()
        return tag

    def subscribe(self, topic: str) -> None:
        """Every member gets every topic, so the subscription is complete at once. Raises `TopicError`."""
        check_topic(topic)
        self._membership.port.announce(Subscribed(topic))

    def emit(self, dot: Callable[[int, tuple[RawDot, ...]], Dotted]) -> DotNode:
        """Make a dot of another kind, deliver and take it here, and send it; `dot` is given counter and context."""
        column = self._mine[1]
        message = dot(self.taken[column] + 1, self._contexts.of_dot())
        self._contexts.emitted(column, message.counter)
        node = self._add_own(message, column)
        node.taken = True
        self._send(message)
        self._membership.delivered(message, node)
        self._membership.taken(message)
        return node

    def _add_own(self, message: Dotted, column: str, last: DotNode | None = None) -> DotNode:
        counter = message.counter
        vectors = self._vectors
        if counter >= vectors.lanes.limit:
            vectors.widen(self.graph.nodes.values())
        self.taken[column] = self.delivered[column] = counter
        if self._idle.news:
            self._idle.spoke()
        lanes = vectors.lanes
        past = last.past + lanes.units[vectors.view.columns[column]] if last else lanes.pack(self.taken.values())
        node = DotNode(column, counter, DELIVERED, 0, self._deliveries, past, None, message)
        self.graph.nodes[column, counter] = node
        self._deliveries += 1
        return node

    def _send(self, message: Dotted) -> None:
        self._dissemination.broadcast(message)
        if not self._vectors.heard:
            self._report(self._vectors.settle(self.delivered))

    def take(self, event: Event) -> None:  # noqa: PLR0912 - runs twice for each message
        """The application receives `event`: the context moves now, or the stable dot leaves the graph."""
        membership = self._membership
        # `isinstance` is quick to say that something is of a class of events, and slow to say that it is not.
        if type(event) is Stable:
            tag = event.tag
            del self.graph.nodes[tag.origin, tag.counter]
            if self.backlog.pages and (tag.origin, tag.counter) == self.backlog.last_told:
                self.backlog.last_told = None
                self.release()
        elif type(event) is Delivered:
            if membership.state == LEAVING:
                return
            tag, contexts, backlog = event.message.tag, self._contexts, self.backlog
            origin, counter = tag.origin, tag.counter
            if self._apart or contexts.seen is not None:
                contexts.took_message(origin, counter, tag.context, self._apart.pop((origin, counter), None))
            else:
                # The usual case of the same, without a call.
                dots = contexts.dots
                for name, count in tag.context:
                    if dots.get(name) == count:
                        del dots[name]
                dots[origin] = counter
            self.taken[origin] = counter
            if not self._idle.news and membership.speaks:
                self._idle.took()
            if self._hidden:
                self._take_hidden()
            backlog.room -= DOT_WEIGHT + len(event.message.payload)
            if backlog.room <= 0:
                self._mark()
        else:
            return
        if not membership.is_calm:
            membership.advance()

    def take_all(self) -> None:
        """Take what is delivered, though the application has not: it makes one more dot and no broadcast."""
        self._apart.clear()
        for node in self.graph.in_order():
            if node.tag is not None and node.counter > self.taken[node.column] and node.message is not None:
                self._take_dot(node.column, node.counter, node.message.context)
            self._take_hidden()

    def _take_dot(self, column: str, counter: int, context: Iterable[RawDot]) -> None:
        self._contexts.took(column, counter, context)
        self.taken[column] = counter
        if self._membership.speaks:
            self._idle.took()

    def _take_hidden(self) -> None:
        """Take the dots that are no messages and whose past is taken."""
        hidden, self._hidden = self._hidden, []
        for node in hidden:
            message = node.message
            assert message is not None
            if any(self.taken[column] < counter for column, counter in message.context):
                self._hidden.append(node)
                continue
            self._take_dot(node.column, node.counter, message.context)
            node.taken = True
            self._membership.taken(message)
            if node.stage == STABLE:
                self._leave_graph(node)

    def timer(self, timer: Timer) -> None:
        """Speak of what was taken, if no broadcast has done so meanwhile."""
        if self._idle.must_speak(timer) and self._membership.speaks:
            self._dissemination.broadcast(self.phantoms.next(self.taken, self._contexts.of_dot()))

    def may_speak(self) -> None:
        """From now on this process speaks of what it takes; it has taken something."""
        self._idle.took()

    def is_silent(self) -> None:
        """From now on it does not."""
        self._idle.spoke()

    # ------------------------------------------------------------------ the middleware's side

    def receive(self, message: BroadcastMessage) -> None:
        """A dot or phantom of another member arrived from it."""
        if type(message) is not DottedMessage or not (self._deliver_at_once(message) or self._queue_up(message)):
            self._receive(message)

    def follow(self, sender: ProcessId, messages: Iterator[WireMessage]) -> WireMessage | None:
        """As `receive`, of messages of `sender`; returns the first that is anything else, and leaves what is behind."""
        return self._run(sender, messages, self._receive)

    def catch_up(self, supplier: ProcessId, dots: Iterable[Dotted]) -> None:
        """Take `dots`, which `supplier` has sent in causal order. Raises `ProtocolViolationError`.

        From a supplier that is no member here, only dots count that their origins could have sent themselves.
        """
        membership = self._membership

        def accept(dot: Dotted) -> None:
            # An origin that is unknown after all that precedes its dot was forgotten while this was on its way.
            if dot.origin in membership.others and (membership.accepts(supplier) or membership.accepts(dot.origin)):
                self.accept(dot)

        # Nothing is decided half way: an eviction of the supplier must not miss the rest.
        self._catching_up = True
        try:
            for origin, run in groupby(dots, attrgetter("origin")):
                while (dot := self._run(origin, run, accept)) is not None:
                    accept(dot)
                    if membership.is_out:
                        return
        finally:
            self._catching_up = False

    def _run(self, origin: ProcessId, messages: Iterator[M], otherwise: Callable[[DottedMessage], None]) -> M | None:
        """Deliver messages of `origin` by the quickest way that fits each; returns the first that is anything else."""
        message = next(messages, None)
        while type(message) is DottedMessage and message.origin == origin:
            if not self._deliver_at_once(message) and not self._queue_up(message):
                otherwise(message)
            message = next(messages, None)
            if type(message) is DottedMessage and message.context == self._last.get(origin):
                message = self._follow(origin, chain((message,), messages))
        return message

    def _deliver_at_once(self, message: DottedMessage) -> bool:
        """Deliver a message whose causes are all here and that nothing waits for; returns whether it is one."""
        membership, vectors, delivered, nodes = self._membership, self._vectors, self.delivered, self.graph.nodes
        origin, counter, context = message.origin, message.counter, message.context
        dot, lanes, heard = (origin, counter), vectors.lanes, vectors.heard.get(origin)
        if (
            heard is None
            or delivered[origin] != counter - 1
            or counter >= lanes.limit
            or dot in nodes
            or message.seen is not None
            or not (membership.is_calm or (membership.state == MEMBER and origin not in membership.evictions.open))
        ):
            return False
        view, all_have = vectors.view, vectors.all_have
        assert all_have is not None
        slot = view.columns[origin]
        past = heard + lanes.units[slot]
        if context == self._last.get(origin):
            risen = all_have.rise(slot, past, slot, counter)
        else:
            for column, count in context:
                if not 0 < count <= delivered.get(column, 0) or (column == origin and count != counter - 1):
                    return False
            if len(context) > 1 and len(dict(context)) != len(context):
                return False
            past = self._past(past, context)
            risen = all_have.put(slot, past)
        self._meter.count += len(context)
        payload, topic = message.payload, message.topic
        tag = Tag(origin, counter, context, lanes.head(past), view)
        nodes[dot] = DotNode(origin, counter, DELIVERED, 0, self._deliveries, past, tag, message if topic else payload)
        self._deliveries += 1
        self._last[origin] = (dot,)
        delivered[origin] = counter
        vectors.heard[origin] = past
        membership.news.deliver(Message(payload, tag, topic))
        if risen:
            self._report(vectors.settle(delivered))
        phantoms = self.phantoms
        if not membership.is_calm or (phantoms.waiting and phantoms.awaited.get(origin, lanes.limit) <= counter):
            self.settle()
        return True

    def _queue_up(self, message: DottedMessage) -> bool:
        """Let a message wait that follows only its origin's previous one, which waits; returns whether it is one."""
        membership = self._membership
        return membership.is_calm and membership.repair.stood is not None and self.graph.queue_up(message)

    def _receive(self, message: BroadcastMessage) -> None:
        if self._membership.keeps(message) or not self._membership.accepts(message.origin):
            return
        if type(message) is Spoken:
            if min((counter for _, counter in message.context), default=1) < 1:
                raise ProtocolViolationError(f"no context can be {message.context}")
            self.phantoms.receive(message)
        else:
            self.accept(message)  # type: ignore[arg-type] # the host has looked for its type
        self.settle()

    def _follow(self, sender: ProcessId, messages: Iterator[M]) -> M | None:
        """As in `tcb`: deliver messages of `sender` while each follows only the previous one.

        Returns the first that does not, which is left as it is, and those behind it with it.
        """
        vectors, membership = self._vectors, self._membership
        before = self._last.get(sender)
        past = vectors.heard.get(sender)
        if before is None or past is None or not membership.is_calm:
            return next(messages, None)
        # Names and dots are those that are here already, so that each is held once.
        ((origin, counter),) = before
        view, lanes = vectors.view, vectors.lanes
        slot = view.columns[origin]
        if past >> lanes.shifts[slot] & lanes.mask != counter:
            return next(messages, None)
        unit, limit, words = lanes.units[slot], lanes.limit, lanes.words
        counts = lanes.head(past)
        left, right = counts[:slot], counts[slot + 1 :]
        nodes, all_have, news = self.graph.nodes, vectors.all_have, membership.news
        deliver = news.deliver
        assert all_have is not None
        # Up to there stability may have waited for this member; beyond, it waits for another one as well.
        beside = all_have.beside(slot, slot)
        if self.backlog.pages and counter < beside and counter < vectors.least_of_others(origin):
            # These become stable as they come, which may release pages.
            return next(messages, None)
        awaited = self.phantoms.awaited.get(origin, limit) if self.phantoms.waiting else limit
        first = counter
        try:
            for message in messages:
                number = counter + 1
                if (
                    not isinstance(message, DottedMessage)
                    or message.context != before
                    or message.counter != number
                    or message.origin != origin
                    or message.seen is not None
                    or number >= limit
                ):
                    return message
                dot, risen = (origin, number), past + unit
                tag = Tag(origin, number, before, (*left, number, *right), view)
                index = self._deliveries + counter - first
                payload, topic = message.payload, message.topic
                node = DotNode(origin, number, DELIVERED, 0, index, risen, tag, message if topic else payload)
                if nodes.setdefault(dot, node) is not node:
                    return message
                counter, past, before = number, risen, (dot,)
                deliver(Message(payload, tag, topic))
                if counter <= beside and all_have.rise(slot, past, slot, counter):
                    vectors.one_more_stable(slot)
                    node.stage = STABLE
                    news.stable(tag, topic)
                if awaited <= counter:
                    # Nothing is taken by it, so that phantoms are all that it may let happen.
                    break
            else:
                return None
        finally:
            done = counter - first
            if done:
                self._meter.count += done * (1 + words)
                self._deliveries += done
                self._last[origin] = before
                self.delivered[origin] = counter
                vectors.heard[origin] = past
                all_have.replace(slot, past)
        self.settle()
        return next(messages, None)

    def accept(self, message: Dotted) -> None:
        """A dot has come, from its origin or carried by another member. Raises `ProtocolViolationError`."""
        column, counter = column_of(message), message.counter
        self._check(message, column)
        if counter <= self.delivered.get(column, 0) or self._membership.is_evicted(message.origin):
            return
        if self._membership.has_left(message.origin):
            raise ProtocolViolationError(f"{message.origin!r} has left: {column}:{counter} cannot follow")
        node = self.graph.receive(message)
        if node is None:
            return
        before = dict.fromkeys(message.context)
        if counter > 1:
            before[column, counter - 1] = None
        self._meter.count += len(before)
        for dot in before:
            if self.delivered.get(dot[0], 0) < dot[1]:
                self.graph.wait(node, dot)
        if type(message) is EvictDot:
            self._membership.evictions.hear(message)
        if not node.waits and node.stage == RECEIVED:
            self._deliver(node)

    def _check(self, message: Dotted, column: str) -> None:
        """Raises `ProtocolViolationError` on what no correct member sends."""
        origin, counter, context = message.origin, message.counter, message.context
        if origin == self._me:
            raise ProtocolViolationError(f"a dot of {origin!r} came back to {origin!r}: is the name used twice?")
        dots, (mine, my_other) = dict(context), self._mine
        if (
            counter < 1
            or len(dots) != len(context)
            or dots.get(column, counter - 1) != counter - 1
            or dots.get(mine, 0) > self.taken[mine]
            or dots.get(my_other, 0) > self.taken[my_other]
            or (dots and min(dots.values()) < 1)
        ):
            raise ProtocolViolationError(f"{column}:{counter} is no dot, or its context cannot be {context}")
        if (type(message) is JoinDot or type(message) is EvictDot) and not is_process_name(message.member):
            raise ProtocolViolationError(f"{message.member!r} cannot name a process")
        if column not in self.delivered and all(self.delivered.get(name, 0) >= dots[name] for name in dots):
            raise ProtocolViolationError(f"{origin!r} has not joined this group")

    def _deliver(self, first: DotNode) -> None:
        """Deliver `first` and all that becomes deliverable with it."""
        ready, vectors = [first], self._vectors
        for node in ready:
            message, column = node.message, node.column
            assert message is not None
            self.graph.received_no_more(message.origin)
            if message.origin not in self._vectors.heard:
                # Only one that sends what no member does comes to this.
                self.graph.leave(node)
                continue
            if node.counter >= vectors.lanes.limit:
                vectors.widen(self.graph.nodes.values())
            own, slot = (column, node.counter), vectors.view.columns[column]
            past = vectors.heard[message.origin] + vectors.lanes.units[slot]
            # In a burst a message adds itself, and nothing else, to what its origin was heard to have.
            alone = message.context == self._last.get(column)
            node.past = past if alone else self._past(past, message.context)
            node.stage = DELIVERED
            node.index = self._deliveries
            self._deliveries += 1
            self.delivered[column] = node.counter
            for after in node.succ or ():
                after.waits -= 1
                if not after.waits and after.stage == RECEIVED:
                    ready.append(after)
            node.succ = None
            if isinstance(message, DottedMessage):
                self._last[column] = (own,)
                self._pass_on(message, node)
            else:
                self._hidden.append(node)
            if alone and vectors.all_have is not None:
                vectors.heard[column] = past
                if vectors.all_have.rise(slot, past, slot, node.counter):
                    self._report(vectors.settle(self.delivered))
                continue
            self._hear(message.origin, node.past)
            if not isinstance(message, DottedMessage):
                self._membership.delivered(message, node)

    def _pass_on(self, message: DottedMessage, node: DotNode) -> None:
        """The message of `node`, which is delivered, goes to the application."""
        if self._membership.state == LEAVING:
            # It is owed nothing any more, and gets nothing that nobody else might get.
            node.taken = True
            self.taken[node.column] = node.counter
            return
        seen, vectors = message.context if message.seen is None else message.seen, self._vectors
        tag = Tag(node.column, node.counter, seen, vectors.lanes.head(node.past), vectors.view)
        node.tagged(message, tag)
        if message.seen is not None:
            self._apart[node.column, node.counter] = message.context
        self._membership.news.deliver(Message(message.payload, tag, message.topic))

    def _hear(self, member: ProcessId, past: int) -> None:
        if stable := self._vectors.hear(member, past, self.delivered):
            self._report(stable)

    def settle(self) -> None:
        """Do what has become possible; called when all that a step brought has been dealt with."""
        if self._catching_up or self._membership.is_out:
            return
        if self.phantoms.waiting:
            for origin, context in self.phantoms.due(self.delivered, self._vectors.heard):
                self._meter.count += len(context)
                self._hear(origin, self._past(self._vectors.heard[origin], context))
        if self._hidden:
            self._take_hidden()
        self._membership.advance()
        if not self._membership.is_out:
            self._membership.repair.watch()
