"""Routing by subscription, `locamu(routed=true)`: a publication goes only where somebody wants it.

Source: Santos 2019, section III.B, which assumes routing tables and does not say how they change. The changes are ours.

Theory of operation. A publication always climbs to the root. It descends only into *carriers*: the subscribers of its
topic and their ancestors. Each node records, by topic, which neighbours carry it, and runs `locamu` among those.
Broadcasts and topics with a scope are flooded as before. The order of `locamu` rests on each node having the causes of
what it passes on, so the rules below let a node begin and cease to carry without a gap.

| Rule | What it says | Method |
|---|---|---|
| twin | A node asks its parent, which becomes a carrier first, and hands down its kept messages and rows | `_admit` |
| name | The parent names the new carrier to the neighbours before it reports any later message | `_name` |
| fence | The new carrier greets its neighbours, and ignores the copies of each until that has answered | `_is_fenced` |
| unsure | Until then, that neighbour may keep and lack anything | `_is_unanswered` |
| drain | A carrier quits once adjacent carriers have all that it took. A replacement takes that over | `_is_drained` |
| regreet | If a carrier below goes without draining, greet again, and get its messages before quitting | `_regreet` |
| orphan | What a node says that it carries does not count once the parent that it named is gone | `_is_orphan` |
| borrow | Before it admits a new root, a child becomes the twin of its siblings in their topics | `awaited_for` |
| vacancy | While the root's position is empty, keep all that climbs, and quit no topic | `_confirmed` |
| recall | A node that has quit remembers how far it was, for a new root may bring that again | `unrepeated` |
| linger | A leaver waits until neighbours have reported its last messages, for a fence may ignore them | `may_leave` |

A parent numbers its admissions with *terms*, which tell a neighbour whether the parent's word or the child's is newer.

Promise. As `locamu` within each topic. A subscription is complete after one round trip to the nearest carrier above,
and waits while a node on that way is down. A subscriber may also get some earlier messages.
The order *between* topics is promised only with f = 0, where no node is routed around.

Cost: a copy for each node on the way to the root and each carrier; a `Route` for each topic that a neighbour carries.
A subscription walks the rows and messages of its own topic only. A timer walks the routes only while they change.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Sequence
from functools import lru_cache
from itertools import islice
from typing import TYPE_CHECKING, ClassVar, Final, Literal, override

import msgspec

from causalcast.model import ProcessId, ProtocolViolationError
from causalcast.protocols.locamu.locamu import UNKNOWN, LoCaMu, NearLink, Survey, TreeLog
from causalcast.protocols.locamu.messages import (
    PATH_END,
    Admit,
    Announced,
    Bridge,
    Carry,
    Copy,
    Handed,
    Named,
    Open,
    PathCopy,
    Quit,
    Row,
    Shed,
    Want,
)
from causalcast.protocols.locamu.neighbourhood import Neighbourhood
from causalcast.protocols.locamu.row_index import RowIndex
from causalcast.protocols.locamu.shape import distance, hops_to_scope, is_within, layout, parent
from causalcast.protocols.port import Port, Timer, WireMessage

if TYPE_CHECKING:
    from causalcast.protocols.locamu.runs import RunPort

RECALLED_ROWS: Final = 1_024
"""The approximate number of stream counters that a node remembers of the topics that it has most recently left."""


class Route(msgspec.Struct, array_like=True):
    """A node's routing state for one topic. It is deleted when all its fields have their defaults."""

    phase: Literal["", "asked", "carrier"] = ""
    """Whether this node has asked its parent for the topic, or receives it. The root always receives every topic."""
    subscribed: bool = False
    waiting: list[str] = []
    """The nodes that have asked this node to forward the topic to them, and await its approval."""
    term: int = 0
    """The sequence number of the parent's approval of this node's request to receive the topic."""
    carriers: dict[str, int] = {}
    """The neighbours that have announced that they receive the topic.

    Each has the sequence number with which its parent approved its request for the topic.
    """
    named: dict[str, int] = {}
    """The neighbours that receive the topic according to their parents, but have not announced that themselves.

    Each has the sequence number with which its parent approved its request for the topic.
    """
    unopened: dict[str, int] = {}
    """By neighbour, how many announcements that this node receives the topic (`Carry`) it has not acknowledged."""
    lender: str = ""
    """The sibling that this node has asked to forward the topic, because the tree has no root."""
    drain: int | None = None
    """The message log's length when the topic ceased to be wanted.

    The node stops receiving the topic only once all earlier messages are acknowledged.
    """


class Routes(msgspec.Struct, array_like=True):
    """The state that subscription routing adds to a node, all of which survives a crash."""

    topics: dict[str, Route] = {}
    term: int = 0
    """The sequence number of this node's last approval of another node's request to receive a topic."""
    admitted: int = 0
    """The highest sequence number with which any parent has approved a request of this node to receive a topic."""
    greeted: dict[str, int] = {}
    """By neighbour, the sequence number of the latest approved request to receive a topic that it has announced.

    A neighbour has no entry until it has listed its topics.
    """
    parents: dict[str, str] = {}
    """By neighbour, the node that it has announced as its parent, which may start to forward new topics to it."""
    handed: dict[str, list[Copy | PathCopy | Shed]] = {}
    """By neighbour, the backlog messages that it has sent, held until its `Admit` or `Bridge` applies them."""
    overdue: dict[str, int] = {}
    """By neighbour that has never made contact, the sequence number of its last approved request to receive a topic.

    The neighbour's parent announces the number. Until the neighbour confirms the number, it may receive any topic.
    """
    has_fences: bool = True
    """Whether a node that begins to receive a topic ignores a peer's messages of it until the peer acknowledges that.

    This is the rule *fence*. With f = 0, it applies only to announcements (`Carry`) that release 0.5.0 has sent.
    """
    dropped: dict[tuple[str, str], tuple[int | None, int]] = {}
    """By stream, the id suffix and number of the last dropped message, to detect repeats after leaving a topic.

    An entry is removed with its stream, except when the node quits the topic.
    """


class RouteReview:
    """A cache that lets the periodic timer skip its scan of all topic routes while none has changed.

    It pickles as empty, which forces a scan.
    """

    below: set[ProcessId] | None = None
    """The descendants at the last scan of the topic routes, if that found no work. A route change must reset it."""

    @override
    def __reduce__(self) -> tuple[type[RouteReview], tuple[()]]:
        return RouteReview, ()


_NO_ROUTE: Final = Route()


def is_routed(topic: str) -> bool:
    """Whether `topic` is forwarded only towards its subscribers, rather than flooded, when routing is on."""
    return bool(topic) and "@" not in topic


class RoutedLoCaMu(LoCaMu):
    """The dissemination layer of one node of a routed tree.

    Invariants: the parent of a carrier is a carrier or the root. A node has rows only of the topics that it carries and
    of the origins below it. A neighbour that may be a carrier is treated as one. A position stays a carrier, whichever
    node holds it, until no message from it or from below it can overtake a cause.
    """

    wire_types: ClassVar[tuple[type[WireMessage], ...]] = (
        *LoCaMu.wire_types,
        *(PathCopy, Want, Handed, Admit, Named, Carry, Open, Quit, Announced, Bridge),
    )
    standing: ClassVar[frozenset[str]] = frozenset({"routes"})

    complete: Callable[[str], None]
    """A callback of the ordering layer, called at least once when a subscribed topic is routed to this node."""

    def __init__(self, port: Port, neighbourhood: Neighbourhood) -> None:
        super().__init__(port, neighbourhood)
        near = neighbourhood.view.near
        parents = {peer: self._parent_of(position.path) for peer, position in near.items()}
        self.routes = Routes(greeted=dict.fromkeys(near, 0), parents=parents)
        self._index = RowIndex()
        self._review = RouteReview()

    @override
    def restore(self, log: TreeLog) -> None:
        super().restore(log)
        self._index.rebuild(log)

    @override
    def _note(self, row: Row) -> None:
        self._index.add(row)

    # ------------------------------------------------------------------ the application

    def interest(self, topic: str, *, subscribed: bool) -> None:
        """Record whether the application subscribes to `topic`, and request or leave the topic's route accordingly."""
        self.routes.topics.setdefault(topic, Route()).subscribed = subscribed
        self._settle(topic)
        self._wake()

    def preset(self, topic: str, subscribers: Sequence[ProcessId]) -> None:
        """Set the initial routes of `topic` to `subscribers`, which are among the tree's initial nodes."""
        view = self._neighbourhood.view
        carrying = _carrying(tuple(subscribers), *self._neighbourhood.initial_layout)
        route = self.routes.topics.setdefault(topic, Route())
        route.phase = "carrier" if view.path in carrying else ""
        route.carriers = {peer: 0 for peer, position in view.near.items() if position.path in carrying}
        route.subscribed = self._port.name in subscribers
        self._settle(topic)

    def is_subscribing(self, topic: str) -> bool:
        """Whether the subscription to `topic` is asked for, and not complete."""
        route = self._route(topic)
        return route.subscribed and not self._is_carrier(route)

    def subscribing(self) -> dict[str, tuple[ProcessId, ...]]:
        """Return each topic whose subscription is incomplete, with the awaited node or the path of a missing parent."""
        above = self._parent or parent(self._path)
        routes = self.routes.topics.items()
        return {topic: (route.lender or above,) for topic, route in routes if self.is_subscribing(topic)}

    # ------------------------------------------------------------------ who carries what

    @property
    def _path(self) -> str:
        return self._neighbourhood.view.path

    @property
    def _parent(self) -> ProcessId:
        return self._parent_of(self._path)

    def _parent_of(self, path: str) -> ProcessId:
        """Return the parent of the node at `path`, or an empty name if it is neither this node nor a neighbour."""
        above = parent(path)
        if above == self._path:
            return self._port.name
        return next((peer for peer, position in self._neighbourhood.view.near.items() if position.path == above), "")

    def _route(self, topic: str) -> Route:
        """Return this node's routing state for `topic`, which the caller must not change."""
        return self.routes.topics.get(topic, _NO_ROUTE)

    def _is_carrier(self, route: Route) -> bool:
        return route.phase == "carrier" or not parent(self._path)

    def _is_on_the_way(self, path: str, row: Row) -> bool:
        """Whether the node at `path` gets the stream `row` unsubscribed: by flooding, or on its way to the root."""
        origin, topic = row
        if not is_routed(topic):
            return hops_to_scope(path, topic) <= self._neighbourhood.reach
        return is_within(self._path_of(origin), path)

    def _path_of(self, origin: str) -> str:
        """Return the tree path of a stream's origin."""
        written, has_path, _ = origin.partition(PATH_END)
        return written if has_path else self._neighbourhood.name_of(origin)

    def _is_mine(self, row: Row) -> bool:
        return self._route(row[1]).phase == "carrier" or self._is_on_the_way(self._path, row)

    def _has_announced(self, peer: ProcessId, path: str) -> bool:
        above = self.routes.parents.get(peer)
        if above is None or self._is_orphan(path, above):
            return False
        return peer not in self.routes.overdue or self.routes.overdue[peer] <= self.routes.greeted[peer]

    def _is_orphan(self, path: str, above: ProcessId) -> bool:
        """Whether the node at `path` has lost its parent `above`, which may have sent it topics without notice."""
        near = self._neighbourhood.view.near
        if above in near or above in {"", self._port.name}:
            return False
        return distance(self._path, parent(path)) <= self._neighbourhood.reach

    def _is_unanswered(self, peer: ProcessId, route: Route) -> bool:
        return peer in route.unopened

    def _is_fenced(self, peer: ProcessId, route: Route) -> bool:
        return peer in route.unopened and self.routes.has_fences

    @override
    def _is_unsure(self, peer: ProcessId, topic: str) -> bool:
        if not is_routed(topic):
            return False
        route = self._route(topic)
        path = self._neighbourhood.view.near[peer].path
        return peer in route.named or self._is_unanswered(peer, route) or not self._has_announced(peer, path)

    def _unsure_of(self, topic: str) -> set[ProcessId]:
        """Return the neighbours whose progress reports on `topic` are unreliable, in time linear in their number."""
        if not is_routed(topic):
            return set()
        cache = self._recipients
        if cache.unannounced is None:
            near = self._neighbourhood.view.near
            routes = self.routes
            present = {*near, "", self._port.name}
            doubtful = [peer for peer in near if routes.parents.get(peer) not in present or peer in routes.overdue]
            cache.unannounced = [peer for peer in doubtful if not self._has_announced(peer, near[peer].path)]
        route = self._route(topic)
        return {peer for peer in (*route.named, *route.unopened, *cache.unannounced) if self._is_unsure(peer, topic)}

    @override
    def _carriers(self, row: Row) -> Collection[ProcessId]:
        origin, topic = row
        if not is_routed(topic):
            return super()._carriers(row)
        return self._unsure_of(topic).union(self._route(topic).carriers, self._at_and_above(self._path_of(origin)))

    def _may_carry(self, peer: ProcessId, topic: str) -> bool:
        return peer in self._route(topic).carriers or self._is_unsure(peer, topic)

    @override
    def _carries(self, peer: ProcessId, row: Row) -> bool:
        return self._may_carry(peer, row[1]) or self._is_on_the_way(self._neighbourhood.view.near[peer].path, row)

    @override
    def _has(self, peer: ProcessId, row: Row) -> int:
        return 0 if self._is_unsure(peer, row[1]) else super()._has(peer, row)

    @override
    def _confirmed(self, row: Row, survey: Survey) -> int:
        # While the tree has no root, keep the messages that travel to the root, since the next root needs them. Any
        # other new node copies the state of an ancestor, which already has every message that this node drops.
        if self._is_root_vacant and is_routed(row[1]) and self._is_on_the_way(self._path, row):
            return 0
        return 0 if self._has_unsure(row[1], survey) else super()._confirmed(row, survey)

    def _has_unsure(self, topic: str, survey: Survey) -> bool:
        """Whether a neighbour's progress in `topic` is unknown, and no ancestor acknowledges on its behalf."""
        return not self._unsure_of(topic) <= survey.vouchers.keys()

    @property
    def _is_root_vacant(self) -> bool:
        view = self._neighbourhood.view
        is_root_near = view.is_lean and 0 < view.path.count(".") <= self._neighbourhood.reach
        return is_root_near and not self._at_and_above(view.path.partition(".")[0])

    @override
    def _nobody_keeps(self, row: Row, survey: Survey) -> bool:
        if self._has_unsure(row[1], survey):
            return False
        origin, topic = row
        if origin.endswith(PATH_END) and self._needs_tombstone(origin[:-1], topic):
            return False
        return super()._nobody_keeps(row, survey)

    def _needs_tombstone(self, path: str, topic: str) -> bool:
        """Whether messages of `topic` from the departed node at `path` have yet to arrive, so its tombstone stays."""
        return self._lacks_reported(path, topic)

    def _in_exchange(self) -> list[ProcessId]:
        """Return the neighbours that were sent a progress report. The others get all routes with their first report."""
        return [peer for peer, link in self.log.links.items() if link.shown is not None]

    # ------------------------------------------------------------------ frames

    @override
    def receive(self, sender: ProcessId, message: WireMessage) -> None:
        view = self._neighbourhood.view
        if isinstance(message, LoCaMu.wire_types):
            super().receive(sender, message)
        elif sender == view.contact and isinstance(message, Admit):
            # This node replaces another, and inherits its topics. The backlog and the stream counters come later, with
            # the answer to its join (`Welcome`).
            self.routes.topics[message.topic] = Route("carrier", term=message.term)
            self.routes.admitted = message.term
            self._review.below = None
        elif self._neighbourhood.hears(sender):
            self._recipients.clear()
            self._control(sender, message)
            # Clear the cache of recipients again, since the handler may have accepted messages before it changed a
            # route.
            self._recipients.clear()
            self._wake()
        if view.phase == "leaving" or view.applicants:
            self._neighbourhood.changed()

    @override
    def _copy(self, sender: ProcessId, link: NearLink, copy: Copy) -> None:
        if self._ignores(sender, copy) and link.told is not None:
            link.told[copy.row] = (copy.counter, True)
            self._note(copy.row)
        else:
            super()._copy(sender, link, copy)

    def _ignores(self, sender: ProcessId, copy: Copy) -> bool:
        route = self._route(copy.topic)
        return self._is_fenced(sender, route) or not (route.phase == "carrier" or self._is_mine(copy.row))

    @override
    def continue_run(self, sender: ProcessId, copies: Sequence[Copy], port: RunPort) -> bool:
        view = self._neighbourhood.view
        # Decline the batch while a leave or a join is pending, since any single message may complete it. See `receive`.
        if view.phase == "leaving" or view.applicants or self._ignores(sender, copies[0]):
            return False
        return self.unrepeated(copies[0]) is not None and super().continue_run(sender, copies, port)

    def unrepeated(self, copy: Copy) -> Copy | None:
        """Return the part of `copy` that this node had not received before it last left the topic, or `None`."""
        suffix, counter = self.routes.dropped.get(copy.row, (None, 0))
        # A later origin with the same name has another id suffix, and numbers its messages from 1 again.
        if not counter or suffix != copy.suffix:
            return copy
        if copy.counter <= counter:
            return None
        return msgspec.structs.replace(copy, first=max(copy.first, counter + 1)) if type(copy) is Shed else copy

    def _control(self, sender: ProcessId, message: WireMessage) -> None:
        match message:
            case Handed(copy):
                self.routes.handed.setdefault(sender, []).append(copy)
            case Bridge(rows):
                self._bridged(self.routes.handed.pop(sender, []), rows)
            case Announced(term, above):
                self._announced(sender, term, above)
            case Want() | Admit() | Named() | Carry() | Open() | Quit():
                self._about_topic(sender, message, self.routes.topics.setdefault(message.topic, Route()))
                self._settle(message.topic)

    def _about_topic(self, sender: ProcessId, message: WireMessage, route: Route) -> None:
        routes = self.routes
        match message:
            case Want(_, term):
                routes.term = max(term, routes.term)
                may_lend = route.phase == "carrier" and not self._parent
                if sender in self._neighbourhood.children or may_lend:
                    route.waiting.append(sender)
            case Admit(topic, term, rows):
                route.phase = "carrier"
                route.lender = ""
                route.term = term
                routes.admitted = max(term, routes.admitted)
                self._become_twin(routes.handed.pop(sender, []), rows)
                self._greet(self._in_exchange(), topic, route)
            case Named(_, term, child) if child in self.log.links and term > routes.greeted.get(child, 0):
                if self._voucher(child):
                    # The announced child may never contact this node. Record only the sequence number of its approved
                    # topic request, or a route would stay for each topic that the child has ever received.
                    routes.overdue[child] = max(term, routes.overdue.get(child, 0))
                else:
                    route.named[child] = term
            case Carry(topic, term):
                self._greeted(sender, topic, term, route)
            case Open(topic):
                self._opened(sender, topic, route)
            case Quit():
                route.carriers.pop(sender, None)
                if route.lender == sender:
                    route.lender = ""

    def _announced(self, sender: ProcessId, term: int, above: ProcessId) -> None:
        self.routes.greeted[sender] = term
        self.routes.parents[sender] = above
        for topic, route in [*self.routes.topics.items()]:
            _supersede(route, sender, term)
            self._settle(topic)
        self._serve_from_start(sender)

    def _greeted(self, sender: ProcessId, topic: str, term: int, route: Route) -> None:
        if sender in self.routes.greeted:
            self.routes.greeted[sender] = max(term, self.routes.greeted[sender])
        route.carriers[sender] = term
        _supersede(route, sender, term)
        self._report_topic(sender, topic)
        self._port.send((sender,), Open(topic))
        self._serve_topic_from_start(sender, topic)

    def _opened(self, sender: ProcessId, topic: str, route: Route) -> None:
        if sender not in route.unopened:
            raise ProtocolViolationError(f"{sender!r} answered a greeting about {topic!r} that it was never sent")
        route.unopened[sender] -= 1
        if not route.unopened[sender]:
            del route.unopened[sender]
            self._serve_topic_from_start(sender, topic)

    def _serve_from_start(self, peer: ProcessId) -> None:
        self.log.links[peer].served = 0
        if peer in self._direct:
            self.serve(peer)

    def _serve_topic_from_start(self, peer: ProcessId, topic: str) -> None:
        """Send `peer` the messages of `topic` that it lacks, including any that it ignored while subscribing."""
        if not self._neighbourhood.view.stage:
            self._serve_from_start(peer)  # A journal of release 0.4.0 must replay to the frames that it first produced.
            return
        log = self.log
        link = log.links[peer]
        due = [position for position in self._positions_of(topic) if self._lacks(peer, log.kept[position])]
        if peer in self._direct:
            for position in due:
                self._send([peer], log.kept[position])
        elif due:
            link.served = min(link.served, due[0])

    def _positions_of(self, topic: str) -> list[int]:
        return sorted(position for row in self._index.of(topic) for position in self.log.positions.get(row, ()))

    def _report_topic(self, peer: ProcessId, topic: str) -> None:
        if self._neighbourhood.view.stage:
            self._report_rows(peer, self._index.of(topic), carries_all=self._may_carry(peer, topic))
        else:
            self.report(peer)  # A journal of release 0.4.0 must replay to the frames that it first produced.

    @override
    def report(self, peer: ProcessId) -> None:
        is_first = self.log.links[peer].shown is None
        super().report(peer)
        if is_first:
            self._tell_routes(peer)

    def _tell_routes(self, peer: ProcessId) -> None:
        """Tell a new neighbour which topics this node and its children receive, and which this node has requested."""
        around = self._neighbourhood
        is_parent = peer == self._parent
        children = [child for child, _ in around.close_to(around.view.near[peer].path, around.children)]
        for topic, route in self.routes.topics.items():
            if route.phase == "carrier":
                self._greet([peer], topic, route)
            if route.phase == "asked" and is_parent:
                self._port.send((peer,), Want(topic, self.routes.admitted))
            for child, term in (route.carriers | route.named).items():
                if child in children:
                    self._port.send((peer,), Named(topic, term, child))
        self._announce(self._in_exchange() if is_parent else [peer])

    def _announce(self, peers: list[ProcessId]) -> None:
        self._port.send(peers, Announced(self.routes.admitted, self._parent))

    # ------------------------------------------------------------------ becoming a carrier, and ceasing to be one

    def _settle(self, topic: str) -> None:
        """Advance the routing of `topic`: approve children's requests, complete a subscription, or join or leave it."""
        self._recipients.clear()
        self._review.below = None
        route = self.routes.topics[topic]
        if self._is_carrier(route):
            while route.waiting:
                self._admit(route.waiting.pop(0), topic, route)
            if route.subscribed:
                self.complete(topic)
        if self._is_wanted(route):
            route.drain = None
            if parent(self._path) and not route.phase:
                route.phase = "asked"
                above = [peer for peer in self._in_exchange() if peer == self._parent]
                self._port.send(above, Want(topic, self.routes.admitted))
        elif route.phase == "carrier" and (route.drain is not None or self._has_all_from_below(topic)):
            if route.drain is None:
                route.drain = self.log.end
            # Do not leave the topic while the tree has no root. A new root needs this node's stream counters, or it
            # would forward duplicates.
            if self._is_drained(topic, route.drain) and not self._is_root_vacant:
                self._quit(topic, route)
        if route == _NO_ROUTE:
            del self.routes.topics[topic]

    def _is_wanted(self, route: Route) -> bool:
        """Whether the application, a node below, or a root that is about to join here has an interest in the topic."""
        around = self._neighbourhood
        if route.subscribed or route.waiting:
            return True
        if route.carriers and any(not parent(around.path_of(each)) for each in around.view.applicants):
            return True
        return any(each in route.carriers or each in route.named for each in around.descendants)

    def _admit(self, child: ProcessId, topic: str, route: Route) -> None:
        log = self.log
        path = self._neighbourhood.view.near[child].path
        self.routes.term += 1
        route.named[child] = self.routes.term
        is_needed = self._need_of(child)
        copies = (log.kept[position] for position in self._positions_of(topic))
        self._hand(child, (copy for copy in copies if is_needed(copy) or self._is_on_the_way(path, copy.row)))
        rows = (row for row in self._index.of(topic) if row in log.seen and not self._is_on_the_way(path, row))
        self._port.send((child,), Admit(topic, self.routes.term, tuple((*row, log.seen[row]) for row in rows)))
        self._name(child, topic)

    def _name(self, child: ProcessId, topic: str) -> None:
        others = self._neighbourhood.close_to(self._neighbourhood.view.near[child].path, self._in_exchange())
        self._port.send([peer for peer, _ in others], Named(topic, self.routes.term, child))

    def _hand(self, peer: ProcessId, copies: Iterable[Copy]) -> None:
        for copy in copies:
            self._port.send((peer,), Handed(copy))

    def _become_twin(self, copies: list[Copy], rows: Iterable[tuple[str, str, int]]) -> None:
        for copy in copies:
            if self._is_new(copy):
                self._take(copy)
        self.inherit(rows)

    def _end_fences(self) -> None:
        """With f = 0, stop ignoring messages from peers that owe an acknowledgement (`Open`), once no peer owes one."""
        # Each stream arrives over one link, so ignoring a peer's messages until it acknowledges this node's topic would
        # only let other topics overtake them. But if a message was already ignored, keep ignoring until that message
        # has been sent again.
        self.routes.has_fences = any(each.unopened for each in self.routes.topics.values())

    def _greet(self, peers: list[ProcessId], topic: str, route: Route) -> None:
        self._recipients.clear()
        if self.routes.has_fences and self._neighbourhood.reach == 1:
            self._end_fences()
        for peer in peers:
            route.unopened[peer] = route.unopened.get(peer, 0) + 1
            self._report_topic(peer, topic)
        self._port.send(peers, Carry(topic, route.term))

    def _has_all_from_below(self, topic: str) -> bool:
        """Whether this node has every message of `topic` from its own subtree that a neighbour still buffers."""
        links = self.log.links
        for peer in links:
            # An unreachable node that has no link to this node's children can have messages from this subtree only
            # through the ancestor that acknowledges on its behalf, or from a node that this node has replaced.
            is_far = distance(self._path, self._neighbourhood.view.near[peer].path) == self._neighbourhood.reach
            voucher = self._voucher(peer) if is_far else ""
            if self._is_unsure(peer, topic) and (not voucher or self._reports_predecessor(voucher, topic)):
                return False
        return not self._lacks_reported(self._path, topic)

    def _reports_predecessor(self, voucher: ProcessId, topic: str) -> bool:
        """Whether the ancestor `voucher` reports that this node's predecessor may have left messages of `topic`."""
        return _tombstone(self._path, topic) in (self.log.links[voucher].told or ())

    def _lacks_reported(self, path: str, topic: str) -> bool:
        """Whether a neighbour has reported a buffered message from the subtree at `path` that this node lacks."""
        for link in self.log.links.values():
            for row in self._index.of(topic):
                counter, keeps = (link.told or {}).get(row, UNKNOWN)
                if keeps and counter > self.log.seen.get(row, 0) and self._is_on_the_way(path, row):
                    return True
        return False

    def _is_drained(self, topic: str, end: int) -> bool:
        """Whether all messages of `topic` before the log position `end` have left the retransmission buffer."""
        positions = self.log.positions
        return all(positions[row][0] >= end for row in self._index.of(topic) if row in positions)

    def _quit(self, topic: str, route: Route) -> None:
        seen = self.log.seen
        route.phase = ""
        route.term = 0
        route.drain = None
        for row in self._index.of(topic):
            if row in seen and not self._is_on_the_way(self._path, row):
                self._drop_up_to(row, seen.pop(row))
        dropped = self.routes.dropped
        surplus = max(len(dropped) - len(seen) - RECALLED_ROWS, 0)
        for row in [*islice((row for row in dropped if row not in seen), surplus)]:
            del dropped[row]
        self._port.send(self._in_exchange(), Quit(topic))
        self._wake()

    @override
    def _drop_up_to(self, row: Row, counter: int) -> int:
        if is_routed(row[1]) and (count := self._count_up_to(row, counter)):
            last = self.log.kept[self.log.positions[row][count - 1]]
            if type(last) is not Shed and self.unrepeated(last) is not None:
                self.routes.dropped[row] = (last.suffix, last.counter)
        return super()._drop_up_to(row, counter)

    @override
    def _forget(self, row: Row) -> None:
        super()._forget(row)
        self.routes.dropped.pop(row, None)

    @override
    def timer(self, timer: Timer) -> None:
        super().timer(timer)
        self._index.prune(self.log)
        if timer == "collect" or self._neighbourhood.view.contact:
            return
        below = set(self._neighbourhood.descendants)
        if below != self._review.below:
            self._unname_the_vouched()
            unwanted = self._unwanted(below)
            for topic in unwanted:
                self._settle(topic)
            is_pending = unwanted or any(route.named for route in self.routes.topics.values())
            self._review.below = None if is_pending else below

    def _unwanted(self, below: set[ProcessId]) -> list[str]:
        """Return the topics that this node receives or has requested, but that neither it nor a node `below` wants."""
        return [
            topic
            for topic, route in self.routes.topics.items()
            if route.phase and not route.subscribed and below.isdisjoint(route.carriers)
        ]

    def _unname_the_vouched(self) -> None:
        """Stop tracking by topic the nodes that were never reached, once an ancestor acknowledges on their behalf.

        They move from each route's `named` to `overdue`.
        """
        routes = self.routes
        for topic, route in [(topic, route) for topic, route in routes.topics.items() if route.named]:
            vouched = [child for child in route.named if self._voucher(child)]
            for child in vouched:
                routes.overdue[child] = max(route.named.pop(child), routes.overdue.get(child, 0))
            if vouched:
                self._settle(topic)

    # ------------------------------------------------------------------ a tree that changes

    @override
    def may_leave(self) -> bool:
        for own in self._latest_own():
            holders = {peer for peer in self.log.links if LoCaMu._has(self, peer, own.row) >= own.counter}
            if not holders or any(peer not in holders and self._carries(peer, own.row) for peer in self._live()):
                return False
        return True

    def _may_have_carried_all(self, peer: ProcessId, path: str) -> bool:
        """Whether the former node `peer` at `path` may have received topics that it never announced."""
        return not self._has_announced(peer, path)

    @override
    def position_emptied(self, peer: ProcessId, path: str) -> None:
        routes = self.routes
        near = self._neighbourhood.view.near
        was_unsure = self._may_have_carried_all(peer, path)
        routes.greeted.pop(peer, None)
        routes.parents.pop(peer, None)
        routes.handed.pop(peer, None)
        overdue = routes.overdue.items()
        routes.overdue = {each: term for each, term in overdue if each != peer and parent(near[each].path) != path}
        if path == parent(self._path):
            self._announce(self._in_exchange())
        self._choose_direct()
        for topic, route in [*routes.topics.items()]:
            has_carried = peer in route.carriers or peer in route.named or was_unsure
            route.carriers.pop(peer, None)
            route.unopened.pop(peer, None)
            route.named.pop(peer, None)
            # The departed node's children count as receiving every topic until they list their topics themselves, so
            # the departed node's announcements about them are not needed.
            route.named = {each: term for each, term in route.named.items() if parent(near[each].path) != path}
            route.waiting = [child for child in route.waiting if child != peer]
            if route.lender == peer:
                route.lender = ""
            if has_carried and is_within(path, self._path) and self._is_carrier(route):
                self._regreet(topic, route, path)
            self._settle(topic)

    def _regreet(self, topic: str, route: Route, path: str) -> None:
        """Ask the neighbours for the messages of the departed node at `path`, and keep a tombstone meanwhile."""
        is_root = route.phase != "carrier"
        self.inherit([(*_tombstone(path, topic), 1)])
        self._greet(self._in_exchange(), topic, route)
        if is_root:
            # The root receives every topic anyway, so tell its neighbours to keep no routing entry for the root.
            self._port.send(self._in_exchange(), Quit(topic))

    @override
    def awaited_for(self, path: str) -> list[ProcessId]:
        """Return the siblings to wait for before admitting a new root, and request their topics from them.

        A new root starts as a copy of this node, and must have every topic.
        """
        if parent(path):
            return []
        siblings = self._children_of(path)
        if still_with_a_root := [peer for peer in siblings if self.routes.parents.get(peer) != ""]:
            return still_with_a_root
        for topic, route in self.routes.topics.items():
            lender = next((peer for peer in siblings if peer in route.carriers), "")
            if lender and route.phase != "carrier" and not route.lender:
                route.phase = "asked"
                route.lender = lender
                self._review.below = None
                self._port.send((lender,), Want(topic, self.routes.admitted))
        return [route.lender for route in self.routes.topics.values() if route.lender]

    @override
    def needed_for(self, path: str) -> list[ProcessId]:
        if parent(path):
            return []
        routes = self.routes
        lenders = {peer for route in routes.topics.values() if route.phase != "carrier" for peer in route.carriers}
        return [peer for peer in self._children_of(path) if routes.parents.get(peer) != "" or peer in lenders]

    def _children_of(self, path: str) -> list[ProcessId]:
        return [peer for peer, position in self._neighbourhood.view.near.items() if parent(position.path) == path]

    @override
    def hand_down(self, child: ProcessId) -> tuple[tuple[str, str, int], ...]:
        """Send a new node its initial topics and kept messages, and return its stream counters.

        From its first step, it carries each topic of this node that its position has not drained.
        """
        self._recipients.clear()
        self._review.below = None
        routes = self.routes
        near = self._neighbourhood.view.near
        path = near[child].path
        is_inner = not parent(path) or any(position.path.startswith(f"{path}.") for position in near.values())
        topics = {
            topic: route
            for topic, route in routes.topics.items()
            if self._is_carrier(route) and (is_inner or self._is_undrained(path, topic))
        }
        for topic, route in topics.items() if parent(path) else ():
            routes.term += 1
            route.named[child] = routes.term
            self._port.send((child,), Admit(topic, routes.term, ()))
        rows = {
            row: count for row, count in self.log.seen.items() if row[1] in topics or self._is_on_the_way(path, row)
        }
        is_needed = self._need_of(child)
        for copy in self.log.kept.values():
            if copy.row in rows and is_needed(copy):
                self._port.send((child,), copy)
        return tuple((*row, count) for row, count in rows.items())

    def _is_undrained(self, path: str, topic: str) -> bool:
        """Whether a message of `topic` from a former node at `path`, or below it, may still be on its way.

        A new leaf there would pass that message on, as it does all from its own position, and so needs the causes. For
        example, a leaf answers the root's question while their hub is partitioned, and is replaced. The root has the
        answer for the new leaf, which reaches the hub first. Unless it carries the topic, the hub gets only the answer.
        """
        return any(row in self.log.seen and self._is_on_the_way(path, row) for row in self._index.of(topic))

    @override
    def release(self, peer: ProcessId) -> tuple[tuple[str, str, int], ...]:
        """Send `peer` all buffered messages wrapped in `Handed`, so that it ignores none. `peer` filters by topic."""
        self._hand(peer, self.log.kept.values())
        self._port.send((peer,), Bridge(tuple((*row, counter) for row, counter in self.log.seen.items())))
        return ()

    def _bridged(self, copies: list[Copy], rows: Iterable[tuple[str, str, int]]) -> None:
        for copy in copies:
            if self._is_mine(copy.row) and self._is_new(copy):
                self.upward(self._take(copy))
        self.inherit(row for row in rows if self._is_mine(row[:2]))

    @override
    def tables(self) -> dict[str, int]:
        routes = self.routes.topics.values()
        changing = sum(len(at.named) + len(at.unopened) + len(at.waiting) + (at.drain is not None) for at in routes)
        return super().tables() | {"routes": len(routes), "routes in change": changing + len(self.routes.handed)}


def _tombstone(path: str, topic: str) -> Row:
    """Return the placeholder stream that stands for the unknown messages of a departed node at `path`.

    The stream has no origin and no messages, and is reported and forgotten like any other. So it lasts until all
    neighbours have answered, and the messages that they keep from that position have arrived.
    """
    return (f"{path}{PATH_END}", topic)


def _supersede(route: Route, peer: ProcessId, term: int) -> None:
    """Drop the parent's announcement that `peer` receives a topic, once `peer` has announced that itself."""
    if peer in route.named and route.named[peer] <= term:
        del route.named[peer]


@lru_cache(1)
def _carrying(subscribers: tuple[ProcessId, ...], names: tuple[ProcessId, ...], children: int) -> frozenset[str]:
    """Return the tree paths of `subscribers` and of all their ancestors, except the root."""
    paths = layout(names, children).paths
    found: set[str] = set()
    for name in subscribers:
        path = paths[name]
        while parent(path) and path not in found:
            found.add(path)
            path = parent(path)
    return frozenset(found)
