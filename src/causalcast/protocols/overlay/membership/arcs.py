"""Memberships whose view is a set of *arcs* that are exchanged all the time: what Spray and Cyclon have in common.

An arc belongs to the process that it leaves from; the link under it carries messages both ways ("links are FIFO,
bidirectional", Nédelec 2018, section 4). So two processes are neighbours while either has an arc to the other: each
tells the other when its first arc there comes and its last one goes. A link whose last arc went stays for `linger_ns`,
for the control messages of new links go over it: whoever gave an arc away is the way to its end (Nédelec 2018: the ping
goes over the introducer).

A peer whose link failed is remembered, as many as `LOST`, and one is asked now and then whether it is there again. So
are the latest names that were heard of: a process that has lost its last arc asks them all, and every `mix_every`-th
round one of them gets an arc instead of an older one, or parts that crashes have partitioned would not meet again.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING, ClassVar, Final

from causalcast.protocols.overlay.membership.partial_view import Overlay, SeekingSchedule, without_loops
from causalcast.protocols.port import WireMessage

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from causalcast.model import ProcessId
    from causalcast.protocols.port import Port, Timer

ROUND_TIMER: Final = "arcs.round"
LINGER_TIMER: Final = "arcs.linger"
JOIN_TIMER: Final = "arcs.join"
REPLY_TIMER: Final = "arcs.reply"

JOIN_AGAIN_NS: Final = 500_000_000
REPLY_NS: Final = 300_000_000_000
"""With `hands_on`, a link has failed if an exchange gets no reply for so long. Congestion can delay one by minutes."""
LOST: Final = 16
ENOUGH_ARCS: Final = 4
"""With `hands_on`, a view of so many arcs grows only by joins, and not by repairs."""
RESCUERS: Final = 3
"""Arcs that a process takes after it has lost all; with one each, such processes would form islands."""


@dataclass(frozen=True, slots=True)
class ArcParameters:
    """Times in nanoseconds; of Cyclon also the size of the view and of what is exchanged."""

    round_ns: int = 10_000_000_000
    linger_ns: int = 20_000_000_000
    quiet_rounds: int = 10
    """Rounds go on for so long after a member came or went nearby."""
    mix_every: int = 2
    view: int = 8
    exchanged: int = 4


class Join(WireMessage, frozen=True, array_like=True, gc=False, tag=140):
    """The sender asks to be admitted."""


class Answer(WireMessage, frozen=True, array_like=True, gc=False, tag=141):
    """The answer to `Join`."""

    accepted: bool
    reserve: tuple[str, ...] = ()
    """Other members, should the joiner's neighbours go."""


class Arc(WireMessage, frozen=True, array_like=True, gc=False, tag=142):
    """The sender's first arc to the receiver has come, or its last one has gone."""

    up: bool
    route: tuple[str, ...] = ()
    """A way from the receiver to the sender over others, if one is known."""
    reserve: tuple[str, ...] = ()
    """For a joiner: members that came through other contacts."""


class Introduce(WireMessage, frozen=True, array_like=True, gc=False, omit_defaults=True, tag=143):
    """Take an arc to the joiner."""

    joiner: str
    as_contact: bool = False
    """Instead, act as the joiner's contact: introduce it to the end of each arc."""
    contact: str = ""
    """The joiner's real contact, if the sender has acted in its place."""


class Exchange(WireMessage, frozen=True, array_like=True, gc=False, tag=144):
    """Arcs that the sender gives away. With `reply` they are the answer to the receiver's own offer."""

    reply: bool
    names: tuple[str, ...]


class Leave(WireMessage, frozen=True, array_like=True, gc=False, tag=145):
    """The sender leaves the group."""


class Meet(WireMessage, frozen=True, array_like=True, gc=False, tag=146):
    """Asks whether the receiver is reachable; with `reply`, the answer that it is."""

    reply: bool


class Arcs(Overlay):
    """The links under a view of arcs, and the rounds of exchanges. A subclass keeps the view, and chooses from it."""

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
        "hands_on",
        "of",
    )

    wire_types: ClassVar[tuple[type[WireMessage], ...]] = (Join, Answer, Arc, Introduce, Exchange, Leave, Meet)
    timers: ClassVar[tuple[str, ...]] = (ROUND_TIMER, LINGER_TIMER, JOIN_TIMER, REPLY_TIMER)

    def __init__(self, port: Port, parameters: ArcParameters, group: str) -> None:
        super().__init__(port, group)
        self.of = parameters
        self.hands_on = False
        """Whether the rules for sockets apply, see `spray`. For one, a contact hands a joiner on to a neighbour."""
        self._theirs: dict[ProcessId, None] = {}
        """The peers that have an arc to this process."""
        self._linger: dict[ProcessId, None] = {}
        """The peers to which the last arc went not long ago, and whose link still stands."""
        self._offered: tuple[ProcessId, tuple[ProcessId, ...]] | None = None
        """The exchange at hand: with whom, and which arcs were offered."""
        self._lost: dict[ProcessId, None] = {}
        self._seeking = SeekingSchedule()
        self._heard: dict[ProcessId, None] = {}
        """The latest names in joins and exchanges, the oldest first."""
        self._contact: ProcessId | None = None
        self._mixed: ProcessId | None = None
        """The peer that is to get an arc instead of an older one, if it answers."""
        self._rescuers = 0
        """How many more of the peers that answer in this round get an arc."""
        self._quiet = 0
        self._awake = True

    @property
    def arcs(self) -> Sequence[ProcessId]:
        """The peer at the end of each of this process's arcs."""
        return tuple(self._arcs())

    @property
    def _on_offer(self) -> Sequence[ProcessId]:
        """Arcs of the exchange at hand, which go once its reply comes."""
        return self._offered[1] if self._offered is not None else ()

    # ------------------------------------------------------------------ the view, which a protocol keeps

    def _arcs(self) -> Sequence[ProcessId]:
        """The peer at the end of each arc. A subclass keeps them."""
        return ()

    def _add(self, peer: ProcessId) -> None:
        """Add an arc to `peer`."""

    def _remove(self, peer: ProcessId) -> bool:
        """Remove one arc to `peer`, and return whether there was one."""
        return False

    def _failed(self, peer: ProcessId) -> None:
        """Remove all arcs to `peer`, whose link is gone."""

    def _partner(self) -> ProcessId | None:
        """The peer with which to exchange arcs in this round."""
        return None

    def _sample(self, partner: ProcessId, *, reply: bool) -> list[ProcessId]:
        """Arcs to give to `partner`; `reply`: it has asked."""
        return []

    # ------------------------------------------------------------------ coming and going

    def start(self) -> None:
        """Rounds begin at random, so that those of a group are spread over time."""
        if self._awake:
            self._port.set_timer(1 + int(self._port.random.random() * self.of.round_ns), ROUND_TIMER)

    def rest(self) -> None:
        self._awake = False

    def adopt(
        self, view: Sequence[ProcessId], incoming: Sequence[ProcessId], anybody: Callable[[int], list[ProcessId]]
    ) -> None:
        super().adopt(view, incoming, anybody)
        self._theirs = dict.fromkeys(incoming)
        for peer in view:
            self._add(peer)
        for peer in anybody(LOST):
            self._hear(peer)

    def join(self, contact: ProcessId) -> None:
        self.member = False
        self._contact = contact
        self._port.connect(contact)
        self._port.send((contact,), Join())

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

    def suspect(self, peer: ProcessId) -> None:
        if peer in self._neighbours or peer == self._contact:
            self._port.disconnect(peer)
            self.link_down(peer)

    def switch_neighbour(self, peer: ProcessId) -> None:
        if peer in self._neighbours:
            self._port.disconnect(peer)
            self._gone(peer)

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
            # Should it be there, and have taken this process for a neighbour meanwhile: it is none.
            self._port.send((peer,), Arc(False))

    def dial_failed(self, peer: ProcessId) -> None:
        """Do what `link_down` does, for a link that never came about. Only a host on sockets can tell the two apart.

        No member has come or gone, so the exchanges are not prolonged. Otherwise they would never end in a group with
        members behind NAT: each would hand out another arc that cannot be dialled.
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
        self._stir()
        if stranded and self.member:
            self._call_all()

    def _call_all(self) -> None:
        self._rescuers = RESCUERS
        known = dict.fromkeys((*self._lost, *self._heard, *self._reserve))
        self._port.send([name for name in known if name not in self._neighbours], Meet(False))

    def meet(self, peer: ProcessId) -> None:
        if self.member and peer not in self._neighbours:
            self._stir()
            self._take_for_repair(peer)

    # ------------------------------------------------------------------ messages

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
        deputies = [peer for peer in self._neighbours if self._usable(peer)] if self.hands_on else []
        self._port.connect(joiner)
        self._port.send((joiner,), Answer(True, self._introductions(joiner)))
        self._theirs[joiner] = None
        self._up(joiner, joining=True)
        self._stir()
        if deputies:
            self._port.send((self._one_of(deputies),), Introduce(joiner, as_contact=True))
            return
        for peer in ends:
            self._port.send((peer,), Introduce(joiner))
        if not ends:
            self._take(joiner, ())

    def _ends_for(self, joiner: ProcessId) -> list[ProcessId]:
        """The peers that are to take an arc to `joiner`: the end of each arc."""
        return [peer for peer in self._arcs() if peer != joiner]

    def _introduced(self, sender: ProcessId, message: Introduce) -> None:
        joiner = message.joiner
        if joiner == self.name:
            return
        ends = self._ends_for(joiner) if message.as_contact else []
        for peer in ends:
            self._port.send((peer,), Introduce(joiner, contact=sender))
        if ends:
            self._stir()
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
            # It had found this process before the join reached it, and has dropped that link and its arcs since.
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
            self._stir()
            self._take_for_repair(sender)
        elif sender == self._mixed and sender not in self._neighbours:
            self._mix(sender)

    def _mix(self, peer: ProcessId) -> None:
        """Give `peer` an arc instead of another one.

        In a small view, the oldest arc may be the only one between two parts of the group. With `hands_on`, such a view
        therefore drops only an arc that it has twice.
        """
        if not self.hands_on or len(self._arcs()) >= ENOUGH_ARCS:
            self._take_instead_of_oldest(peer)
            return
        arcs = [name for name in self._arcs() if name not in self._on_offer]
        if doubled := [name for name in arcs if arcs.count(name) > 1]:
            self._take(peer, ())
            self._give(doubled[0])

    def _take_for_repair(self, peer: ProcessId) -> None:
        """Add an arc to a peer that was found again. Its lost arc was replaced, so a full view drops another."""
        if self.hands_on and len(self._arcs()) >= ENOUGH_ARCS:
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
        """Add an arc to `peer`, and open the link under it if it is the first."""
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
        """Remove one arc to `peer`. After the last one its link stays for a while."""
        if self._remove(peer) and peer not in self._arcs() and peer in self._neighbours:
            self._linger[peer] = None
            self._port.set_timer(self.of.linger_ns, (LINGER_TIMER, peer))

    def _close(self, peer: ProcessId) -> None:
        """Part with `peer` if nobody has an arc."""
        kept = peer in self._theirs or peer in self._linger or peer in self._arcs()
        if peer in self._neighbours and not kept:
            self._down(peer)
            self._port.disconnect(peer)

    def _exchanged(self, sender: ProcessId, names: tuple[ProcessId, ...], *, reply: bool) -> None:
        if sender not in self._neighbours:
            # Exchanges are between neighbours: the sender takes this process for one.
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
        if self.hands_on:
            self._port.cancel_timer(REPLY_TIMER)

    def _down(self, peer: ProcessId) -> None:
        super()._down(peer)
        # No reply will come. Without `hands_on`, the next round replaces the offer.
        if self.hands_on and self._offered is not None and self._offered[0] == peer:
            self._end_offer()

    def _trade(self, partner: ProcessId, given: Sequence[ProcessId], names: Sequence[ProcessId]) -> None:
        """Part with arcs and take others. An arc to the other side becomes, there, one from it to here."""
        for name in given:
            self._give(name)
        for name in names:
            self._take_from(partner, name)

    def _take_from(self, partner: ProcessId, name: ProcessId) -> None:
        """Add an arc to `name`, which `partner` has given away."""
        self._take(name, (self.name, partner, name) if name != partner else ())

    # ------------------------------------------------------------------ time

    def timer(self, timer: Timer) -> None:
        """A round, the end of a link without arcs, a joiner's next attempt, or an overdue reply."""
        if timer == ROUND_TIMER:
            self._round()
        elif timer == JOIN_TIMER:
            if self._contact is not None:
                self.join(self._contact)
        elif timer == REPLY_TIMER:
            if self._offered is not None:
                # A new offer would go to the same partner, which may not count this process as a neighbour.
                self.suspect(self._offered[0])
        elif isinstance(timer, tuple) and self.is_pinned(timer[1]):
            self._port.set_timer(self.of.round_ns, timer)
        elif isinstance(timer, tuple) and self._linger.pop(timer[1], timer[1]) is None:
            self._port.send((timer[1],), Arc(False))
            self._close(timer[1])

    def _round(self) -> None:
        self._quiet += 1
        self._rescuers = 0
        alone = not self._neighbours and bool(self._heard)
        self._awake = alone or bool(self._lost) or self._quiet < self.of.quiet_rounds
        if self._awake:
            self._port.set_timer(self.of.round_ns, ROUND_TIMER)
        if not self.member:
            return
        self._seek_lost()
        if self._quiet > self.of.quiet_rounds:
            return
        strangers = [name for name in self._heard if name not in self._neighbours]
        if strangers and self._quiet % self.of.mix_every == 0:
            self._mixed = self._one_of(strangers)
            self._port.send((self._mixed,), Meet(False))
        if self.hands_on and self._offered is not None:
            # The partner may have given its arcs away already. A new offer would lose them, and can split the overlay.
            return
        partner = self._partner()
        if partner is not None:
            sample = self._sample(partner, reply=False)
            self._offered = (partner, tuple(sample))
            if self.hands_on:
                self._port.set_timer(REPLY_NS, REPLY_TIMER)
            self._port.send(
                (partner,), Exchange(False, tuple(self.name if name == partner else name for name in sample))
            )

    def _seek_lost(self) -> None:
        if not self._neighbours:
            self._call_all()
        elif self._seeking.is_due(self._port, has_lost_peers=bool(self._lost)):
            self._port.send((self._one_of(tuple(self._lost)),), Meet(False))

    def _stir(self) -> None:
        """Let rounds go on or begin again, because members came or went nearby."""
        self._quiet = 0
        if not self._awake:
            self._awake = True
            self._port.set_timer(self.of.round_ns, ROUND_TIMER)

    def _usable(self, peer: ProcessId) -> bool:
        """Whether arcs to `peer` may be given away or exchanged over: the link carries messages."""
        is_safe = getattr(self.above, "is_safe", None)
        return peer in self._neighbours and (is_safe is None or bool(is_safe(peer)))

    def _one_of(self, names: Sequence[ProcessId]) -> ProcessId:
        return names[int(self._port.random.random() * len(names))]

    standing = Overlay.standing | {"arcs", "theirs", "heard"}

    def tables(self) -> dict[str, int]:
        return {
            **super().tables(),
            "arcs": len(self._arcs()),
            "theirs": len(self._theirs),
            "linger": len(self._linger),
            "lost": len(self._lost),
            "heard": len(self._heard),
        }
