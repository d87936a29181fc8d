"""LoCaMu's dissemination: reliable causal multicast by nodes that know only their neighbours.

Source: Santos 2019, section III, with one departure: a message keeps its identifier, and a node forgets a sender once
no neighbour keeps a message of it. Safe paths and the dependency matrix are then not needed; `renaming` has them.

Theory of operation. A *row* is the stream of one origin's messages in one topic. A node *takes* (accepts) a message
when it first has it, and *keeps* it while a neighbour may lack it. It *serves* a neighbour by sending it all kept
messages that it may lack, in the order taken. So whoever hands over a message has handed over its causes before, on the
same FIFO link, and order needs no metadata. A node serves the neighbours with no live node in between at once, and the
others if they still lack a message after two timers. At each timer it reports its rows (`Heard`), drops the messages
that no neighbour lacks, and forgets the rows that no neighbour keeps a message of, for then no duplicate can come.

Four rules of ours keep a backlog from harming anybody. They apply in a lean tree, see `neighbourhood`.

| Rule | What it says | Method |
|---|---|---|
| shed | Beyond `KEPT_BYTES` for absent nodes, a `Shed` replaces half of the largest rows | `_shed` |
| defer | A node that returns gets its backlog from the nearest node alone, while it makes progress | `returned` |
| relay | An ancestor that lags gets other subtrees' messages from one node, not from each child | `_defer_backlog` |
| vouch | For a node on another branch that was never reached, as behind NAT, a common ancestor confirms | `_voucher` |

| Algorithm 1 | Here |
|---|---|
| PUBLISH | `broadcast` |
| RECEIVE | `_copy`; a duplicate is known by its origin's counter, in `_is_new` |
| UPDATENODESTATE, FORWARD | `_take` |
| (RE)TRANSMIT | `_send`; after a suspicion, `reroute` and `serve` |
| UNBUFFER, MERGEIDENTIFIERS, PATHISSAFE | not needed: nothing arrives before its causes |
| activeConnections; sent | `_direct`; `TreeLog.kept` |
| garbage collection, which is not printed | `timer`, `report`; `collect_by_volume` |

Cost: origin, topic and number on each message. Taking a message costs O(neighbours that carry its row), and so does
taking a whole run of them, see `runs`. A timer costs that for each active row, and O(neighbours) once.
"""

from __future__ import annotations

import math
from bisect import bisect_left, bisect_right
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from heapq import heapify, heappop, heappush
from operator import attrgetter
from typing import TYPE_CHECKING, ClassVar, Final, NamedTuple, override

import msgspec

from causalcast.model import ProcessId, ProtocolViolationError
from causalcast.protocols.layers import Dissemination
from causalcast.protocols.locamu.labels import carries_label
from causalcast.protocols.locamu.messages import Copy, Heard, PathCopy, Refresh, Row, Shed, Vouch, Vouched
from causalcast.protocols.locamu.neighbourhood import Neighbourhood
from causalcast.protocols.locamu.shape import LABELLED, UP, between, fork, hops_to_scope, is_within, lineage, parent
from causalcast.protocols.port import BroadcastMessage, Port, Timer, WireMessage

if TYPE_CHECKING:
    from causalcast.protocols.locamu.runs import RunPort

REPORT_NS: Final = 1_000_000_000
KEPT_BYTES: Final = 256 * 2**20
"""The most bytes of messages to buffer for unreachable nodes. Beyond it, the buffer is cut to three quarters of it."""
COLLECT_BYTES: Final = 8 * 2**20
"""The bytes of new messages after which a node reports and collects garbage without waiting for its timer."""
COLLECT_BYTES_PER_ROW: Final = 2**10
"""The bytes that each message stream adds to `COLLECT_BYTES`, because a garbage collection scans all streams."""
SLOW_LINE_BYTES: Final = 32 * 2**10
"""The bytes that a slow network link carries in one report interval. A smaller backlog may be sent in duplicate."""
DEFERRAL_TIMERS: Final = 8
"""How many report intervals without progress a node waits for a closer node to send a lagging peer its backlog."""
RELAY_TIMERS: Final = 60
"""For how many report intervals a node sends a lagging ancestor its backlog itself, after no other node has done so."""
BYTES_PER_COPY: Final = 256
"""The approximate memory that a buffered message takes in addition to its payload."""
CACHED_LABELS: Final = 4096
"""The most labels (routing keys of broadcasts) for which a node caches the list of receiving neighbours."""
UNKNOWN: Final = (0, False)
EVERYTHING: Final = 2**62
"""A position beyond the end of every message log, which marks a link that has been sent all messages.

As the value of `NearLink.served`, it avoids updating all links for each message.
"""
_PAYLOAD: Final = attrgetter("payload")


class NearLink(msgspec.Struct, array_like=True):
    """The state of the exchange with one neighbour.

    Each message stream (row) is given as its highest accepted number, and whether any of its messages is kept.
    """

    told: dict[Row, tuple[int, bool]] | None = None
    """The peer's reported progress in each message stream; `None` before its first report, when nothing is known."""
    shown: dict[Row, tuple[int, bool]] | None = None
    """This node's progress in each message stream, as last told to the peer; `None` before the first report to it."""
    served: int = 0
    """The neighbour has, or was sent, every message before this position of the log.

    The value may be `EVERYTHING` while each new message is sent to the node immediately.
    """
    deferral: int = 0
    """For how many more progress report intervals this node waits for a closer node to send the peer its backlog."""
    vouched: dict[Row, int] | None = None
    """By message stream, the sequence number that all of the peer's neighbours have; `None` until they are reported."""
    wants_vouched: bool = False
    is_stale: bool = False
    """Whether the peer may still buffer messages that this node dropped before it first connected to the peer.

    This node dropped them because a common ancestor had acknowledged them on the peer's behalf.
    """
    relaying: int = 0
    """For how many more report intervals this node sends a lagging ancestor its backlog without waiting for others."""
    has_joined_below: bool = False
    """Whether the peer has joined the tree below this node, and so has known this node from its start."""


class TreeLog(msgspec.Struct, array_like=True):
    """The state of LoCaMu's dissemination layer, all of which survives a crash."""

    links: dict[str, NearLink] = {}
    seen: dict[Row, int] = {}
    kept: dict[int, Copy | PathCopy | Shed] = {}
    """The messages that a neighbour may still lack, by their position in this node's order of acceptance."""
    positions: dict[Row, list[int]] = {}
    end: int = 0
    ages: tuple[int, int] = (0, 0)
    """The length of the message log (`end`) at each of the last two periodic progress reports, the later first."""
    own_bytes: int = 0
    foreign_bytes: int = 0
    timing: bool = False
    spares: bool = False
    """Whether a lagging ancestor is sent its backlog by one node only, and not by each child (the rule *relay*).

    A journal of release 0.5.0 replays without this rule, so that it gives the same frames.
    """
    old_peers: list[str] = []
    """The nodes that may run release 0.5.0 or earlier. Ancestors-only messages (`UP`) are held until they upgrade."""
    interests: dict[str, str] = {}
    """By neighbour or joiner, the prefix by which it filters labels (routing keys of broadcasts). See `labels`."""


class Recipients(dict[Row, list[tuple[str, NearLink, bool]]]):
    """A cache of the nodes to which each stream's messages are sent immediately.

    Each node comes with its link, and with whether its reports are unreliable for the topic.

    The cache saves repeating the decisions for each message of a burst. Any change of the neighbours or of a route must
    clear it, and so does each timer, which bounds its size. It is derived state, so it pickles as empty.
    """

    holders: dict[str, list[str]] | None = None
    """The neighbours by tree path. A path has two if a replacement is announced before its predecessor is gone."""
    unannounced: list[str] | None = None
    """With routing by subscription, the neighbours that have not yet listed their topics, and so may receive any."""

    @override
    def clear(self) -> None:
        super().clear()
        self.holders = None
        self.unannounced = None

    @override
    def __reduce__(self) -> tuple[type[Recipients], tuple[()]]:
        return Recipients, ()


class Survey(NamedTuple):
    """The facts that garbage collection gathers in one pass over the neighbours, instead of one pass per stream."""

    vouchers: dict[str, str]
    """For each neighbour that was never reached, the common ancestor that acknowledges messages on its behalf."""
    carriers: dict[Row, Collection[str]]
    """For each message stream that this node knows, the neighbours that must receive it."""
    kept_rows: set[Row]
    """The message streams of which a neighbour may still buffer a message for retransmission."""


class LoCaMu(Dissemination):
    """The dissemination layer of one node.

    Invariants: `log.kept` is in causal order. A neighbour gets a kept message only after all earlier ones that it may
    lack.
    """

    wire_types: ClassVar[tuple[type[WireMessage], ...]] = (Copy, Heard, Shed, Vouch, Vouched, Refresh)
    timers: ClassVar[tuple[str, ...]] = ("report", "collect")

    _collect_at = math.inf
    """The bytes of buffered messages above which an immediate garbage collection is scheduled."""
    _collects_by_volume = False
    sheds_own = False
    """Whether a full buffer may drop even own messages that no other node has. A bus, with no journal, sets it."""

    def __init__(self, port: Port, neighbourhood: Neighbourhood) -> None:
        self._port = port
        self._neighbourhood = neighbourhood
        self.log = TreeLog({peer: NearLink({}, {}) for peer in neighbourhood.view.near}, spares=True)
        self._direct: dict[ProcessId, int] = {}
        """The neighbours that are sent each new message immediately, each with its rank in the order of sending."""
        self._recipients = Recipients()
        self._label_carriers: dict[str, list[ProcessId]] = {}
        """A cache of the receiving neighbours for each label (routing key), which saves a scan for each stream."""

    @override
    def start(self) -> None:
        self.reroute()

    def restore(self, log: TreeLog) -> None:
        """Resume from a snapshot. The host calls this instead of `start`."""
        self.log = log
        self._choose_direct()
        if log.timing:
            self._port.set_timer(REPORT_NS, "report")

    @override
    def broadcast(self, message: BroadcastMessage) -> None:
        assert isinstance(message, Copy)
        self._take(message)

    @override
    def receive(self, sender: ProcessId, message: WireMessage) -> None:
        if sender == self._neighbourhood.view.contact and isinstance(message, Copy):
            self._take(message)
        elif self._neighbourhood.hears(sender):
            link = self.log.links[sender]
            if isinstance(message, Copy):
                self._copy(sender, link, message)
            elif isinstance(message, Heard):
                self._heard(link, message)
            elif isinstance(message, Vouch):
                link.wants_vouched = True
            elif isinstance(message, Vouched) and link.vouched is not None:
                link.vouched |= {(origin, topic): counter for origin, topic, counter in message.rows}
            elif isinstance(message, Refresh):
                self._refresh(sender, link, message)
            self._wake()

    def _copy(self, sender: ProcessId, link: NearLink, copy: Copy) -> None:
        if link.told is None:
            raise ProtocolViolationError(f"{sender!r} sent a message before its first report")
        link.told[copy.row] = (copy.counter, True)
        if self._is_new(copy):
            if self.log.foreign_bytes > SLOW_LINE_BYTES and sender not in self._direct:
                # The sender has bypassed a node that lies between it and this node, which may be this node's slow
                # parent.
                for peer in self._direct_among(self._at_and_above(self._neighbourhood.view.path)):
                    self._defer_backlog(peer)
            self.upward(self._take(copy))

    def continue_run(self, sender: ProcessId, copies: Sequence[Copy], port: RunPort) -> bool:
        """Accept the consecutive messages `copies` without delivering them, and return true; or change nothing.

        The copies are the rest of a batch whose first message has just come from `sender`. They are declined if they
        have bypassed a nearer node, since each may then trigger the rule *relay*.
        """
        is_taken = sender in self._direct and self._neighbourhood.hears(sender) and self._take_run(copies, port, sender)
        if is_taken:
            told = self.log.links[sender].told
            assert told is not None
            told[copies[0].row] = (copies[-1].counter, True)
        return is_taken

    def broadcast_run(self, copies: Sequence[Copy], port: RunPort) -> None:
        """Buffer and send a batch of this node's consecutive messages, in one step if possible."""
        if not self._take_run(copies, port, self._port.name):
            for copy in copies:
                self._take(copy)

    def _take_run(self, copies: Sequence[Copy], port: RunPort, sender: ProcessId) -> bool:
        """Keep and forward the consecutive messages `copies` from `sender`, and return true; or change nothing.

        The copies must follow the last accepted message of their stream, whose `_recipients` must still be cached. Each
        recipient must lack either all of the copies or none.
        """
        log = self.log
        row = copies[0].row
        before = copies[0].counter - 1
        last = copies[-1].counter
        recipients = self._recipients.get(row)
        if recipients is None or log.seen.get(row) != before:
            return False
        lacking = []
        for peer, _, is_unsure in recipients:
            count = last if peer == sender else LoCaMu._has(self, peer, row)
            if is_unsure or count <= before:
                lacking.append(peer)
            elif count < last:
                return False
        positions = [*range(log.end, log.end + len(copies))]
        log.seen[row] = last
        log.kept.update(zip(positions, copies, strict=True))
        log.positions[row] += positions
        log.end += len(copies)
        self._count(copies[0].origin, _bytes_of(copies))
        if lacking:
            port.send_run(lacking, copies)
            self._show(lacking, row, last)
        return True

    def _heard(self, link: NearLink, report: Heard) -> None:
        first = link.told is None
        told = link.told or {}
        link.told = told
        for origin, topic, counter, keeps in report.rows:
            if counter:
                told[origin, topic] = (counter, keeps)
            else:
                told.pop((origin, topic), None)
            if keeps:
                self._note((origin, topic))
            elif link.vouched:
                link.vouched.pop((origin, topic), None)
        if first:
            self._neighbourhood.changed()

    def _refresh(self, sender: ProcessId, link: NearLink, refresh: Refresh) -> None:
        if refresh.is_answer:
            link.is_stale = False
        else:
            self.report(sender)
            self._port.send((sender,), Refresh(is_answer=True))

    def _is_new(self, copy: Copy) -> bool:
        return copy.counter > self.log.seen.get(copy.row, 0)

    def _note(self, row: Row) -> None:
        """A hook for subclasses, called when the stream `row` may have been added to one of this node's tables."""

    def _take(self, copy: Copy) -> Copy:
        """Keep a new message, send it to the neighbours that get new messages immediately, and return it.

        A `Shed` is first narrowed to the messages that this node lacks.
        """
        log = self.log
        row = copy.row
        if type(copy) is Shed:
            copy = msgspec.structs.replace(copy, first=max(copy.first, log.seen.get(row, 0) + 1))
        if row not in log.positions:
            log.positions[row] = []
            self._note(row)
        counter = copy.counter
        log.seen[row] = counter
        log.kept[log.end] = copy
        log.positions[row].append(log.end)
        log.end += 1
        self._count(copy.origin, BYTES_PER_COPY + len(copy.payload))
        recipients = self._recipients.get(row)
        if recipients is None:
            if not self._recipients:
                # The cache of recipients is empty, so this is the first message since a timer or a change of the
                # immediate recipients (`_direct`).
                for peer in self._direct:
                    log.links[peer].served = EVERYTHING
            if (isolation := self._neighbourhood.view.isolation) is not None:
                isolation.note(row, is_own=self._is_own(copy.origin))
            recipients = self._find_recipients(row)
            self._recipients[row] = recipients
        lacking = []
        for peer, link, is_unsure in recipients:
            if is_unsure or not link.told or link.told.get(row, UNKNOWN)[0] < counter:
                lacking.append(peer)
        if lacking:
            self._send(lacking, copy)
        if not log.timing:
            self._wake()
        return copy

    def _find_recipients(self, row: Row) -> list[tuple[ProcessId, NearLink, bool]]:
        carriers = (peer for peer in self._direct_among(self._carriers(row)) if self.takes(peer, row))
        return [(peer, self.log.links[peer], self._is_unsure(peer, row[1])) for peer in carriers]

    def _direct_among(self, peers: Iterable[ProcessId]) -> list[ProcessId]:
        return sorted([peer for peer in peers if peer in self._direct], key=self._direct.__getitem__)

    def _count(self, origin: ProcessId, size: int) -> None:
        log = self.log
        if origin == self._port.name or (LABELLED in origin and self._is_own(origin)):
            log.own_bytes += size
        else:
            log.foreign_bytes += size
        if log.own_bytes + log.foreign_bytes > self._collect_at:
            self._collect_at = math.inf
            self._port.set_timer(0, "collect")

    def _is_own(self, origin: ProcessId) -> bool:
        return origin.partition(LABELLED)[0] == self._port.name

    def _bytes_at(self, positions: Iterable[int]) -> int:
        kept = self.log.kept
        return sum(BYTES_PER_COPY + len(kept[position].payload) for position in positions)

    def _count_up_to(self, row: Row, counter: int) -> int:
        """Return how many buffered messages of the stream `row` have a sequence number up to `counter`."""
        kept = self.log.kept
        return bisect_right(self.log.positions.get(row, ()), counter, key=lambda position: kept[position].counter)

    def laggards(self) -> list[ProcessId]:
        """The neighbours that may lack a message that this node has published. O(streams x neighbours)."""
        latest = self._latest_own()
        return [peer for peer in self.log.links if any(self._lacks(peer, copy) for copy in latest)]

    def latest(self) -> list[Copy]:
        """Return the last message of each stream in the retransmission buffer."""
        return [self.log.kept[positions[-1]] for positions in self.log.positions.values()]

    def _latest_own(self) -> list[Copy]:
        """Return the last buffered message of each stream that this node publishes."""
        return [copy for copy in self.latest() if self._is_own(copy.origin)]

    def lacked_own_counts(self) -> dict[Row, int]:
        """Return the last sequence number of each own stream that a neighbour lags in. O(streams x neighbours)."""
        lacked = (copy for copy in self._latest_own() if any(self._lacks(peer, copy) for peer in self.log.links))
        return {copy.row: copy.counter for copy in lacked}

    def own_counts(self) -> dict[Row, int]:
        """Return the last sequence number of each own stream that still has a message in the retransmission buffer."""
        return {copy.row: copy.counter for copy in self._latest_own()}

    def is_in_past(self, copy: Copy) -> bool:
        """Whether every later message of this node will reach the other nodes after `copy`.

        That holds if this node has accepted `copy`, or if its origin has reported that it keeps nothing of its stream.
        """
        link = self.log.links.get(copy.origin)
        is_dropped = link is not None and link.told is not None and not link.told.get(copy.row, UNKNOWN)[1]
        return is_dropped or not self._is_new(copy)

    def own_copies(self) -> list[Copy]:
        """This node's own messages in the retransmission buffer, in the order in which it has published them."""
        return [copy for copy in self.log.kept.values() if type(copy) is not Shed and self._is_own(copy.origin)]

    def counts_lacked_by(self, peers: Collection[ProcessId]) -> dict[Row, int]:
        """Return the last sequence number of each buffered stream whose last message all of `peers` may lack."""
        latest = (self.log.kept[positions[-1]] for positions in self.log.positions.values())
        return {copy.row: copy.counter for copy in latest if all(self._lacks(peer, copy) for peer in peers)}

    def note_undelivered(self, ancestor: ProcessId, rows: Iterable[tuple[str, str, int]]) -> None:
        """Record that messages are stranded in this subtree, if the last `ancestor` leaves without having them.

        `rows` are the ancestor's final stream counters, and the result is stored in `TreeView.isolation`.
        """
        view = self._neighbourhood.view
        assert view.isolation is not None
        unreported = {(origin, topic): counter for origin, topic, counter in rows}
        for copy in self.latest():
            count = max(LoCaMu._has(self, ancestor, copy.row), unreported.get(copy.row, 0))
            if count < copy.counter and self._carries(ancestor, copy.row):
                view.isolation.note(copy.row, is_own=self._is_own(copy.origin))

    def watch_all_rows(self) -> None:
        """Clear the cache of recipients, so that each stream's next message takes the slow path with all checks."""
        self._recipients.clear()

    def unreported_rows(self, peer: ProcessId) -> tuple[tuple[str, str, int], ...]:
        """Return the stream counters that `peer` may not know, for this node's leave notice.

        They include counters that were reported, since a peer that leaves too ignores the last report.
        """
        link = self.log.links[peer]
        shown = link.shown or {}
        kept_there = {row for row, (_, keeps) in (link.told or {}).items() if keeps}
        rows = self.rows_for(peer)
        return tuple(each for each in rows if each[:2] in kept_there or shown.get(each[:2], UNKNOWN)[0] < each[2])

    def own_rows_sent_to(self, peer: ProcessId) -> list[Row]:
        """Return this node's own streams that `peer` receives, or none while a backlog waits to be sent to `peer`."""
        is_served = self.log.links[peer].shown is not None and not self._due(peer)
        return [row for row in self.own_counts() if is_served and self.takes(peer, row)]

    def have_reported(self, peers: Collection[ProcessId], counts: Mapping[Row, int]) -> bool:
        """Whether each stream is acknowledged up to its number in `counts`, by one of `peers` or by all receivers."""
        kept = (row for row in counts if self._count_up_to(row, counts[row]))
        return all(any(LoCaMu._has(self, peer, row) >= counts[row] for peer in peers) for row in kept)

    @property
    def served_at_once(self) -> list[ProcessId]:
        """The neighbours that get each new message without a delay."""
        return [*self._direct]

    def may_leave(self) -> bool:
        """Whether this node can leave without losing its messages, once it has sent them to its neighbours."""
        return True

    # serving

    def _carries(self, peer: ProcessId, row: Row) -> bool:
        origin, topic = row
        if topic == UP:
            return is_within(self._neighbourhood.name_of(origin), self._neighbourhood.view.near[peer].path)
        if LABELLED in origin:
            return carries_label(self.log.interests.get(peer, ""), origin.partition(LABELLED)[2])
        # A topic may be limited to a subtree, its scope. Nodes just outside the scope receive it too, which preserves
        # the order between topics when messages take a detour around a failed node.
        return not topic or hops_to_scope(self._neighbourhood.view.near[peer].path, topic) <= self._neighbourhood.reach

    def _carriers(self, row: Row) -> Collection[ProcessId]:
        """Return the neighbours that must receive the message stream `row`."""
        origin, topic = row
        if topic == UP:
            return self._at_and_above(self._neighbourhood.name_of(origin))
        links = self.log.links
        if LABELLED in origin:
            label = origin.partition(LABELLED)[2]
            if label not in self._label_carriers:
                if len(self._label_carriers) >= CACHED_LABELS:
                    self._label_carriers.clear()
                self._label_carriers[label] = [peer for peer in links if self._carries(peer, row)]
            return self._label_carriers[label]
        return [peer for peer in links if self._carries(peer, row)] if "@" in topic else links

    def _at_and_above(self, path: str) -> list[ProcessId]:
        """Return the neighbours on the way from `path` to the root, both included."""
        holders = self._recipients.holders
        if holders is None:
            holders = {}
            for peer, position in self._neighbourhood.view.near.items():
                holders.setdefault(position.path, []).append(peer)
            self._recipients.holders = holders
        return [peer for each in lineage(path) for peer in holders.get(each, ())]

    def takes(self, peer: ProcessId, row: Row) -> bool:
        """Whether `peer` must receive the stream `row`, and runs a release that can accept it."""
        return self._carries(peer, row) and not (row[1] == UP and peer in self.log.old_peers)

    def set_release(self, peer: ProcessId, *, is_old: bool) -> None:
        """Record whether `peer` runs release 0.5.0 or earlier. Once it upgrades, `reroute` sends withheld messages."""
        log = self.log
        if peer in self.awaited_upgrades():
            log.links[peer].served = 0
        log.old_peers = [*log.old_peers, peer] if is_old else [each for each in log.old_peers if each != peer]

    def set_interest(self, peer: ProcessId, interest: str) -> None:
        """Record the prefix by which `peer` filters labels (routing keys of broadcasts).

        The next `reroute` sends `peer` the buffered messages that match.
        """
        log = self.log
        former = log.interests.pop(peer, "")
        if interest:
            log.interests[peer] = interest
        if peer in log.links and not interest.startswith(former):
            log.links[peer].served = 0
        self._label_carriers.clear()
        self._recipients.clear()

    def awaited_upgrades(self) -> list[ProcessId]:
        """Return the neighbours of old releases for which messages of the ancestors-only topic `UP` are withheld."""
        log = self.log
        old = [peer for peer in log.old_peers if peer in log.links]
        return [peer for peer in old if any(row[1] == UP and self._carries(peer, row) for row in log.positions)]

    def _is_unsure(self, peer: ProcessId, topic: str) -> bool:
        """Whether the progress reports of `peer` are unreliable for `topic`, so it may hold or lack any message."""
        return False

    def _has(self, peer: ProcessId, row: Row) -> int:
        told = self.log.links[peer].told
        return told.get(row, UNKNOWN)[0] if told else 0

    def _lacks(self, peer: ProcessId, copy: Copy) -> bool:
        row = copy.row
        return self._has(peer, row) < copy.counter and self.takes(peer, row)

    def _send(self, peers: list[ProcessId], copy: Copy) -> None:
        self._port.send(peers, copy)
        self._show(peers, copy.row, copy.counter)

    def _show(self, peers: list[ProcessId], row: Row, counter: int) -> None:
        """Record that `peers` were sent the stream `row` up to `counter`, so that no report repeats that number."""
        for peer in peers:
            shown = self.log.links[peer].shown
            assert shown is not None
            shown[row] = (counter, True)

    def _due(self, peer: ProcessId) -> list[int]:
        """Return the log positions of the messages that `peer` may lack and was not sent."""
        kept = self.log.kept
        span = range(self.log.links[peer].served, self.log.end)
        positions = min(kept, span, key=len)
        return [each for each in positions if each in span and each in kept and self._lacks(peer, kept[each])]

    def _first_due(self, peer: ProcessId, rows: Iterable[Row]) -> int:
        """Return the first log position that `peer` may lack and was not sent, or the end of the log.

        `rows` are the streams that `peer` receives. The cost is O(rows), whatever the backlog.
        """
        log = self.log
        served = log.links[peer].served
        first = log.end
        if served >= first:
            return first
        for row in rows:
            positions = log.positions.get(row)
            if positions and positions[-1] >= served and self._lacks(peer, log.kept[positions[-1]]):
                index = max(self._count_up_to(row, self._has(peer, row)), bisect_left(positions, served))
                first = min(first, positions[index])
        return first

    def serve(self, peer: ProcessId) -> None:
        """Send `peer` all buffered messages that it may lack. Its first progress report must have arrived."""
        for position in self._due(peer):
            self._send([peer], self.log.kept[position])
        link = self.log.links[peer]
        link.served = max(link.served, self.log.end)

    def _live(self) -> list[ProcessId]:
        suspects = self._neighbourhood.view.suspects
        return [peer for peer, link in self.log.links.items() if link.told is not None and peer not in suspects]

    def _first_live(self) -> list[ProcessId]:
        """Return the live neighbours with no live node in between, except any whose backlog is left to another node."""
        view = self._neighbourhood.view
        first = []
        live = {view.near[peer].path: peer for peer in self._live()}
        known = {position.path for position in view.near.values()}
        for path, peer in live.items():
            if self.log.links[peer].deferral and self._is_spared_parent(peer):
                # The grandparent sends a lagging parent its backlog. The root has no parent, so its first child does.
                has_sibling_ahead = any(parent(each) == path and each < view.path for each in live)
                if parent(path) in live or has_sibling_ahead:
                    continue
            nearer = known if self.log.links[peer].deferral else live.keys()
            if nearer.isdisjoint(between(view.path, path)):
                first.append(peer)
        return first

    def _choose_direct(self) -> None:
        for link in self.log.links.values():
            if link.served == EVERYTHING:
                link.served = self.log.end
        self._direct = {peer: rank for rank, peer in enumerate(self._first_live())}
        self._recipients.clear()

    def reroute(self) -> None:
        """Choose the immediate recipients again after a change of nodes or suspicions, and send them their backlog."""
        self._choose_direct()
        for peer in self._direct:
            self.serve(peer)
        self._wake()

    def returned(self, peer: ProcessId) -> None:
        """After a suspicion of `peer` ends, leave its large backlog to one node, so that it is not sent twice."""
        due = self._due(peer) if self._neighbourhood.view.is_lean else []
        self.log.links[peer].relaying = 0
        if self._is_spared_parent(peer):
            self._defer_backlog(peer)
        elif self._bytes_at(due) > SLOW_LINE_BYTES:
            self.log.links[peer].deferral = self._deferral_for(due[0])

    def _is_spared_parent(self, peer: ProcessId) -> bool:
        view = self._neighbourhood.view
        return self.log.spares and view.near[peer].path == parent(view.path)

    def _defer_backlog(self, peer: ProcessId) -> None:
        """Leave the backlog of `peer` to another node for a while, if `peer` is an ancestor that lags.

        Say a hub was down while the root sent 2 MB to its twenty sites. Each site is nearest to the hub, and has all
        that it lacks. Without this rule they would upload 40 MB, although the root sends the same.
        """
        view = self._neighbourhood.view
        link = self.log.links[peer]
        may_begin = self.log.spares and view.is_lean and not (link.deferral or link.relaying or self._is_over_limit)
        if may_begin and is_within(view.path, view.near[peer].path) and (position := self._lag(peer)) is not None:
            link.deferral = self._deferral_for(position)
            self._choose_direct()

    def _lag(self, peer: ProcessId) -> int | None:
        """Return the log position of a message that `peer` lacks, if its backlog from other subtrees is large.

        A backlog is large if it exceeds `SLOW_LINE_BYTES`. The cost is O(streams).
        """
        log = self.log
        size = 0
        for row, positions in log.positions.items():
            last = log.kept[positions[-1]]
            is_below = is_within(self._neighbourhood.name_of(last.origin), self._neighbourhood.view.path)
            if not self._is_own(last.origin) and not is_below and self._lacks(peer, last):
                start = self._count_up_to(row, self._has(peer, row))
                size += self._bytes_at(positions[start : start + SLOW_LINE_BYTES // BYTES_PER_COPY + 1])
                if size > SLOW_LINE_BYTES:
                    return positions[start]
        return None

    def _deferral_for(self, position: int) -> int:
        return DEFERRAL_TIMERS + len(self.log.kept[position].payload) // SLOW_LINE_BYTES

    # progress reports and garbage collection

    def _wake(self) -> None:
        log = self.log
        if not log.timing and (log.seen or any(link.shown for link in log.links.values())):
            log.timing = True
            self._port.set_timer(REPORT_NS, "report")

    def collect_by_volume(self) -> None:
        """From now on, also report and collect garbage after each `COLLECT_BYTES` of messages. A socket host calls it.

        With the timer alone, a node keeps two seconds of traffic, whatever the rate. Now it keeps the messages in
        flight, and about `COLLECT_BYTES` each for its own collection and for a neighbour's report. Such a collection
        does not count as a timer: it makes no node late, and shortens no timeout.
        """
        self._collects_by_volume = True
        self._plan_collection()

    def _plan_collection(self) -> None:
        if self._collects_by_volume:
            log = self.log
            self._collect_at = log.own_bytes + log.foreign_bytes + COLLECT_BYTES + COLLECT_BYTES_PER_ROW * len(log.seen)

    @override
    def timer(self, timer: Timer) -> None:
        log = self.log
        is_periodic = timer != "collect"
        if is_periodic:
            log.timing = False
        self._recipients.clear()
        # A joining node drops no buffered message yet, since it learns which neighbours may lack a message only after
        # its parent has sent the backlog.
        if not self._neighbourhood.view.contact:
            self._collect_and_report(serves_late=is_periodic)
            if is_periodic:
                log.ages = (log.end, log.ages[0]) if log.timing else (log.end, log.end)
                self._bound_backlog()
        self._plan_collection()

    def _collect_and_report(self, *, serves_late: bool) -> None:
        log = self.log
        survey = self._survey()
        dropped = self._collect_garbage(survey)
        carried: dict[ProcessId, list[Row]] = {peer: [] for peer in log.links}
        for row in log.seen:
            for peer in survey.carriers[row]:
                carried[peer].append(row)
        for peer in self._live():
            link = log.links[peer]
            rows = carried[peer]
            if serves_late and (rows or link.deferral or link.relaying):
                self._serve_if_late(peer, rows)
            elif serves_late:
                link.served = log.end
            if rows or link.shown:
                self._report_rows(peer, dict.fromkeys((*rows, *(link.shown or ()))))
            if link.wants_vouched and (vouched := tuple((*row, dropped[row]) for row in rows if row in dropped)):
                self._port.send((peer,), Vouched(vouched))

    def _bound_backlog(self) -> None:
        if not self._neighbourhood.view.is_lean:
            self._evict_for_backlog()
        elif self._is_over_limit:
            self._shed()

    @property
    def _is_over_limit(self) -> bool:
        return self.log.own_bytes + self.log.foreign_bytes > KEPT_BYTES

    def _serve_if_late(self, peer: ProcessId, rows: Iterable[Row]) -> None:
        log = self.log
        link = log.links[peer]
        first = self._first_due(peer, rows)
        is_late = first < log.ages[1]
        has_progressed = first != min(link.served, log.end)
        link.served = first
        link.relaying = max(link.relaying - 1, 0)
        if link.deferral:
            lags = (first < log.end and self._lag(peer) is not None) if self._is_spared_parent(peer) else is_late
            # Messages that a live node lacks are never dropped. So at the memory limit, send the backlog instead of
            # waiting for another node to send it.
            if not lags or self._is_over_limit:
                link.deferral = 0
            else:
                link.deferral = self._deferral_for(first) if has_progressed else link.deferral - 1
            if not link.deferral:
                link.relaying = RELAY_TIMERS if lags else 0
                self.reroute()
        elif is_late:
            self._defer_backlog(peer)
        if is_late and not link.deferral:
            self.serve(peer)
        elif first < log.end:
            self._wake()

    def _survey(self) -> Survey:
        """Return which neighbours receive and buffer each stream. Ask ancestors to acknowledge for unreached nodes."""
        log = self.log
        unshown = [peer for peer, link in log.links.items() if link.shown is None]
        vouchers = {peer: voucher for peer in unshown if (voucher := self._voucher(peer))}
        for peer, voucher in vouchers.items():
            log.links[peer].is_stale = True
            if peer in self._neighbourhood.view.suspects and log.links[voucher].vouched is None:
                log.links[voucher].vouched = {}
                self._port.send((voucher,), Vouch())
        carriers = {row: self._carriers(row) for row in log.seen}
        return Survey(vouchers, carriers, self._kept_rows(vouchers))

    def _kept_rows(self, vouchers: Mapping[ProcessId, ProcessId]) -> set[Row]:
        links = self.log.links
        rows = {row for voucher in set(vouchers.values()) for row in links[voucher].told or ()}
        for peer, link in links.items():
            if peer in vouchers:
                continue
            if link.told is None or link.is_stale:
                return set(self.log.seen)
            if link.told:
                rows.update([row for row, (_, keeps) in link.told.items() if keeps])
        return rows

    def _collect_garbage(self, survey: Survey) -> dict[Row, int]:
        """Drop acknowledged messages, and forget idle streams.

        Return the last dropped sequence number of each stream that still has buffered messages.
        """
        log = self.log
        dropped = {}
        for row in [*log.seen]:
            counter = self._confirmed(row, survey)
            if self._drop_up_to(row, counter) and row in log.positions:
                dropped[row] = counter
            if row not in log.positions and self._nobody_keeps(row, survey):
                self._forget(row)
        return dropped

    def _forget(self, row: Row) -> None:
        """Forget the counter of a stream of which no duplicate can arrive any more."""
        del self.log.seen[row]

    def _voucher(self, peer: ProcessId) -> ProcessId:
        """Return the common ancestor that confirms messages for `peer`, if `peer` is on another branch and never met.

        That ancestor is linked to both. `peer` has every message that the ancestor has dropped, and keeps nothing of a
        stream that it has forgotten. No copy can be in flight from `peer`, which sends none before this node's first
        report. Without this rule, two of the root's children behind NAT would keep all messages for each other.
        """
        view = self._neighbourhood.view
        links = self.log.links
        if links[peer].shown is not None or not view.is_lean:
            return ""
        top = fork(view.path, view.near[peer].path)
        return next((each for each, at in view.near.items() if at.path == top and links[each].told is not None), "")

    def _confirmed(self, row: Row, survey: Survey) -> int:
        """Return the sequence number up to which all neighbours that receive the stream `row` have it."""
        vouchers = survey.vouchers
        counts = (
            self._vouched(vouchers[peer], row) if peer in vouchers else LoCaMu._has(self, peer, row)
            for peer in survey.carriers[row]
        )
        return min(counts, default=self.log.seen[row])

    def _vouched(self, voucher: ProcessId, row: Row) -> int:
        link = self.log.links[voucher]
        count = self._has(voucher, row)
        keeps = (link.told or {}).get(row, UNKNOWN)[1]
        return min(count, (link.vouched or {}).get(row, 0)) if keeps else count

    def _drop_up_to(self, row: Row, counter: int) -> int:
        """Drop the buffered messages of the stream `row` up to `counter`, and return how many were dropped."""
        log = self.log
        positions = log.positions.get(row, [])
        count = self._count_up_to(row, counter)
        if count:
            dropped = [*map(log.kept.pop, positions[:count])]
            self._count(dropped[0].origin, -_bytes_of(dropped))
        del positions[:count]
        if not positions:
            log.positions.pop(row, None)
        return count

    def _nobody_keeps(self, row: Row, survey: Survey) -> bool:
        return row not in survey.kept_rows

    def report(self, peer: ProcessId) -> None:
        """Report to a neighbour the state of each stream that has changed since the last report to it."""
        self._report_rows(peer, [*self.log.seen | (self.log.links[peer].shown or {})])

    def _report_rows(self, peer: ProcessId, rows: Iterable[Row], *, carries_all: bool = False) -> None:
        """Report the changed streams among `rows` to `peer`. `carries_all` says that `peer` receives all of them."""
        log = self.log
        link = log.links[peer]
        is_first = link.shown is None
        shown = link.shown or {}
        link.shown = shown
        news = []
        for row in rows:
            is_told = row in log.seen and (carries_all or self._carries(peer, row))
            state = (log.seen[row], row in log.positions) if is_told else UNKNOWN
            if state != shown.get(row, UNKNOWN):
                news.append((*row, *state))
                shown[row] = state
            if not is_told:
                shown.pop(row, None)
        if news or is_first:
            self._port.send((peer,), Heard(tuple(news)))
        if is_first and link.is_stale:
            self._port.send((peer,), Refresh())

    # the memory limit on buffered messages

    def _shed(self) -> None:
        """Drop the older half of the largest stream's backlog until the rest fits, so a flood spares quiet topics."""
        live = self._live()
        backlogs = {row: backlog for row in self.log.positions if (backlog := self._backlog(row, live))}
        heap = [(-self._bytes_at(backlog), row) for row, backlog in backlogs.items()]
        total = -sum(size for size, _ in heap)
        if total <= KEPT_BYTES:
            return
        heapify(heap)
        while total > KEPT_BYTES * 3 // 4:
            size, row = heappop(heap)
            backlog = backlogs[row]
            half = (len(backlog) + 1) // 2
            freed = self._bytes_at(backlog[:half])
            self._replace_by_marker(row, backlog[half - 1])
            del backlog[:half]
            total -= freed
            if backlog:
                heappush(heap, (size + freed, row))

    def _backlog(self, row: Row, live: list[ProcessId]) -> list[int]:
        """Return the log positions of the messages of `row` that only unreachable nodes lack, except a leading `Shed`.

        An own message that no other node has is shed only with `sheds_own`. Otherwise its publisher waits. But a label
        may select one of the branches below this node, whose absence must not stop the messages for all live nodes. A
        site's own label selects no such branch, so its readings still wait until they can be sent up.
        """
        log = self.log
        positions = log.positions[row]
        oldest = log.kept[positions[0]]
        counts = (self._has(peer, row) for peer in live if self.takes(peer, row))
        view = self._neighbourhood.view
        below = [peer for peer, at in view.near.items() if is_within(at.path, view.path)]
        goes_down = LABELLED in oldest.origin and 0 < sum(self.takes(peer, row) for peer in below) < len(below)
        is_spared = self._is_own(oldest.origin) and not (self.sheds_own or (goes_down and live))
        counter = min(counts, default=0 if is_spared else log.seen[row])
        return positions[type(oldest) is Shed : self._count_up_to(row, counter)]

    def _replace_by_marker(self, row: Row, last: int) -> None:
        """Replace the messages of `row` up to the position `last` by one `Shed`.

        The marker takes the position of the first replaced message, so it reaches every node ahead of all their
        effects.
        """
        log = self.log
        positions = log.positions[row]
        head = positions[0]
        oldest = log.kept[head]
        first = oldest.first if type(oldest) is Shed else oldest.counter
        marker = Shed(oldest.origin, oldest.topic, log.kept[last].counter, b"", first, row[0])
        end = bisect_right(positions, last)
        self._count(oldest.origin, BYTES_PER_COPY - self._bytes_at(positions[:end]))
        for position in positions[1:end]:
            del log.kept[position]
        del positions[1:end]
        log.kept[head] = marker
        for link in log.links.values():
            if head < link.served <= last:
                link.served = head

    def _evict_for_backlog(self) -> None:
        """Bound the backlog by evicting suspected nodes, while a node of release 0.4.0 may not be able to skip."""
        log = self.log
        if log.foreign_bytes > KEPT_BYTES:
            oldest = next(iter(log.kept.values()))
            for peer in [each for each in self._neighbourhood.view.suspects if self._lacks(each, oldest)]:
                self._neighbourhood.evict(peer)

    # joins and departures of nodes

    @override
    def neighbour_up(self, peer: ProcessId) -> None:
        self.log.links[peer] = NearLink()
        self._label_carriers.clear()
        self._recipients.clear()

    @override
    def neighbour_down(self, peer: ProcessId) -> None:
        del self.log.links[peer]
        self.log.interests.pop(peer, None)
        self._label_carriers.clear()
        self.log.old_peers = [each for each in self.log.old_peers if each != peer]
        self._recipients.clear()

    def position_emptied(self, peer: ProcessId, path: str) -> None:
        """A hook that is called after the neighbour `peer` is removed, with the tree path that it had."""

    def awaited_for(self, path: str) -> list[ProcessId]:
        """Prepare to admit a joiner at the tree path `path`, and return the neighbours that must answer first."""
        return []

    def needed_for(self, path: str) -> list[ProcessId]:
        """Return the neighbours that must answer before a joiner is admitted at `path`, without side effects."""
        return []

    def release(self, peer: ProcessId) -> tuple[tuple[str, str, int], ...]:
        """Send `peer` its backlog before it may contact a new node, and return the stream counters that it adopts."""
        self.serve(peer)
        return self.rows_for(peer)

    def hand_down(self, child: ProcessId) -> tuple[tuple[str, str, int], ...]:
        """Send a new child the buffered messages, and return the stream counters with which it starts."""
        is_needed = self._need_of(child)
        for position in self._due(child):
            if is_needed(copy := self.log.kept[position]):
                self._port.send((child,), copy)
        return self.rows_for(child)

    def _need_of(self, twin: ProcessId) -> Callable[[Copy], bool]:
        """Return a test of whether the joiner `twin` needs a buffered message, which a neighbour of it may lack."""
        view = self._neighbourhood.view
        peers = [peer for peer, at in view.near.items() if self._neighbourhood.is_near(view.near[twin].path, at.path)]
        return lambda copy: not view.is_lean or any(self._lacks(peer, copy) for peer in peers)

    def rows_for(self, peer: ProcessId) -> tuple[tuple[str, str, int], ...]:
        """Return the highest sequence number that this node has accepted in each stream that `peer` receives."""
        return tuple((*row, counter) for row, counter in self.log.seen.items() if self._carries(peer, row))

    def inherit(self, rows: Iterable[tuple[str, str, int]]) -> None:
        """Adopt another node's stream counters `rows`, after that node has sent its backlog of these streams."""
        seen = self.log.seen
        for origin, topic, counter in rows:
            seen[origin, topic] = max(counter, seen.get((origin, topic), 0))
            self._note((origin, topic))

    @override
    def tables(self) -> dict[str, int]:
        told = sum(len(self.log.links[peer].told or ()) for peer in self._live())
        return {"kept": len(self.log.kept), "rows": len(self.log.seen), "reported rows": told}


def _bytes_of(copies: Sequence[Copy]) -> int:
    return BYTES_PER_COPY * len(copies) + sum(map(len, map(_PAYLOAD, copies)))
