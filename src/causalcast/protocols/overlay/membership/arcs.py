"""Memberships whose view is a set of *arcs* that are exchanged all the time: what Spray and Cyclon have in common.

An arc belongs to the process that it leaves from; the link under it carries messages both ways ("links are FIFO,
bidirectional", Nédelec 2018, section 4). So two processes are neighbours while either has an arc to the other: each
tells the other when it adds its first arc to it and removes its last. A link whose last arc was removed stays for
`linger_ns`, because the control messages of new links travel over it: the process that gave an arc away is the route to
the arc's end (Nédelec 2018: the ping goes over the introducer).

Up to `LOST` peers whose links failed are remembered, and one of them is probed now and then. The names that were seen
most recently are remembered too. A process that has lost its last arc probes them all, and in every `mix_every`-th
round one of them gets an arc in place of an older arc. Otherwise partitions that crashes have caused would not merge
again.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import ClassVar, Final, override

from causalcast.model import ProcessId
from causalcast.protocols.overlay.membership.partial_view import Overlay, SeekingSchedule, without_loops
from causalcast.protocols.port import Port, Timer, WireMessage

ROUND_TIMER: Final = "arcs.round"
LINGER_TIMER: Final = "arcs.linger"
JOIN_TIMER: Final = "arcs.join"
REPLY_TIMER: Final = "arcs.reply"

JOIN_AGAIN_NS: Final = 500_000_000
REPLY_NS: Final = 300_000_000_000
"""On sockets, the wait for the reply to a view exchange before the link fails. Congestion can last minutes."""
LOST: Final = 16
ENOUGH_ARCS: Final = 4
"""On sockets, the size from which a partial view grows only by joins, and no longer by replacing lost peers."""
RESCUERS: Final = 3
"""The neighbours that a process adds after losing all. With only one each, such processes would form islands."""


@dataclass(frozen=True, slots=True)
class ArcParameters:
    """The timing of view exchanges, in nanoseconds, and for Cyclon the sizes of the view and of an exchange."""

    round_ns: int = 10_000_000_000
    linger_ns: int = 20_000_000_000
    quiet_rounds: int = 10
    """The number of rounds for which view exchanges continue after a nearby member has joined or left."""
    mix_every: int = 2
    view: int = 8
    exchanged: int = 4


class Join(WireMessage, frozen=True, array_like=True, gc=False, tag=140):
    """A joining process's request that the receiver admit it to the overlay."""


class Answer(WireMessage, frozen=True, array_like=True, gc=False, tag=141):
    """A contact's answer to `Join`, which accepts or refuses the joining process."""

    accepted: bool
    reserve: tuple[str, ...] = ()
    """Other members that the joining process can contact if it loses its neighbours."""


class Arc(WireMessage, frozen=True, array_like=True, gc=False, tag=142):
    """Says that the sender has added the receiver to its partial view, or has removed its last entry for it."""

    up: bool
    route: tuple[str, ...] = ()
    """A route from the receiver to the sender through other members, if one is known."""
    reserve: tuple[str, ...] = ()
    """For a joining process, fallback members that have joined through other contacts."""


class Introduce(WireMessage, frozen=True, array_like=True, gc=False, omit_defaults=True, tag=143):
    """Asks the receiver to add a joining process to its partial view."""

    joiner: str
    as_contact: bool = False
    """Whether the receiver must instead act as the joiner's contact, and introduce it to each member of its view."""
    contact: str = ""
    """The member that the joiner has contacted, if that member has delegated the join to the sender."""


class Exchange(WireMessage, frozen=True, array_like=True, gc=False, tag=144):
    """The view entries that the sender hands to the receiver. With `reply`, they answer the receiver's own offer."""

    reply: bool
    names: tuple[str, ...]


class Leave(WireMessage, frozen=True, array_like=True, gc=False, tag=145):
    """Announces that the sender leaves the group."""


class Meet(WireMessage, frozen=True, array_like=True, gc=False, tag=146):
    """Asks whether the receiver is reachable; with `reply`, the answer that it is."""

    reply: bool


class Arcs(Overlay):
    """Maintains the links of a partial view and its periodic exchanges. A subclass stores and samples the view."""

    __slots__ = (
        "_awake",
        "_contact",
        "_heard",
        "_linger",
        "_lost",
        "_mixed",
        "_offered",
        "_quiet",
        "_rescuers",
        "_seeking",
        "_theirs",
        "parameters",
        "uses_socket_rules",
    )

    wire_types: ClassVar[tuple[type[WireMessage], ...]] = (Join, Answer, Arc, Introduce, Exchange, Leave, Meet)
    timers: ClassVar[tuple[str, ...]] = (ROUND_TIMER, LINGER_TIMER, JOIN_TIMER, REPLY_TIMER)

    def __init__(self, port: Port, parameters: ArcParameters, group: str) -> None:
        super().__init__(port, group)
        self.parameters = parameters
        self.uses_socket_rules = False
        """Whether the extra rules for real networks apply (see `spray`), such as a contact's delegation of joins."""
        self._theirs: dict[ProcessId, None] = {}
        """The peers that have this process in their partial views."""
        self._linger: dict[ProcessId, None] = {}
        """The peers that were recently removed from the view, and whose links are still open."""
        self._offered: tuple[ProcessId, tuple[ProcessId, ...]] | None = None
        """The view exchange in progress: the partner, and the view entries that were offered to it."""
        self._lost: dict[ProcessId, None] = {}
        self._seeking = SeekingSchedule()
        self._heard: dict[ProcessId, None] = {}
        """The member names most recently seen in joins and view exchanges, the oldest first."""
        self._contact: ProcessId | None = None
        self._mixed: ProcessId | None = None
        """The probed peer that will replace an older entry of the view if it answers."""
        self._rescuers = 0
        """After the partial view became empty, how many more peers that answer a probe may be added in this round."""
        self._quiet = 0
        self._awake = True

    @property
    def arcs(self) -> Sequence[ProcessId]:
        """The peers in this process's partial view, once for each entry (arc)."""
        return tuple(self._arcs())

    @property
    def _on_offer(self) -> Sequence[ProcessId]:
        """The view entries offered in the exchange in progress, which are removed when its reply arrives."""
        return self._offered[1] if self._offered is not None else ()

    # ------------------------------------------------------------------ the view, which a protocol keeps

    def _arcs(self) -> Sequence[ProcessId]:
        """Return the peers in the partial view, once for each entry. A subclass stores them."""
        return ()

    def _add(self, peer: ProcessId) -> None:
        """Add an entry (arc) for `peer` to the partial view."""

    def _remove(self, peer: ProcessId) -> bool:
        """Remove one entry for `peer` from the partial view, and return whether there was one."""
        return False

    def _failed(self, peer: ProcessId) -> None:
        """Remove all entries for `peer` from the partial view, because its link has ended."""

    def _partner(self) -> ProcessId | None:
        """Return the peer with which to exchange view entries in this round, if any."""
        return None

    def _sample(self, partner: ProcessId, *, reply: bool) -> list[ProcessId]:
        """Choose the view entries to hand to `partner`. `reply` says that `partner` has started the exchange."""
        return []

    # ------------------------------------------------------------------ coming and going

    @override
    def start(self) -> None:
        """Schedule the first round after a random delay, so that the members' rounds are spread over time."""
        if self._awake:
            self._port.set_timer(1 + int(self._port.random.random() * self.parameters.round_ns), ROUND_TIMER)

    @override
    def rest(self) -> None:
        self._awake = False

    @override
    def adopt(
        self, view: Sequence[ProcessId], incoming: Sequence[ProcessId], anybody: Callable[[int], list[ProcessId]]
    ) -> None:
        super().adopt(view, incoming, anybody)
        self._theirs = dict.fromkeys(incoming)
        for peer in view:
            self._add(peer)
        for peer in anybody(LOST):
            self._hear(peer)

    @override
    def join(self, contact: ProcessId) -> None:
        self.member = False
        self._contact = contact
        self._port.connect(contact)
        self._port.send((contact,), Join())

    @override
    def leave(self) -> None:
        peers = tuple(self._neighbours)
        self._port.send(peers, Leave())
        for peer in peers:
            self._down(peer)
            self._port.disconnect(peer)
            self._port.cancel_timer((LINGER_TIMER, peer))
        self._port.cancel_timer(ROUND_TIMER)
        self._port.cancel_timer(JOIN_TIMER)
        self._contact = None
        self._retire()

    @override
    def suspect(self, peer: ProcessId) -> None:
        if peer in self._neighbours or peer == self._contact:
            self._port.disconnect(peer)
            self.link_down(peer)

    @override
    def switch_neighbour(self, peer: ProcessId) -> None:
        if peer in self._neighbours:
            self._port.disconnect(peer)
            self._gone(peer)

    @override
    def link_down(self, peer: ProcessId) -> None:
        if peer == self._contact:
            self._port.set_timer(JOIN_AGAIN_NS, JOIN_TIMER)
        elif peer in self._neighbours:
            self._lost.pop(peer, None)
            if len(self._lost) >= LOST:
                del self._lost[next(iter(self._lost))]
            self._lost[peer] = None
            self._seeking.restart()
            self._gone(peer)
            # The peer may be alive and may have reconnected meanwhile, so tell it that the two are no longer
            # neighbours.
            self._port.send((peer,), Arc(False))

    def dial_failed(self, peer: ProcessId) -> None:
        """Handle a failed dial to `peer` as a broken link, but without prolonging the view exchanges.

        Only a host on sockets can tell the two cases apart. No member has joined or left. If the exchanges were
        prolonged, they would never end in a group with members behind NAT: each would hand out another arc that cannot
        be dialled.
        """
        quiet = self._quiet
        self.link_down(peer)
        self._quiet = quiet

    def _gone(self, peer: ProcessId) -> None:
        self._theirs.pop(peer, None)
        if self._linger.pop(peer, peer) is None:
            self._port.cancel_timer((LINGER_TIMER, peer))
        self._down(peer)
        stranded = set(self._arcs()) <= {peer}
        self._failed(peer)
        self._resume_rounds()
        if stranded and self.member:
            self._call_all()

    def _call_all(self) -> None:
        self._rescuers = RESCUERS
        known = dict.fromkeys((*self._lost, *self._heard, *self._reserve))
        self._port.send([name for name in known if name not in self._neighbours], Meet(False))

    @override
    def meet(self, peer: ProcessId) -> None:
        if self.member and peer not in self._neighbours:
            self._resume_rounds()
            self._take_for_repair(peer)

    # ------------------------------------------------------------------ messages

    @override
    def receive(self, sender: ProcessId, message: WireMessage) -> None:
        """Handle a message of the membership."""
        match message:
            case Join():
                self._join(sender)
            case Answer(accepted, reserve):
                self._keep_in_reserve(reserve)
                self._answered(sender, accepted=accepted)
            case Arc(up, route, reserve):
                self._keep_in_reserve(reserve)
                self._arc(sender, up=up, route=route)
            case Introduce():
                self._introduced(sender, message)
            case Exchange(reply, names):
                self._exchanged(sender, names, reply=reply)
            case Leave():
                self._reserve = tuple(name for name in self._reserve if name != sender)
                self._lost.pop(sender, None)
                self._heard.pop(sender, None)
                if sender in self._neighbours:
                    self._gone(sender)
            case Meet(reply):
                self._met(sender, reply=reply)
            case _:
                super().receive(sender, message)

    def _join(self, joiner: ProcessId) -> None:
        if not self.member:
            self._port.send((joiner,), Answer(False))
            return
        if joiner in self._neighbours:
            self._gone(joiner)
        ends = self._ends_for(joiner)
        deputies = [peer for peer in self._neighbours if self._usable(peer)] if self.uses_socket_rules else []
        self._port.connect(joiner)
        self._port.send((joiner,), Answer(True, self._introductions(joiner)))
        self._theirs[joiner] = None
        self._up(joiner, joining=True)
        self._resume_rounds()
        if deputies:
            self._port.send((self._one_of(deputies),), Introduce(joiner, as_contact=True))
            return
        for peer in ends:
            self._port.send((peer,), Introduce(joiner))
        if not ends:
            self._take(joiner, ())

    def _ends_for(self, joiner: ProcessId) -> list[ProcessId]:
        """Return the peers that are to add `joiner` to their views: one for each entry of this process's view."""
        return [peer for peer in self._arcs() if peer != joiner]

    def _introduced(self, sender: ProcessId, message: Introduce) -> None:
        joiner = message.joiner
        if joiner == self.name:
            return
        ends = self._ends_for(joiner) if message.as_contact else []
        for peer in ends:
            self._port.send((peer,), Introduce(joiner, contact=sender))
        if ends:
            self._resume_rounds()
            return
        way = without_loops((self.name, sender, *filter(None, [message.contact]), joiner))
        self._take(joiner, way if len(way) > 2 else (), self._introductions(joiner))

    def _answered(self, sender: ProcessId, *, accepted: bool) -> None:
        if sender != self._contact:
            return
        if not accepted:
            self._port.set_timer(JOIN_AGAIN_NS, JOIN_TIMER)
            return
        self._contact = None
        self._add(sender)
        if sender in self._neighbours:
            # The contact had linked to this process before it got the join request, and has since dropped that link and
            # its view entries, so drop them here too.
            self._theirs.pop(sender, None)
            self._down(sender)
        self._up(sender, joining=True)
        if not getattr(self.above, "transfers_state", False):
            self.settle()

    def _arc(self, sender: ProcessId, *, up: bool, route: tuple[ProcessId, ...]) -> None:
        if up:
            self._hear(sender)
            self._theirs[sender] = None
            if sender not in self._neighbours:
                self._port.connect(sender)
                self._up(sender, route=route)
        else:
            self._theirs.pop(sender, None)
            self._close(sender)

    def _met(self, sender: ProcessId, *, reply: bool) -> None:
        if not reply:
            self._port.send((sender,), Meet(True))
        elif sender in self._lost or not self._neighbours or self._rescuers:
            self._rescuers = max(self._rescuers - 1, 0)
            self._lost.pop(sender, None)
            self._resume_rounds()
            self._take_for_repair(sender)
        elif sender == self._mixed and sender not in self._neighbours:
            self._mix(sender)

    def _mix(self, peer: ProcessId) -> None:
        """Replace an entry of the partial view by one for `peer`.

        In a small view, the oldest arc may be the only one between two parts of the group. With `uses_socket_rules`,
        such a view therefore drops only an arc that it has twice.
        """
        if not self.uses_socket_rules or len(self._arcs()) >= ENOUGH_ARCS:
            self._take_instead_of_oldest(peer)
            return
        arcs = [name for name in self._arcs() if name not in self._on_offer]
        if doubled := [name for name in arcs if arcs.count(name) > 1]:
            self._take(peer, ())
            self._give(doubled[0])

    def _take_for_repair(self, peer: ProcessId) -> None:
        """Add a rediscovered peer to the view. Its lost entry was already replaced, so a full view drops the oldest."""
        if self.uses_socket_rules and len(self._arcs()) >= ENOUGH_ARCS:
            self._take_instead_of_oldest(peer)
        else:
            self._take(peer, ())

    def _take_instead_of_oldest(self, peer: ProcessId) -> None:
        oldest = next((name for name in self._arcs() if name not in self._on_offer), None)
        self._take(peer, ())
        if oldest is not None:
            self._give(oldest)

    def _hear(self, name: ProcessId) -> None:
        if name != self.name:
            self._heard.pop(name, None)
            if len(self._heard) >= LOST:
                del self._heard[next(iter(self._heard))]
            self._heard[name] = None

    # ------------------------------------------------------------------ arcs and their links

    def _take(self, peer: ProcessId, route: tuple[ProcessId, ...], reserve: tuple[ProcessId, ...] = ()) -> None:
        """Add an entry for `peer` to the partial view, and open a link to `peer` if it has none."""
        if peer == self.name:
            return
        self._hear(peer)
        first = peer not in self._arcs()
        self._add(peer)
        if not first or peer not in self._arcs():
            return
        if self._linger.pop(peer, peer) is None:
            self._port.cancel_timer((LINGER_TIMER, peer))
            return
        self._lost.pop(peer, None)
        new = peer not in self._neighbours
        if new:
            self._port.connect(peer)
        self._port.send((peer,), Arc(True, route[::-1], reserve))
        if new:
            self._up(peer, route=route)

    def _give(self, peer: ProcessId) -> None:
        """Remove one entry for `peer` from the partial view. After the last, its link stays open for a while."""
        if self._remove(peer) and peer not in self._arcs() and peer in self._neighbours:
            self._linger[peer] = None
            self._port.set_timer(self.parameters.linger_ns, (LINGER_TIMER, peer))

    def _close(self, peer: ProcessId) -> None:
        """Close the link to `peer` if neither process has the other in its view, and the link does not linger."""
        kept = peer in self._theirs or peer in self._linger or peer in self._arcs()
        if peer in self._neighbours and not kept:
            self._down(peer)
            self._port.disconnect(peer)

    def _exchanged(self, sender: ProcessId, names: tuple[ProcessId, ...], *, reply: bool) -> None:
        if sender not in self._neighbours:
            # Only neighbours exchange views, so tell the sender that it wrongly treats this process as one.
            self._port.send((sender,), Arc(False))
            return
        if reply:
            if self._offered is None or self._offered[0] != sender:
                return
            given = self._offered[1]
            self._end_offer()
        else:
            given = tuple(self._sample(sender, reply=True))
            self._port.send((sender,), Exchange(True, tuple(self.name if name == sender else name for name in given)))
        self._trade(sender, given, names)

    def _end_offer(self) -> None:
        self._offered = None
        if self.uses_socket_rules:
            self._port.cancel_timer(REPLY_TIMER)

    @override
    def _down(self, peer: ProcessId) -> None:
        super()._down(peer)
        # The partner will not reply, so end the view exchange. Without `uses_socket_rules`, the next round's exchange
        # replaces it instead.
        if self.uses_socket_rules and self._offered is not None and self._offered[0] == peer:
            self._end_offer()

    def _trade(self, partner: ProcessId, given: Sequence[ProcessId], names: Sequence[ProcessId]) -> None:
        """Complete a view exchange: remove the entries `given` to `partner`, and add the `names` received from it.

        An arc to the partner is reversed: the partner gets an arc to this process instead.
        """
        for name in given:
            self._give(name)
        for name in names:
            self._take_from(partner, name)

    def _take_from(self, partner: ProcessId, name: ProcessId) -> None:
        """Add a view entry for `name`, which `partner` has handed over in an exchange."""
        self._take(name, (self.name, partner, name) if name != partner else ())

    # ------------------------------------------------------------------ time

    @override
    def timer(self, timer: Timer) -> None:
        """Handle a timer: an exchange round, the expiry of an unused link, a join retry, or an overdue reply."""
        if timer == ROUND_TIMER:
            self._round()
        elif timer == JOIN_TIMER:
            if self._contact is not None:
                self.join(self._contact)
        elif timer == REPLY_TIMER:
            if self._offered is not None:
                # Another view exchange would go to the partner that has not replied, which may not count this process
                # as a neighbour.
                self.suspect(self._offered[0])
        elif isinstance(timer, tuple) and self.is_pinned(timer[1]):
            self._port.set_timer(self.parameters.round_ns, timer)
        elif isinstance(timer, tuple) and self._linger.pop(timer[1], timer[1]) is None:
            self._port.send((timer[1],), Arc(False))
            self._close(timer[1])

    def _round(self) -> None:
        self._quiet += 1
        self._rescuers = 0
        alone = not self._neighbours and bool(self._heard)
        self._awake = alone or bool(self._lost) or self._quiet < self.parameters.quiet_rounds
        if self._awake:
            self._port.set_timer(self.parameters.round_ns, ROUND_TIMER)
        if not self.member:
            return
        self._seek_lost()
        if self._quiet > self.parameters.quiet_rounds:
            return
        non_neighbours = [name for name in self._heard if name not in self._neighbours]
        if non_neighbours and self._quiet % self.parameters.mix_every == 0:
            self._mixed = self._one_of(non_neighbours)
            self._port.send((self._mixed,), Meet(False))
        if self.uses_socket_rules and self._offered is not None:
            # Wait for the reply to the last exchange. The partner may already have handed over its view entries, and a
            # new offer would lose them, which can split the overlay.
            return
        partner = self._partner()
        if partner is not None:
            sample = self._sample(partner, reply=False)
            self._offered = (partner, tuple(sample))
            if self.uses_socket_rules:
                self._port.set_timer(REPLY_NS, REPLY_TIMER)
            self._port.send(
                (partner,), Exchange(False, tuple(self.name if name == partner else name for name in sample))
            )

    def _seek_lost(self) -> None:
        if not self._neighbours:
            self._call_all()
        elif self._seeking.is_due(self._port, has_lost_peers=bool(self._lost)):
            self._port.send((self._one_of(tuple(self._lost)),), Meet(False))

    def _resume_rounds(self) -> None:
        """Restart or prolong the exchange rounds, because a nearby member has joined or left."""
        self._quiet = 0
        if not self._awake:
            self._awake = True
            self._port.set_timer(self.parameters.round_ns, ROUND_TIMER)

    def _usable(self, peer: ProcessId) -> bool:
        """Whether `peer` may take part in a view exchange, as partner or as entry: its link must carry messages."""
        is_safe = getattr(self.above, "is_safe", None)
        return peer in self._neighbours and (is_safe is None or bool(is_safe(peer)))

    def _one_of(self, names: Sequence[ProcessId]) -> ProcessId:
        return names[int(self._port.random.random() * len(names))]

    standing = Overlay.standing | {"arcs", "theirs", "heard"}

    @override
    def tables(self) -> dict[str, int]:
        return {
            **super().tables(),
            "arcs": len(self._arcs()),
            "theirs": len(self._theirs),
            "linger": len(self._linger),
            "lost": len(self._lost),
            "heard": len(self._heard),
        }
