"""Safe links: what protocols share that deliver in the order in which messages arrive (Nédelec 2018, section 3.2).

A link from A to B is *safe* if B has received, or will receive before anything else that A sends on it, all that A has
delivered. Every process forwards each message once on all of its safe links and on no other. Then first arrivals are in
causal order, whatever links and processes come and go: that a link is safe depends on nothing but the link.

Theory of operation. A link begins unsafe when the membership names a neighbour, and its *opener*, the sending side,
makes it safe in one of three ways:

* Control messages go to the other side over safe links only, each behind what its forwarder has delivered: what they
  say, and how the link is made safe then, is the protocol's (ping and pong of PC, alpha to rho of PRC). The way is the
  one over which the membership has just learnt of the neighbour, if there is one, or one that was searched for.
* A process that joins through a neighbour has delivered nothing: the link to its contact is safe at once. The contact's
  counts become its own, so that all that was before is old to it, and the link back is safe too. It also gets the
  latest messages that the contact keeps, or nobody could catch up from a group of newcomers.
* Where no safe way is found, the other side says what it has, a count per recently active origin, and is sent what it
  lacks (anti-entropy). This is what finds again what a crashed process took with it, and joins halves that were apart.
  It costs bytes in proportion to the recently active origins, once a link; section 3.2 of Nédelec 2018 rejects it as
  the rule.

`pc` and `prc` map the printed handlers to the methods here. Asking what the other side has, and skipping, are ours.

What is missing and nobody keeps any more (apart for longer than messages are kept) is skipped openly: the process tells
its application that it has left the group, with the gaps, and is back, so nothing before that is owed to it. A link
skips only when its other side has stopped closing the gaps: another neighbour may still keep what this one does not.

A host may keep a replicated state, see `Rows`. It travels wherever counts travel without their messages: ahead of
`State` and of the `Skip` that opens a link. A `Skip` that is passed on over a safe link has only the rows that it has
changed, since the other side has all the rest.

With a state, the counts of dormant origins travel with the rows, and a new link compares only their summary, see
`archiving_ledger`. Nobody keeps messages of those origins, so different summaries mean a gap. The side that counts more
of their messages gives its state, and then the other side if they still differ. Only then does the link open.
"""

from __future__ import annotations

from itertools import chain
from typing import TYPE_CHECKING, ClassVar, Final, Protocol

import msgspec

from causalcast.model import Gap, MembershipChanged, ProcessId, ProtocolViolationError
from causalcast.protocols.layers import Dissemination
from causalcast.protocols.overlay.history.archiving_ledger import LISTED_ORIGINS, ArchivingLedger
from causalcast.protocols.overlay.history.ledger import Ledger
from causalcast.protocols.overlay.history.retention import DEFAULT_RETENTION, Retention
from causalcast.protocols.overlay.path import LabelledMessage, PathMessage
from causalcast.protocols.overlay.search import SEARCH_TIMER, Found, Help, Search, Seek
from causalcast.protocols.port import WireMessage

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Sequence

    from causalcast.protocols.overlay.history.archive import CountArchive, StagedCounts
    from causalcast.protocols.overlay.membership.partial_view import Overlay
    from causalcast.protocols.port import BroadcastMessage, Port, Timer

LINK_TIMER: Final = "link.open"
AGE_TIMER: Final = "link.age"

WAY_NS: Final = 20_000_000_000
"""How long the first attempt over a way of safe links may take; each further one twice as long."""
SEARCH_NS: Final = 3_000_000_000
"""How long a search for a way may take; then the next attempt begins."""
ASK_NS: Final = 5_000_000_000
"""How long the first attempt by asking may take; each further one twice as long."""
GAP_NS: Final = 1_000_000_000
"""The pause before a neighbour that lacks more than is kept here is asked again."""
GAP_ASKS: Final = 2
"""After so many answers in a row that show no progress, the gaps are skipped."""

MAX_WAYS: Final = 3
"""Attempts over ways of safe links (MAX_DISCOVERIES), before the other side is asked what it has."""

MAX_ATTEMPTS: Final = 8
"""Attempts of both kinds before the link is abandoned for another neighbour (SWITCH_NEIGHBOUR)."""

MAX_DOUBLINGS: Final = 7
"""How often the time for an attempt doubles at most."""

BUFFER: Final = 1024
"""Messages that may gather while one attempt lasts (maxSize); one more, and the next attempt begins."""


class Rows(Protocol):
    """The application's state, which the host keeps. It has the effects of exactly the messages that are counted."""

    archive: CountArchive
    """The counts of the dormant origins. The host sends and saves them with the rows."""

    def counts_from(self, peer: ProcessId) -> StagedCounts:
        """Return the counts that `peer` has sent ahead with its rows, as far as they exceed the archive's."""

    def prepare(self, peer: ProcessId) -> bool:
        """Begin to send the rows to `peer`, once it is its turn. Return whether `finish` may be called."""

    def finish(self, peer: ProcessId) -> None:
        """Send the last changes, so that `peer` has the rows exactly as they are now."""

    def cancel(self, peer: ProcessId) -> None:
        """Stop sending the rows to `peer`, if that has begun."""

    def merge(self, peer: ProcessId, rows: bytes) -> bytes | None:
        """Merge `rows`, or if they are empty those that `peer` has sent ahead.

        Returns the rows that have changed, or `None` if these are too many for a `Skip`.
        """


class Pace(Protocol):
    """The host's congestion control. It sees the queues of its connections, and is told of those in the protocol."""

    def backlogged(self, peer: ProcessId) -> None:
        """Note that much waits for `peer`, see `SafeLinks.withheld_bytes` and `SafeLinks.is_far_behind`."""

    def advanced(self, peer: ProcessId, size: int) -> None:
        """Note that `peer` has got `size` bytes of that by another link."""


class RunPort(Protocol):
    """What a host adds to its `Port` for *runs*: consecutive messages of the application that are handled together."""

    def send_run(self, destinations: Sequence[ProcessId], messages: list[PathMessage]) -> None:
        """Do what `Port.send` does for each of `messages`."""

    def deliver_run(self, messages: list[PathMessage]) -> None:
        """Deliver `messages`, as the ordering would one by one."""


class State(WireMessage, frozen=True, array_like=True, gc=False, tag=120):
    """The contact's counts, which a joiner takes as delivered before it came."""

    counts: tuple[tuple[str, int], ...]
    dormant: tuple[tuple[str, int], ...] = ()
    past: int = 0
    """How many `Past` messages follow."""


class Past(WireMessage, frozen=True, array_like=True, gc=False, tag=129):
    """A message from before a join, which the joiner keeps in case another member lacks it."""

    message: PathMessage | LabelledMessage


class Along(WireMessage, frozen=True, array_like=True, gc=False, tag=121):
    """A control message on its way over safe links."""

    kind: str
    number: int
    opener: str
    path: tuple[str, ...]
    """Everyone on the way, from whom it comes to whom it goes."""


class Broken(WireMessage, frozen=True, array_like=True, gc=False, tag=122):
    """Tells the opener that the way of its attempt `number` is interrupted."""

    number: int


class Ask(WireMessage, frozen=True, array_like=True, gc=False, tag=123):
    """Asks the receiver which messages it has."""

    number: int


class Have(WireMessage, frozen=True, array_like=True, gc=False, tag=124):
    """The answer to `Ask`: by origin, how many messages the sender has delivered."""

    number: int
    counts: tuple[tuple[str, int], ...]


class AskAbout(WireMessage, frozen=True, array_like=True, gc=False, tag=214):
    """An `Ask` whose answer must list these origins, because they are active at the sender."""

    number: int
    origins: list[str]


class HaveSummary(WireMessage, frozen=True, array_like=True, gc=False, tag=215):
    """A `Have` that lists only some counts, and summarizes the rest. Only members with an archive exchange it."""

    number: int
    counts: tuple[tuple[str, int], ...]
    digest: int
    messages: int
    """With `digest`, the `ArchiveSummary` of the rest."""


class Skip(WireMessage, frozen=True, array_like=True, gc=False, omit_defaults=True, tag=125):
    """The messages up to these counts are lost, and the receiver is to count them as delivered."""

    counts: tuple[tuple[str, int], ...]
    rows: bytes = b""
    """With a state, and on a safe link: the rows that the lost messages have changed at the sender."""


class Opening(msgspec.Struct, eq=False, gc=False):
    """An outgoing link that is not safe yet."""

    route: tuple[ProcessId, ...]
    """The way over others that the membership knew."""
    number: int = 0
    """The number of the present attempt. A message with another number belongs to an abandoned attempt."""
    attempts: int = 0
    under_way: bool = False
    """Whether this attempt has a way, and its control messages are on it."""
    buffer: list[PathMessage] | None = None
    """The messages delivered since the protocol began to buffer for this link; `None` before that."""
    gaps: tuple[tuple[str, int], ...] = ()
    """The other side's counts at its last answer, of the origins of which it lacked more than is kept here."""
    stalls: int = 0
    """Answers in a row in which none of these had grown."""
    is_asked: bool = False
    """Whether this attempt is an `Ask` that has no answer yet."""
    is_asked_about: bool = False
    """Whether this attempt has gone on with an `AskAbout`."""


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
    """A join is complete with the contact's `State`."""

    def __init__(self, port: Port, membership: Overlay, retention: Retention = DEFAULT_RETENTION) -> None:
        self._port = port
        self._membership = membership
        self._retention = retention
        self._ledger = Ledger(retention)
        self._rows: Rows | None = None
        self._pace: Pace | None = None
        self._room = 0
        self.on_catch_up: Callable[[ProcessId, int], None] | None = None
        """Called when a peer has been sent so many messages at once that were delivered here earlier."""
        self._saved: dict[ProcessId, int] | None = None
        """The counts that `restore` has given, until this process is in a group."""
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
        """The contact, how many `Past` it sends, and those so far. Only all of them together are free of gaps."""

    # ------------------------------------------------------------------ what a host on sockets adds

    def carry(self, rows: Rows) -> None:
        """Keep a state. Call this before `start`. The counts say what the rows contain, so no origin is forgotten."""
        self._rows = rows
        self._ledger = ArchivingLedger(self._retention, rows.archive)

    def restore(self, counts: dict[ProcessId, int]) -> None:
        """Note that the rows come from a disk, and contain the messages of the archive and of `counts`.

        Call this before `start`. Most of `counts` are active at the contact, and need not enter the archive.
        """
        self._saved = counts

    def count_restored(self) -> None:
        """Count the restored messages as delivered. A join does this itself, and a founder's host must.

        The contact may lack some, so the link to it is not safe after all. It is opened anew, which compares the two.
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
        """Tell `pace` of each peer that is far behind, or for which `room` bytes are withheld."""
        self._pace = pace
        self._room = room

    def withheld_bytes(self, peer: ProcessId) -> int:
        """The size of the payloads that wait in the protocol for the safe link to `peer`."""
        return 0

    def withheld_counts(self) -> dict[ProcessId, int]:
        """By peer, how many messages wait in the protocol for its safe link."""
        return {}

    def is_far_behind(self, peer: ProcessId) -> bool:
        """Whether `peer` lacks more than is kept here, but still gets it by other links.

        Its link cannot open until it has caught up. If its other links are replaced before that, it has a gap.
        """
        opening = self._opening.get(peer)
        return opening is not None and bool(opening.gaps) and opening.stalls < GAP_ASKS

    def has_asked(self, peer: ProcessId) -> bool:
        """Whether the link to `peer` waits for the answer to an `Ask`."""
        return peer in self._opening and self._opening[peer].is_asked

    def send_behind(self, peer: ProcessId, message: WireMessage) -> None:
        """Send a message of the host over the safe link to `peer`, behind all that was delivered here."""
        self._behind(peer, message)

    def receives_from(self, peer: ProcessId) -> bool:
        """Whether this process is a member, and takes the messages that come over the link from `peer`."""
        return self._membership.member and self._carries(peer)

    def retry_broken_ways(self) -> None:
        """If no link is safe, begin the next attempt for each link that has a way, since its first hop has gone."""
        for peer in [each for each, opening in self._opening.items() if opening.under_way and not self._safe]:
            self._attempt(peer)

    def was_away(self, nanoseconds: int) -> None:
        """End the periods whose timers this process has missed, so that it serves no message that others forgot."""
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
        """Move the next `messages` that are simply new to `run`, and raise their counts in `Ledger.recent`.

        Returns the first message that needs `receive`, or `None` at the end.
        """
        return next(messages, None)

    def _pass_run_on(self, run: list[PathMessage], sender: ProcessId | None, port: RunPort) -> None:
        """Do all that the protocol adds to the delivery of each message of `run`. It is called only if `takes_runs`."""

    def _carries(self, sender: ProcessId) -> bool:
        """Whether the link from `sender` is safe as far as is known at this end."""
        return True

    def _control(self, message: Along) -> None:
        """Handle a control message that has reached the end of its way."""

    def _begin(self, peer: ProcessId, opening: Opening, path: tuple[ProcessId, ...]) -> None:
        """Try to make the link safe along `path`, whose first link is safe."""

    def _find_way(self, peer: ProcessId, opening: Opening) -> bool:
        """Begin an attempt over a way of safe links; return false if the other side is to be asked instead."""
        return opening.attempts == 1 and self._try_known_way(peer, opening)

    def _behind(self, peer: ProcessId, message: WireMessage) -> None:
        """Send on a safe link behind all that was delivered here."""
        self._port.send((peer,), message)

    def _will_receive(self, peer: ProcessId, number: int) -> None:
        """Prepare for a link from `peer`, which is told the counts now and will send all beyond them."""

    def _skipped(self, sender: ProcessId, end_of: Callable[[ProcessId], int]) -> None:
        """Record that no message up to `end_of(origin)` is new from now on, and that none will come from `sender`."""

    def _at_once(self, peer: ProcessId) -> None:
        """Record that the links to and from `peer` are safe at once, because one of the two has no messages."""

    def _catch_up(
        self, peer: ProcessId, number: int, messages: list[PathMessage], counts: tuple[tuple[str, int], ...]
    ) -> None:
        """The link becomes safe with these messages, which `peer` lacks; it has those of `counts`."""
        self._send_earlier(peer, messages)

    def _send_earlier(self, peer: ProcessId, messages: list[PathMessage]) -> None:
        """Send `peer` the messages with which its link begins."""
        for message in messages:
            self._port.send((peer,), message)
        if self.on_catch_up is not None:
            self.on_catch_up(peer, len(messages))

    # ------------------------------------------------------------------ messages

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
        """Do what `broadcast` does for each of the next own messages."""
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
        """Do what `receive` does for each of `messages`, with the same deliveries, state and output on each link.

        The messages may have several origins. Those that are simply new take one step for each link, instead of one
        for each message and link. Raises `ProtocolViolationError`.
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
        """Count and keep a delivered message, and add it to the buffers. A full buffer ends its attempt."""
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

    def receive(self, sender: ProcessId, message: WireMessage) -> None:
        """A message, or what makes links safe."""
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
        """Handle a message of a search."""
        match message:
            case Seek():
                self._found(self._searches.seek(message, sender, self._safe))
            case Help(number, floods):
                if sender in self._membership.neighbours:
                    self._found(self._searches.begin(sender, number, self._port.name, self._safe, floods=floods))
            case Found():
                self._found(message)

    def _take_over(self, sender: ProcessId, message: WireMessage) -> None:
        """Handle counts and messages of others that this process takes over without delivering them."""
        match message:
            case State(counts, dormant, due):
                if not self._membership.member and sender in self._safe:
                    self._past = (sender, due, []) if due > 0 else None
                    self._ledger.take_over((), dormant)
                self._enter(sender, counts)
            case Past(past):
                self._inherit(sender, past)
            case Skip(counts, rows):
                # Changed rows make sense only behind all messages that the link has carried before.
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
        """Begin the next attempt for the link whose attempt `number` has found its way broken."""
        for peer, opening in self._opening.items():
            if opening.number == number:
                opening.route = ()
                self._attempt(peer)
                break

    def _along(self, message: Along) -> None:
        """Pass a control message on over a safe link, handle it at its end, or report that its way is broken."""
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

    def neighbour_down(self, peer: ProcessId) -> None:
        self._forget(peer)

    def _forget(self, peer: ProcessId) -> None:
        """Drop all that was kept for the links to and from `peer`."""
        self._close_outgoing(peer)
        if self._past is not None and self._past[0] == peer:
            self._past = None
        if self._opening.pop(peer, None) is not None:
            self._port.cancel_timer((LINK_TIMER, peer))

    def _close_outgoing(self, peer: ProcessId) -> None:
        """Count the link to `peer` as unsafe, and drop what waits on it."""
        self._safe.pop(peer, None)

    def _reopen(self, peer: ProcessId) -> None:
        """Count the safe link to `peer` as unsafe, and ask what `peer` has."""
        self._close_outgoing(peer)
        self._opening[peer] = Opening((), attempts=MAX_WAYS)
        self._attempt(peer)

    def _attempt(self, peer: ProcessId) -> None:
        """Begin the next attempt to make the link to `peer` safe: by a known way, by a search, or by asking."""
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
        """Try the way over which the membership has learnt of `peer`; return false if it does not begin safely."""
        is_usable = len(opening.route) > 1 and opening.route[1] in self._safe
        if is_usable:
            self._try_way(peer, opening, opening.route)
        return is_usable

    def _search(self, peer: ProcessId, opening: Opening, *, floods: bool) -> bool:
        """Begin a search for a way to `peer`; return false if there is no safe link to search over."""
        if not self._safe:
            return False
        self._port.set_timer(SEARCH_NS, (LINK_TIMER, peer))
        self._port.send((peer,), Help(opening.number, floods))
        self._found(self._searches.begin(self._port.name, opening.number, peer, self._safe, floods=floods))
        return True

    def _found(self, found: Found | None) -> None:
        """Try the way, if it is usable and its link still waits for one."""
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
        """Tell a neighbour what this process has."""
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
        """Work out the counts of `sender` from its answer, and go on opening the link to it."""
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
            # Origins become dormant at different times, so the other side may only have archived these first.
            opening.is_asked_about = True
            opening.is_asked = True
            self._port.set_timer(ASK_NS, (LINK_TIMER, sender))
            self._port.send((sender,), AskAbout(opening.number, sorted(unlisted)))
        else:
            self._reconcile_archives(sender, opening, is_giver=rest.messages >= answer.messages)

    def _reconcile_archives(self, peer: ProcessId, opening: Opening, *, is_giver: bool) -> None:
        """Give the state to `peer`, whose archive differs, or else wait for its state. Then ask again."""
        assert self._rows is not None
        opening.gaps = ()
        opening.stalls += 1
        if not is_giver:
            self._rows.cancel(peer)
        elif opening.stalls > GAP_ASKS and self._rows.prepare(peer):
            opening.stalls = 0
            self._rows.finish(peer)
            self._port.send((peer,), Skip(self._ledger.counts()))
            # At once, while the messages that follow the state are still kept.
            self._ask_again(peer, opening, after_ns=0)
            return
        self._ask_again(peer, opening, after_ns=GAP_NS)

    def _ask_again(self, peer: ProcessId, opening: Opening, *, after_ns: int) -> None:
        opening.attempts -= 1  # an attempt that was answered has not failed
        self._port.set_timer(after_ns, (LINK_TIMER, peer))

    def _send_lacking(self, sender: ProcessId, opening: Opening, counts: tuple[tuple[str, int], ...]) -> None:
        """Send `sender` what its `counts` lack, which makes the link safe. At a gap, ask again or skip."""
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
                # The rows have the effects of the kept messages too, so these must not be applied again.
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
        """Tell the application that it has missed these messages."""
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
            # Many counts go straight into the archive. Only the active origins among them are handled one by one.
            bulk = staged if len(staged) > LISTED_ORIGINS else None
            origins = staged.origins() if bulk is None else ledger.listed()
            ends = {origin: staged.count(origin) for origin in origins} | ends
        lost = {origin: end for origin, end in sorted(ends.items()) if end > ledger.count(origin)}
        gaps = tuple(Gap(origin, ledger.count(origin) + 1, end) for origin, end in lost.items())
        # Without a gap a merge changes nothing, and only frees what was sent ahead.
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
                    # Later messages must not overtake so many rows, so the link is opened anew with the whole state.
                    self._reopen(peer)
        self._skipped(
            sender, lambda origin: ends.get(origin, 0) if bulk is None or origin in ends else bulk.count(origin)
        )
        # A buffer cannot tell of the gap inside it.
        for peer in [peer for peer, opening in self._opening.items() if gaps and opening.buffer is not None]:
            self._attempt(peer)

    # ------------------------------------------------------------------ time

    def _age_later(self) -> None:
        if not self._aging and self._retention.period_ns is not None:
            self._aging = True
            self._port.set_timer(self._retention.period_ns, AGE_TIMER)

    def timer(self, timer: Timer) -> None:
        """An attempt took too long, a search is old, or a period is over."""
        if timer == AGE_TIMER:
            self._aging = False
            if self._ledger.age():
                self._age_later()
        elif timer == SEARCH_TIMER:
            self._searches.forget()
        elif isinstance(timer, tuple) and timer[1] in self._opening:
            self._attempt(timer[1])

    standing: ClassVar[frozenset[str]] = frozenset({"safe", "dormant"})

    def tables(self) -> dict[str, int]:
        """Sizes of its tables; `safe` and `opening` are links, `buffered` the messages that wait for the latter."""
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
        """See `Ledger.position`."""
        return self._ledger.position

    @property
    def kept_count(self) -> int:
        """See `Ledger.kept_count`."""
        return self._ledger.kept_count

    def counts_at(self, position: int) -> tuple[tuple[str, int], ...]:
        """See `Ledger.counts_at`."""
        return self._ledger.counts_at(position)

    def active_counts(self) -> tuple[tuple[str, int], ...]:
        """The counts of the origins that are not dormant."""
        return self._ledger.counts()

    def count(self, origin: ProcessId) -> int:
        """How many messages of `origin` are delivered here or count as delivered."""
        return self._ledger.count(origin)

    def knows(self, origin: ProcessId) -> bool:
        return self._ledger.count(origin) > 0

    def is_safe(self, peer: ProcessId) -> bool:
        """Whether the link to `peer` carries messages."""
        return peer in self._safe
