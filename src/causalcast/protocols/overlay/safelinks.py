"""Safe links: the common base of the protocols that deliver in order of arrival (Nédelec 2018, section 3.2).

A link from A to B is *safe* if B has received, or will receive before anything else that A sends on it, all that A has
delivered. Every process forwards each message once on all of its safe links and on no other. Then first arrivals are in
causal order, whatever links and processes come and go: that a link is safe depends on nothing but the link.

Theory of operation. A link begins unsafe when the membership names a neighbour, and its *opener*, the sending side,
makes it safe by one of three methods:

* Control messages go to the other side over safe links only, each behind the messages that its forwarder has delivered.
  Their content, and how the link is then made safe, depends on the protocol (ping and pong of PC, alpha to rho of PRC).
  Their route (a *way* in the code) is the one over which the membership has just learnt of the neighbour, if there is
  one, or one that a search has found.
* A process that joins through a neighbour has delivered nothing: the link to its contact is safe at once. It adopts the
  contact's counts, so that all earlier messages are old to it, and the link back is safe too. It also gets the latest
  messages that the contact keeps, or nobody could catch up from a group of newcomers.
* Where no safe route is found, the other side reports a count per recently active origin, and is sent the messages that
  it lacks (anti-entropy). This recovers messages that were lost with a crashed process, and merges partitions. It costs
  bytes in proportion to the recently active origins, once for each link; section 3.2 of Nédelec 2018 rejects it as the
  general method.

`pc` and `prc` map the printed handlers to the methods here. Asking what the other side has, and skipping, are ours.

Missing messages that nobody keeps any more, after a partition that outlasted their retention, are skipped openly: the
process tells its application that it has left the group, with the gaps, and has rejoined, so no earlier message is
guaranteed to it. A link skips only when its other side has stopped closing the gaps, since another neighbour may still
keep the messages.

A host may keep a replicated state, see `Rows`. It travels wherever counts travel without their messages: ahead of
`State` and of the `Skip` that opens a link. A `Skip` that is passed on over a safe link has only the rows that it has
changed, since the other side has all the rest.

With a state, the counts of dormant origins travel with the rows, and a new link compares only their summary, see
`archiving_ledger`. Nobody keeps messages of those origins, so different summaries mean a gap. The side that counts more
of their messages gives its state, and then the other side if they still differ. Only then does the link open.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from itertools import chain
from typing import TYPE_CHECKING, ClassVar, Final, Protocol, override

import msgspec

from causalcast.model import Gap, MembershipChanged, ProcessId, ProtocolViolationError
from causalcast.protocols.layers import Dissemination
from causalcast.protocols.overlay.history.archiving_ledger import LISTED_ORIGINS, ArchivingLedger
from causalcast.protocols.overlay.history.ledger import Ledger
from causalcast.protocols.overlay.history.retention import DEFAULT_RETENTION, Retention
from causalcast.protocols.overlay.membership.partial_view import Overlay
from causalcast.protocols.overlay.path import LabelledMessage, PathMessage
from causalcast.protocols.overlay.search import SEARCH_TIMER, Found, Help, Search, Seek
from causalcast.protocols.port import BroadcastMessage, Port, Timer, WireMessage

if TYPE_CHECKING:
    from causalcast.protocols.overlay.history.archive import CountArchive, StagedCounts

LINK_TIMER: Final = "link.open"
AGE_TIMER: Final = "link.age"

WAY_NS: Final = 20_000_000_000
"""The timeout of the first handshake for a new link over a route of safe links. It doubles with each attempt."""
SEARCH_NS: Final = 3_000_000_000
"""The timeout of a search for a route to a new neighbour, after which the next attempt begins."""
ASK_NS: Final = 5_000_000_000
"""The timeout of the first request for a new neighbour's message counts. It doubles with each attempt."""
GAP_NS: Final = 1_000_000_000
"""The pause before a neighbour that lacks messages no longer kept here is asked for its counts again."""
GAP_ASKS: Final = 2
"""The number of consecutive answers without progress after which a neighbour is told to skip the messages it lacks."""

MAX_WAYS: Final = 3
"""The most handshakes over routes of safe links (MAX_DISCOVERIES), before the peer is asked for its counts."""

MAX_ATTEMPTS: Final = 8
"""The most attempts to make a link safe, before the neighbour is replaced by another (SWITCH_NEIGHBOUR)."""

MAX_DOUBLINGS: Final = 7
"""The most times that the timeout of an attempt to make a link safe is doubled."""

BUFFER: Final = 1024
"""The most messages to buffer during one attempt to make a link safe (maxSize). An overflow starts the next."""


class Rows(Protocol):
    """The application's replicated state, kept by the host. It reflects exactly the messages counted as delivered."""

    archive: CountArchive
    """The message counts of the long-silent origins. The host sends and saves them with the application's state."""

    def counts_from(self, peer: ProcessId) -> StagedCounts:
        """Return the message counts that `peer` has sent in a state transfer, where they exceed the archived ones."""

    def prepare(self, peer: ProcessId) -> bool:
        """Start the state transfer to `peer` once it is next in the queue. Return whether `finish` may be called."""

    def finish(self, peer: ProcessId) -> None:
        """Send the last changes of the state transfer, so that `peer` has the state exactly as it is now."""

    def cancel(self, peer: ProcessId) -> None:
        """Stop the state transfer to `peer`, if one has begun."""

    def merge(self, peer: ProcessId, rows: bytes) -> bytes | None:
        """Merge the encoded changes `rows` into the replicated state, or else the state that `peer` has transferred.

        Returns the resulting changes, or `None` if they are too large for one frame (`Skip`).
        """


class Pace(Protocol):
    """The host's congestion control, which the protocol tells about the messages that it has queued for each peer."""

    def backlogged(self, peer: ProcessId) -> None:
        """Record a large backlog for `peer`. See `SafeLinks.withheld_bytes` and `SafeLinks.is_far_behind`."""

    def advanced(self, peer: ProcessId, size: int) -> None:
        """Record that `peer` has received `size` bytes of its backlog over another link."""


class RunPort(Protocol):
    """The operations that a host adds to its `Port` for *runs*: batches of consecutive application messages."""

    def send_run(self, destinations: Sequence[ProcessId], messages: list[PathMessage]) -> None:
        """Send all `messages`, in order, to each of `destinations`."""

    def deliver_run(self, messages: list[PathMessage]) -> None:
        """Deliver all `messages` to the application, in order."""


class State(WireMessage, frozen=True, array_like=True, gc=False, tag=120):
    """The contact's message count for each origin, which a joining process adopts as already delivered."""

    counts: tuple[tuple[str, int], ...]
    dormant: tuple[tuple[str, int], ...] = ()
    past: int = 0
    """The number of `Past` frames that follow, each with a recent message for the joiner to keep."""


class Past(WireMessage, frozen=True, array_like=True, gc=False, tag=129):
    """A message that predates the receiver's join, which the receiver keeps for retransmission to other members."""

    message: PathMessage | LabelledMessage


class Along(WireMessage, frozen=True, array_like=True, gc=False, tag=121):
    """A control message of a new link's handshake, which is forwarded along a route of safe links."""

    kind: str
    number: int
    opener: str
    path: tuple[str, ...]
    """The members on the control message's route, from its sender to its final receiver."""


class Broken(WireMessage, frozen=True, array_like=True, gc=False, tag=122):
    """Tells the process that opens a link that the route of its handshake attempt `number` is broken."""

    number: int


class Ask(WireMessage, frozen=True, array_like=True, gc=False, tag=123):
    """Asks the receiver which messages it has."""

    number: int


class Have(WireMessage, frozen=True, array_like=True, gc=False, tag=124):
    """The answer to `Ask`: by origin, how many messages the sender has delivered."""

    number: int
    counts: tuple[tuple[str, int], ...]


class AskAbout(WireMessage, frozen=True, array_like=True, gc=False, tag=214):
    """A request for message counts whose answer must list `origins`, because they are active at the sender."""

    number: int
    origins: list[str]


class HaveSummary(WireMessage, frozen=True, array_like=True, gc=False, tag=215):
    """An answer that lists some origins' message counts and summarizes the rest, between members with archives."""

    number: int
    counts: tuple[tuple[str, int], ...]
    digest: int
    messages: int
    """The sum of the message counts of the origins that `counts` omits. With `digest`, it forms an `ArchiveSummary`."""


class Skip(WireMessage, frozen=True, array_like=True, gc=False, omit_defaults=True, tag=125):
    """Tells the receiver that each origin's messages up to `counts` are lost, and are to be counted as delivered."""

    counts: tuple[tuple[str, int], ...]
    rows: bytes = b""
    """With replicated state, the encoded state changes that stand in for the lost messages; only on a safe link."""


class Opening(msgspec.Struct, eq=False, gc=False):
    """An outgoing link that is not safe yet."""

    route: tuple[ProcessId, ...]
    """The route to the new neighbour through other members, as the membership layer reported it."""
    number: int = 0
    """The number of the link's current handshake attempt. A message with another number is from an abandoned one."""
    attempts: int = 0
    under_way: bool = False
    """Whether the current attempt to make the link safe has found a route, and has sent its handshake along it."""
    buffer: list[PathMessage] | None = None
    """The messages delivered since the protocol began to buffer for this link; `None` before that."""
    gaps: tuple[tuple[str, int], ...] = ()
    """The peer's last reported message counts for the origins whose messages it lacks and this process has dropped."""
    stalls: int = 0
    """The number of consecutive answers in which the peer has made no progress on its gaps."""
    is_asked: bool = False
    """Whether the current attempt has asked the peer for its message counts, and has no answer yet."""
    is_asked_about: bool = False
    """Whether the link's current handshake has asked the peer for specific origins' message counts (`AskAbout`)."""


class SafeLinks(Dissemination):
    """The links of one process, and the part of a protocol over safe links that `PC` and `PRC` share.

    Invariants: a neighbour is in `_safe` or in `_opening`, never in both. Messages of the application go only to the
    neighbours in `_safe`. Each attempt has a new number, so that an answer to an abandoned attempt opens no link.
    """

    __slots__ = (
        "_aging",
        "_ledger",
        "_max_attempts",
        "_max_size",
        "_membership",
        "_number",
        "_opening",
        "_pace",
        "_past",
        "_port",
        "_retention",
        "_room",
        "_rows",
        "_safe",
        "_saved",
        "_searches",
        "on_catch_up",
    )

    wire_types: ClassVar[tuple[type[WireMessage], ...]] = (
        *(State, Past, Along, Broken, Ask, AskAbout, Have, HaveSummary, Skip),
        *(Seek, Help, Found),
    )
    timers: ClassVar[tuple[str, ...]] = (LINK_TIMER, AGE_TIMER, SEARCH_TIMER)
    transfers_state: ClassVar[bool] = True
    """Tells the membership layer that a join is complete only when the contact's message counts have arrived."""

    def __init__(self, port: Port, membership: Overlay, retention: Retention = DEFAULT_RETENTION) -> None:
        self._port = port
        self._membership = membership
        self._retention = retention
        self._ledger = Ledger(retention)
        self._rows: Rows | None = None
        self._pace: Pace | None = None
        self._room = 0
        self.on_catch_up: Callable[[ProcessId, int], None] | None = None
        """Called with a peer and a number of messages, after that backlog was sent to the peer at once."""
        self._saved: dict[ProcessId, int] | None = None
        """The message counts that were restored from disk, held until this process is in a group."""
        self._searches = Search(port)
        self._max_size = BUFFER
        self._max_attempts = MAX_ATTEMPTS
        self._aging = False
        self._number = 0
        self._safe: dict[ProcessId, None] = {}
        """Neighbours to whom the link is safe."""
        self._opening: dict[ProcessId, Opening] = {}
        """The neighbours to which the link is not safe yet."""
        self._past: tuple[ProcessId, int, list[PathMessage]] | None = None
        """During a join: the contact, how many earlier messages (`Past`) it will send, and the ones received so far.

        Only the complete list is free of gaps.
        """

    # ------------------------------------------------------------------ what a host on sockets adds

    def carry(self, rows: Rows) -> None:
        """Attach the application's replicated state, before `start`.

        The message counts say which messages the state reflects, so no origin is forgotten from now on.
        """
        self._rows = rows
        self._ledger = ArchivingLedger(self._retention, rows.archive)

    def restore(self, counts: dict[ProcessId, int]) -> None:
        """Record that the state was loaded from disk, and reflects the messages of the archive and of `counts`.

        Call this before `start`. Most of `counts` are active at the contact, and need not enter the archive.
        """
        self._saved = counts

    def count_restored(self) -> None:
        """Count the restored messages as delivered. A join calls this itself, and an initial member's host must.

        The contact may lack some of them, so the link to it is not safe after all. It is reopened, which compares the
        counts of both ends.
        """
        if self._saved is None:
            return
        self._ledger.skip({origin: end for origin, end in self._saved.items() if end > self._ledger.count(origin)})
        self._saved = None
        self._age_later()
        for peer in list(self._safe):
            self._reopen(peer)

    def hold_beyond(self, confirmed: int) -> None:
        """Keep the own messages beyond the count `confirmed` until a later call says that another member has them."""
        self._ledger.hold_beyond(self._port.name, confirmed)

    def report_to(self, pace: Pace, room: int) -> None:
        """Report to `pace` each peer that is far behind, or whose queued payloads reach `room` bytes."""
        self._pace = pace
        self._room = room

    def withheld_bytes(self, peer: ProcessId) -> int:
        """The size of the payloads that wait in the protocol for the safe link to `peer`."""
        return 0

    def withheld_counts(self) -> dict[ProcessId, int]:
        """By peer, how many messages the protocol has queued for the link to that peer."""
        return {}

    def is_far_behind(self, peer: ProcessId) -> bool:
        """Whether `peer` lacks messages that are no longer kept here, but is still receiving them over other links.

        Its link cannot open until it has caught up. If its other links are replaced before that, it has a gap.
        """
        opening = self._opening.get(peer)
        return opening is not None and bool(opening.gaps) and opening.stalls < GAP_ASKS

    def has_asked(self, peer: ProcessId) -> bool:
        """Whether this process has asked `peer` for its message counts, and awaits the answer to open the link."""
        return peer in self._opening and self._opening[peer].is_asked

    def send_behind(self, peer: ProcessId, message: WireMessage) -> None:
        """Send a host's message over the safe link to `peer`, after all messages that this process has delivered."""
        self._behind(peer, message)

    def receives_from(self, peer: ProcessId) -> bool:
        """Whether this process is a member, and accepts the messages that arrive over the link from `peer`."""
        return self._membership.member and self._carries(peer)

    def retry_broken_ways(self) -> None:
        """If no link is safe any more, retry each link handshake in progress, since its route's first hop is gone."""
        for peer in [each for each, opening in self._opening.items() if opening.under_way and not self._safe]:
            self._attempt(peer)

    def was_away(self, nanoseconds: int) -> None:
        """End the retention periods missed during a pause, so that no message is resent that others have forgotten."""
        period_ns = self._retention.period_ns
        periods = 0 if period_ns is None else nanoseconds // period_ns
        for _ in range(min(periods, 2 * self._retention.forget_after)):
            self._ledger.age()

    # ------------------------------------------------------------------ what a protocol adds

    def _arrived(self, sender: ProcessId, message: PathMessage) -> None:
        """Handle a message of the application that has come over the link from `sender`."""
        raise ProtocolViolationError(f"{sender!r} sent {message}")

    def _pass_on(self, message: PathMessage, sender: ProcessId | None) -> None:
        """Send a message that was just delivered on all safe links."""

    def _count_run(
        self, sender: ProcessId, messages: Iterator[PathMessage], run: list[PathMessage]
    ) -> PathMessage | None:
        """Move the next `messages` that are new and in order to `run`, and raise their counts in `Ledger.recent`.

        Returns the first message that needs `receive`, or `None` at the end.
        """
        return next(messages, None)

    def _pass_run_on(self, run: list[PathMessage], sender: ProcessId | None, port: RunPort) -> None:
        """Forward a batch of just delivered messages, and update the protocol's tables. Called only if `takes_runs`."""

    def _carries(self, sender: ProcessId) -> bool:
        """Whether the link from `sender` is safe (preserves causal order), as far as this end knows."""
        return True

    def _control(self, message: Along) -> None:
        """Handle a control message of a link handshake that has reached the end of its route."""

    def _begin(self, peer: ProcessId, opening: Opening, path: tuple[ProcessId, ...]) -> None:
        """Try to make the link safe along `path`, whose first link is safe."""

    def _find_way(self, peer: ProcessId, opening: Opening) -> bool:
        """Start a handshake over a route of safe links, or return false if `peer` is to be asked for its counts."""
        return opening.attempts == 1 and self._try_known_way(peer, opening)

    def _behind(self, peer: ProcessId, message: WireMessage) -> None:
        """Send `message` over the safe link to `peer`, after all messages that this process has delivered."""
        self._port.send((peer,), message)

    def _will_receive(self, peer: ProcessId, number: int) -> None:
        """Prepare for a link from `peer`, which will send all messages beyond the counts that it is now told."""

    def _skipped(self, sender: ProcessId, end_of: Callable[[ProcessId], int]) -> None:
        """Record that each origin's messages up to `end_of(origin)` were skipped, so none is expected from `sender`."""

    def _at_once(self, peer: ProcessId) -> None:
        """Mark the links to and from `peer` as causally safe at once, because one of their ends has no messages yet."""

    def _catch_up(
        self, peer: ProcessId, number: int, messages: list[PathMessage], counts: tuple[tuple[str, int], ...]
    ) -> None:
        """Start the newly safe link to `peer` with the `messages` that it lacks. `counts` say what it already has."""
        self._send_earlier(peer, messages)

    def _send_earlier(self, peer: ProcessId, messages: list[PathMessage]) -> None:
        """Send `peer` the backlog of already delivered messages with which its new link begins."""
        for message in messages:
            self._port.send((peer,), message)
        if self.on_catch_up is not None:
            self.on_catch_up(peer, len(messages))

    # ------------------------------------------------------------------ messages

    @override
    def broadcast(self, message: BroadcastMessage) -> None:
        assert isinstance(message, PathMessage)
        if self._safe or self._opening:
            self._ledger.exposed = message.counter
        self._remember(message)
        self._pass_on(message, None)

    @property
    def takes_runs(self) -> bool:
        """Whether no link is being made safe, so that a new message needs only to be kept and passed on."""
        return False

    def broadcast_run(self, run: list[PathMessage], port: RunPort) -> None:
        """Broadcast a batch of this process's next messages, in one step for each link if possible."""
        last = run[-1]
        if not (self.takes_runs and self._safe and last.origin in self._ledger.recent):
            for message in run:
                self.broadcast(message)
            return
        self._ledger.exposed = last.counter
        self._ledger.recent[last.origin] = last.counter
        self._ledger.keep_all(run)
        self._pass_run_on(run, None, port)

    def receive_run(self, sender: ProcessId, messages: Iterator[PathMessage], port: RunPort) -> None:
        """Receive `messages` as a batch, with the deliveries, state and output of receiving them one by one.

        The messages may have several origins. Messages that are new and in order take one step for each link, instead
        of one for each message and link. Raises `ProtocolViolationError`.
        """
        while True:
            run: list[PathMessage] = []
            other = self._count_run(sender, messages, run) if self.takes_runs else next(messages, None)
            if run:
                port.deliver_run(run)
                self._ledger.keep_all(run)
                self._pass_run_on(run, sender, port)
            if other is None:
                return
            self.receive(sender, other)

    def _deliver(self, message: PathMessage, sender: ProcessId) -> None:
        """Hand a new message to the application, and pass it on."""
        known = self._ledger.count(message.origin)
        if known and message.counter > known + 1:
            self._lapse((Gap(message.origin, known + 1, message.counter - 1),))
        self.upward(message)
        self._remember(message)
        self._pass_on(message, sender)

    def _safe_but(self, sender: ProcessId | None) -> list[ProcessId]:
        others = [*self._safe]
        if sender in self._safe:
            others.remove(sender)
        return others

    def _remember(self, message: PathMessage) -> None:
        """Record a delivered message, and buffer it for each opening link. An overflow restarts the link's attempt."""
        self._ledger.add(message)
        if not self._aging:
            self._age_later()
        if not self._opening:
            return
        full = None
        for peer, opening in self._opening.items():
            if opening.buffer is not None:
                opening.buffer.append(message)
                if len(opening.buffer) > self._max_size:
                    full = [*(full or ()), peer]
        for peer in full or ():
            self._attempt(peer)

    @override
    def receive(self, sender: ProcessId, message: WireMessage) -> None:
        """Handle an application message, or a control message that serves to make a link safe."""
        match message:
            case PathMessage(counter=counter):
                if counter < 1:
                    raise ProtocolViolationError(f"{sender!r} sent {message}: numbers begin with 1")
                self._arrived(sender, message)
            case Along():
                if self._carries(sender):
                    self._along(message)
                else:
                    self._tell_broken(message)
            case Ask() | AskAbout():
                self._tell_counts(sender, message)
            case Have() | HaveSummary():
                self._answered(sender, message)
            case Broken(number):
                self._interrupted(number)
            case Seek() | Help() | Found():
                self._take_part(sender, message)
            case _:
                self._take_over(sender, message)

    def _take_part(self, sender: ProcessId, message: Seek | Help | Found) -> None:
        """Handle a message of the search for a route of safe links between two new neighbours."""
        match message:
            case Seek():
                self._found(self._searches.seek(message, sender, self._safe))
            case Help(number, floods):
                if sender in self._membership.neighbours:
                    self._found(self._searches.begin(sender, number, self._port.name, self._safe, floods=floods))
            case Found():
                self._found(message)

    def _take_over(self, sender: ProcessId, message: WireMessage) -> None:
        """Adopt message counts or earlier messages without delivering them, during a join or to skip lost messages."""
        match message:
            case State(counts, dormant, due):
                if not self._membership.member and sender in self._safe:
                    self._past = (sender, due, []) if due > 0 else None
                    self._ledger.take_over((), dormant)
                self._enter(sender, counts)
            case Past(past):
                self._inherit(sender, past)
            case Skip(counts, rows):
                # Changes of the replicated state are valid only after all messages that the link has carried before, so
                # apply them only from a safe link.
                if not rows or self._carries(sender):
                    self._skip(sender, counts, rows)
            case _:
                super().receive(sender, message)

    def _inherit(self, sender: ProcessId, message: PathMessage) -> None:
        if self._past is not None and sender == self._past[0]:
            _, due, past = self._past
            past.append(message)
            if len(past) == due:
                self._past = None
                self._ledger.inherit(past)
                self._age_later()

    def _interrupted(self, number: int) -> None:
        """Retry making a link safe, because the route of its attempt `number` is broken."""
        for peer, opening in self._opening.items():
            if opening.number == number:
                opening.route = ()
                self._attempt(peer)
                break

    def _along(self, message: Along) -> None:
        """Forward a control message along its route, handle it at the route's end, or report the route as broken."""
        path = message.path
        me = self._port.name
        if me not in path:
            raise ProtocolViolationError(f"a control message for {path} came to {me!r}")
        position = path.index(me)
        if position == len(path) - 1:
            self._control(message)
        elif path[position + 1] in self._safe and path.count(me) == 1:  # a path with a loop counts as broken
            self._behind(path[position + 1], message)
        else:
            self._tell_broken(message)

    def _tell_broken(self, message: Along) -> None:
        if message.opener == self._port.name:
            self.receive(self._port.name, Broken(message.number))
        else:
            self._port.send((message.opener,), Broken(message.number))

    # ------------------------------------------------------------------ neighbours

    @override
    def neighbour_up(self, peer: ProcessId) -> None:
        membership = self._membership
        self._forget(peer)
        if membership.joining == peer:
            if membership.member:
                past = self._ledger.latest()
                self._ledger.exposed = self._ledger.count(self._port.name)
                if self._rows is not None:
                    self._rows.finish(peer)
                dormant = () if self._rows is not None else self._ledger.dormant()
                self._port.send((peer,), State(self._ledger.counts(), dormant, len(past)))
                for message in past:
                    self._port.send((peer,), Past(message))
            self._at_once(peer)
            self._safe[peer] = None
            return
        self._opening[peer] = Opening(membership.route)
        self._attempt(peer)

    @override
    def neighbour_down(self, peer: ProcessId) -> None:
        self._forget(peer)

    def _forget(self, peer: ProcessId) -> None:
        """Drop all state of the links to and from `peer`."""
        self._close_outgoing(peer)
        if self._past is not None and self._past[0] == peer:
            self._past = None
        if self._opening.pop(peer, None) is not None:
            self._port.cancel_timer((LINK_TIMER, peer))

    def _close_outgoing(self, peer: ProcessId) -> None:
        """Mark the link to `peer` as unsafe, and drop the messages that are queued on it."""
        self._safe.pop(peer, None)

    def _reopen(self, peer: ProcessId) -> None:
        """Mark the safe link to `peer` as unsafe, and ask `peer` for its message counts to make it safe again."""
        self._close_outgoing(peer)
        self._opening[peer] = Opening((), attempts=MAX_WAYS)
        self._attempt(peer)

    def _attempt(self, peer: ProcessId) -> None:
        """Start the next attempt to make the link to `peer` safe: by a known route, a search, or comparing counts."""
        opening = self._opening[peer]
        opening.buffer = None
        opening.under_way = False
        opening.is_asked_about = False
        opening.is_asked = False
        if not self._membership.member:
            # A joiner opens no link before it has its contact's counts; `_enter` then tries again.
            return
        opening.attempts += 1
        if opening.attempts > self._max_attempts:
            opening.attempts = 0
            self._port.set_timer(WAY_NS, (LINK_TIMER, peer))
            self._membership.switch_neighbour(peer)
            return
        self._number += 1
        opening.number = self._number
        if not self._find_way(peer, opening):
            opening.attempts = max(opening.attempts, MAX_WAYS + 1)
            self._port.set_timer(ASK_NS << min(opening.attempts - MAX_WAYS - 1, MAX_DOUBLINGS), (LINK_TIMER, peer))
            opening.is_asked = True
            self._port.send((peer,), Ask(opening.number))

    def _try_known_way(self, peer: ProcessId, opening: Opening) -> bool:
        """Start a handshake over the route that introduced `peer`. Return false if its first link is not safe."""
        is_usable = len(opening.route) > 1 and opening.route[1] in self._safe
        if is_usable:
            self._try_way(peer, opening, opening.route)
        return is_usable

    def _search(self, peer: ProcessId, opening: Opening, *, floods: bool) -> bool:
        """Start a search for a route to `peer`. Return false if there is no safe link to search over."""
        if not self._safe:
            return False
        self._port.set_timer(SEARCH_NS, (LINK_TIMER, peer))
        self._port.send((peer,), Help(opening.number, floods))
        self._found(self._searches.begin(self._port.name, opening.number, peer, self._safe, floods=floods))
        return True

    def _found(self, found: Found | None) -> None:
        """Start a handshake over the route that a search has found, if it is usable and its link still needs one."""
        if found is None:
            return
        opening = self._opening.get(found.target)
        if opening is None or opening.number != found.number or opening.under_way:
            return
        path = found.path
        leads_there_over_others = len(path) > 2 and path[0] == self._port.name and path[-1] == found.target
        if leads_there_over_others and path[1] in self._safe:
            self._try_way(found.target, opening, path)

    def _try_way(self, peer: ProcessId, opening: Opening, path: tuple[ProcessId, ...]) -> None:
        self._port.set_timer(WAY_NS << min(opening.attempts - 1, MAX_DOUBLINGS), (LINK_TIMER, peer))
        opening.under_way = True
        self._begin(peer, opening, path)

    def _opened(self, peer: ProcessId) -> Opening:
        """Count the link to `peer` as safe from now on."""
        self._port.cancel_timer((LINK_TIMER, peer))
        self._safe[peer] = None
        return self._opening.pop(peer)

    def _tell_counts(self, sender: ProcessId, question: Ask | AskAbout) -> None:
        """Answer a neighbour's question with this process's count of delivered messages for each origin."""
        if sender not in self._membership.neighbours or not self._membership.member:
            return
        ledger = self._ledger
        self._will_receive(sender, question.number)
        if isinstance(ledger, ArchivingLedger):
            counts = tuple(ledger.listed(question.origins if isinstance(question, AskAbout) else ()).items())
            self._port.send((sender,), HaveSummary(question.number, counts, *ledger.archive.summary(without=counts)))
        else:
            self._port.send((sender,), Have(question.number, ledger.counts() + ledger.dormant()))

    def _answered(self, sender: ProcessId, answer: Have | HaveSummary) -> None:
        """Derive the message counts of `sender` from its answer, and continue opening the link to it."""
        opening = self._opening.get(sender)
        if opening is None or opening.number != answer.number:
            return
        opening.is_asked = False
        ledger = self._ledger
        if not isinstance(ledger, ArchivingLedger):
            self._send_lacking(sender, opening, answer.counts)
        elif isinstance(answer, Have):
            self._send_lacking(sender, opening, ledger.reduced(answer.counts))
        elif (rest := ledger.archive.summary(without=answer.counts)).digest == answer.digest:
            self._send_lacking(sender, opening, ledger.completed(answer.counts))
        elif not opening.is_asked_about and (unlisted := ledger.listed().keys() - dict(answer.counts).keys()):
            # An origin's message count is archived at different times at different members, so the peer may merely have
            # archived the origins that its answer omits.
            opening.is_asked_about = True
            opening.is_asked = True
            self._port.set_timer(ASK_NS, (LINK_TIMER, sender))
            self._port.send((sender,), AskAbout(opening.number, sorted(unlisted)))
        else:
            self._reconcile_archives(sender, opening, is_giver=rest.messages >= answer.messages)

    def _reconcile_archives(self, peer: ProcessId, opening: Opening, *, is_giver: bool) -> None:
        """Send `peer` the replicated state, or await the peer's, because their archived message counts differ."""
        assert self._rows is not None
        opening.gaps = ()
        opening.stalls += 1
        if not is_giver:
            self._rows.cancel(peer)
        elif opening.stalls > GAP_ASKS and self._rows.prepare(peer):
            opening.stalls = 0
            self._rows.finish(peer)
            self._port.send((peer,), Skip(self._ledger.counts()))
            # Ask for the peer's message counts again immediately, while the messages that follow the transferred state
            # are still kept.
            self._ask_again(peer, opening, after_ns=0)
            return
        self._ask_again(peer, opening, after_ns=GAP_NS)

    def _ask_again(self, peer: ProcessId, opening: Opening, *, after_ns: int) -> None:
        opening.attempts -= 1  # a handshake attempt that the peer has answered does not count as failed
        self._port.set_timer(after_ns, (LINK_TIMER, peer))

    def _send_lacking(self, sender: ProcessId, opening: Opening, counts: tuple[tuple[str, int], ...]) -> None:
        """Make the link safe by sending `sender` the messages beyond its `counts`. If some are gone, retry or skip."""
        messages, gaps = self._ledger.lacking(counts)
        if gaps:
            theirs = dict(counts)
            stalled = opening.gaps and all(theirs.get(origin, 0) == then for origin, then in opening.gaps)
            opening.stalls = opening.stalls + 1 if stalled else 0
            if self._pace is not None and opening.gaps and not stalled:
                gained = sum(theirs.get(origin, 0) - then for origin, then in opening.gaps)
                self._pace.backlogged(sender)
                self._pace.advanced(sender, gained * self._ledger.mean_bytes)
            opening.gaps = tuple((origin, theirs.get(origin, 0)) for origin, _ in gaps)
            if opening.stalls < GAP_ASKS or (self._rows is not None and not self._rows.prepare(sender)):
                self._ask_again(sender, opening, after_ns=GAP_NS)
                return
            if self._rows is not None:
                # The transferred state already includes the effects of the retained messages, so the peer must skip
                # these messages too.
                gaps = list((dict(gaps) | {each.origin: each.counter for each in messages}).items())
                messages = []
                self._rows.finish(sender)
            self._port.send((sender,), Skip(tuple(gaps)))
        if self._rows is not None:
            self._rows.cancel(sender)
        self._ledger.exposed = self._ledger.count(self._port.name)
        self._opened(sender)
        self._catch_up(sender, opening.number, messages, counts)

    def _enter(self, sender: ProcessId, counts: tuple[tuple[str, int], ...]) -> None:
        """Complete this process's join with the `counts` of its contact `sender`."""
        if self._membership.member or sender not in self._safe:
            return
        self._ledger.take_over(counts)
        self.count_restored()
        self._age_later()
        self._membership.settle()
        for peer in list(self._opening):
            self._attempt(peer)

    # ------------------------------------------------------------------ loss

    def _lapse(self, gaps: tuple[Gap, ...]) -> None:
        """Tell the application that it has missed the messages in `gaps`, as a leave followed by a rejoin."""
        self._port.announce(MembershipChanged(left=(self._port.name,), missed=gaps))
        self._port.announce(MembershipChanged(joined=(self._port.name,)))

    def _skip(self, sender: ProcessId, counts: tuple[tuple[str, int], ...], rows: bytes) -> None:
        """Count lost messages as delivered, and tell the application and the neighbours of the gap."""
        ledger = self._ledger
        ends = dict(counts)
        bulk = None
        if self._rows is not None and not rows:
            assert isinstance(ledger, ArchivingLedger)
            staged = self._rows.counts_from(sender)
            # Put a large number of message counts straight into the archive, and handle only the active origins among
            # them one by one.
            bulk = staged if len(staged) > LISTED_ORIGINS else None
            origins = staged.origins() if bulk is None else ledger.listed()
            ends = {origin: staged.count(origin) for origin in origins} | ends
        lost = {origin: end for origin, end in sorted(ends.items()) if end > ledger.count(origin)}
        gaps = tuple(Gap(origin, ledger.count(origin) + 1, end) for origin, end in lost.items())
        # Merge the peer's transferred state even if no message was lost. That changes no data, but frees the transfer's
        # memory.
        changed = b"" if self._rows is None else self._rows.merge(sender, rows)
        if bulk is not None:
            gaps = tuple(chain(gaps, bulk.commit(unreported=ends)))
        if bulk is not None or (self._rows is not None and len(lost) > LISTED_ORIGINS):
            changed = None
        if gaps:
            self._lapse(gaps)
            ledger.skip(lost)
            self._age_later()
            for peer in list(self._safe):
                if changed is not None:
                    self._behind(peer, Skip(tuple(lost.items()), changed))
                else:
                    # The state changes are too large for one frame (`Skip`), and later messages must not overtake them.
                    # So reopen the link with a full state transfer.
                    self._reopen(peer)
        self._skipped(
            sender, lambda origin: ends.get(origin, 0) if bulk is None or origin in ends else bulk.count(origin)
        )
        # Restart each link handshake that buffers messages, since its buffer cannot represent skipped messages.
        for peer in [peer for peer, opening in self._opening.items() if gaps and opening.buffer is not None]:
            self._attempt(peer)

    # ------------------------------------------------------------------ time

    def _age_later(self) -> None:
        if not self._aging and self._retention.period_ns is not None:
            self._aging = True
            self._port.set_timer(self._retention.period_ns, AGE_TIMER)

    @override
    def timer(self, timer: Timer) -> None:
        """Handle a timer: retry a link handshake that timed out, expire old searches, or end a retention period."""
        if timer == AGE_TIMER:
            self._aging = False
            if self._ledger.age():
                self._age_later()
        elif timer == SEARCH_TIMER:
            self._searches.forget()
        elif isinstance(timer, tuple) and timer[1] in self._opening:
            self._attempt(timer[1])

    standing: ClassVar[frozenset[str]] = frozenset({"safe", "dormant"})

    @override
    def tables(self) -> dict[str, int]:
        """Return the table sizes. `safe` and `opening` count links, and `buffered` the messages for opening links."""
        buffered = sum(len(opening.buffer or ()) for opening in self._opening.values())
        return {
            "safe": len(self._safe),
            "opening": len(self._opening),
            "buffered": buffered,
            **self._ledger.tables(),
        }

    def counts(self) -> dict[ProcessId, int]:
        """By origin, how many messages are delivered here or count as delivered."""
        return dict(self._ledger.dormant() + self._ledger.counts())

    @property
    def position(self) -> int:
        """The number of messages that this process has recorded, as a position for `counts_at`. A gap adds many."""
        return self._ledger.position

    @property
    def kept_count(self) -> int:
        """How many delivered messages are kept for retransmission over new links."""
        return self._ledger.kept_count

    def counts_at(self, position: int) -> tuple[tuple[str, int], ...]:
        """Return the message counts at an earlier `position`, or nothing if a later message is no longer retained."""
        return self._ledger.counts_at(position)

    def active_counts(self) -> tuple[tuple[str, int], ...]:
        """Return the message counts of the origins that are not dormant (long silent)."""
        return self._ledger.counts()

    def count(self, origin: ProcessId) -> int:
        """How many messages of `origin` are delivered here or count as delivered."""
        return self._ledger.count(origin)

    @override
    def knows(self, origin: ProcessId) -> bool:
        return self._ledger.count(origin) > 0

    def is_safe(self, peer: ProcessId) -> bool:
        """Whether the link to `peer` carries messages."""
        return peer in self._safe
