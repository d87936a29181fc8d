"""HyParView: a small active view of mutual neighbours, and a larger passive view to replace them from.

Source: Dias 2020, sections 2.2.1 and 4.2.1, after Leitao, Pereira and Rodrigues, "HyParView: a membership protocol for
reliable gossip-based broadcast" (DSN 2007). Active view log10(n) + 1, passive view 6 times that, for n = 10,000, since
no member knows n; JOIN walks at random for 6 steps and leaves its name in a passive view after 3; NEIGHBOR with high
priority from a process that has no neighbour left; SHUFFLE of 3 active and 4 passive names. Per process: both views,
and as many lost peers as passive ones.

Dias 2020 describes the two views and prints no handlers, so this table goes by HyParView's messages.

| Message or step | Here |
|---|---|
| JOIN | `join`, and `_join` at the contact |
| FORWARDJOIN | `_walk` |
| NEIGHBOR, and its answer | `_neighbour`, `_answer` |
| DISCONNECT | `_parted` |
| SHUFFLE, SHUFFLEREPLY | `_shuffle`, `_shuffled`, `_learn` |
| a peer enters the active view; the passive view | `_add`; `_remember` |
| a failed neighbour is replaced from the passive view | `link_down`, `_fill` |

Departures from the paper, each for an overlay that stays or becomes one:

* A contact answers a JOIN, so the joiner knows when it is in; one that is not in itself refuses, and is asked again.
* The process at the end of a walk, like one that asks to be a neighbour, becomes one only when the other has agreed.
* Peers whose link failed are remembered, as many as fit the passive view, and one is asked again now and then with high
  priority: two halves of a broken network have nobody else to find each other by.
* A neighbour that is dropped from a full view is told of a process with a free slot: the joiner, or the neighbour that
  the other end drops. So freeing a slot does not partition the overlay.
* Every `mix_every`-th round asks a passive peer with high priority: where all joined at once through one contact,
  views can be full and closed, and nothing else would open them.
* A process around which nothing changes for `quiet_rounds` stops shuffling until something does, and only looks for
  lost peers: an idle overlay costs next to nothing.
* A process without neighbours and passive peers asks its lost peers at once, and those that its contact named.
"""

import math
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, replace
from typing import ClassVar, Final, override

from causalcast.model import ProcessId, Roster
from causalcast.protocols.overlay.membership.hyparview_messages import (
    Answer,
    Disconnect,
    ForwardJoin,
    Join,
    Neighbour,
    Shuffle,
    ShuffleReply,
)
from causalcast.protocols.overlay.membership.partial_view import DEFAULT_SIZE, Overlay, SeekingSchedule
from causalcast.protocols.port import Port, Timer, WireMessage

ROUND_TIMER: Final = "hyparview.round"
JOIN_TIMER: Final = "hyparview.join"

JOIN_AGAIN_NS: Final = 500_000_000
"""How long a joiner waits before it asks again, after a refusal or a broken link."""

SEEKING_ROUNDS: Final = 30
"""The rounds after a link failure in which a lost peer is tried every round. `SeekingSchedule` then backs off."""


@dataclass(frozen=True, slots=True)
class HyParViewParameters:
    """Sizes of the views, lengths of the walks in hops, and the time between rounds in nanoseconds."""

    active: int
    passive: int
    walk: int = 6
    """The length of a random walk in hops, which the paper calls the active random walk length (ARWL)."""
    passive_walk: int = 3
    """The remaining hops at which a join's walk adds the joiner to a passive view (the paper's PRWL)."""
    shuffle_active: int = 3
    """The number of active neighbours that a shuffle lists (the paper's ka)."""
    shuffle_passive: int = 4
    """The number of peers from the passive view that a shuffle message lists (the paper's kp)."""
    round_ns: int = 10_000_000_000
    quiet_rounds: int = 6
    mix_every: int = 3

    @classmethod
    def of(cls, size: int) -> HyParViewParameters:
        """Return view sizes for about `size` members: 5 and 30 for 10,000 (Dias 2020, section 4.2.1), at least 3."""
        active = max(3, round(math.log10(max(size, 1))) + 1)
        return cls(active, 6 * active)


class HyParView(Overlay):
    """One process's active and passive views in HyParView. `_neighbours` is the active view.

    Invariants: neither view exceeds its size in `parameters`, no peer is in both, and this process is in neither.
    """

    __slots__ = (
        "_asked",
        "_awake",
        "_contact",
        "_lost",
        "_passive",
        "_quiet",
        "_refused",
        "_round",
        "_seeking",
        "_sent",
        "_to_replace",
        "parameters",
    )

    wire_types: ClassVar[tuple[type[WireMessage], ...]] = (
        Join,
        ForwardJoin,
        Neighbour,
        Answer,
        Disconnect,
        Shuffle,
        ShuffleReply,
    )
    timers: ClassVar[tuple[str, ...]] = (ROUND_TIMER, JOIN_TIMER)

    def __init__(
        self,
        port: Port,
        roster: Roster,
        parameters: HyParViewParameters | None = None,
        *,
        active: int = 0,
        passive: int = 0,
    ) -> None:
        """`active` and `passive` are the sizes of the views; 0 leaves them at 5 and 30, whatever the roster says."""
        super().__init__(port, roster.group)
        self.parameters = parameters or HyParViewParameters.of(DEFAULT_SIZE)
        if active or passive:
            self.parameters = replace(
                self.parameters, active=active or self.parameters.active, passive=passive or self.parameters.passive
            )
            if self.parameters.active < 2 or self.parameters.passive < 1:
                raise ValueError(f"views need at least 2 active peers and 1 passive one, not {active} and {passive}")
        self._passive: dict[ProcessId, None] = {}
        self._lost: dict[ProcessId, None] = {}
        self._asked: dict[ProcessId, None] = {}
        """The peers that were asked to become neighbours, and have not answered."""
        self._refused: dict[ProcessId, None] = {}
        """The peers that have refused to become neighbours since the last round."""
        self._sent: tuple[ProcessId, ...] = ()
        """The names in this process's last SHUFFLE, which are the first to be replaced by the names in the reply."""
        self._contact: ProcessId | None = None
        """The member through which this process is joining, until that member accepts it."""
        self._to_replace: ProcessId = ""
        """The neighbour to disconnect if the last peer asked agrees to be a neighbour and the active view is full."""
        self._round = 0
        self._quiet = 0
        """The number of rounds since a nearby member last joined or left."""
        self._awake = True
        """Whether another round of view maintenance is scheduled."""
        self._seeking = SeekingSchedule()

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
        self._learn(anybody(self.parameters.passive))

    @override
    def join(self, contact: ProcessId) -> None:
        self.member = False
        self._contact = contact
        self._port.connect(contact)
        self._port.send((contact,), Join())

    @override
    def leave(self) -> None:
        peers = tuple(self._neighbours)
        self._port.send(peers, Disconnect(True))
        for peer in peers:
            self._down(peer)
            self._port.disconnect(peer)
        for peer in self._asked:
            self._port.disconnect(peer)
        self._asked.clear()
        self._contact = None
        self._port.cancel_timer(ROUND_TIMER)
        self._port.cancel_timer(JOIN_TIMER)
        self._retire()

    @override
    def suspect(self, peer: ProcessId) -> None:
        if peer in self._neighbours or peer in self._asked or peer == self._contact:
            self._port.disconnect(peer)
            self.link_down(peer)

    @override
    def switch_neighbour(self, peer: ProcessId) -> None:
        if peer in self._neighbours:
            self._part(peer, Disconnect(False))
            self._refused[peer] = None
            self._fill()

    @override
    def meet(self, peer: ProcessId) -> None:
        if self.member and peer not in self._neighbours and peer not in self._asked:
            self._resume_rounds()
            self._swap(peer)

    # ------------------------------------------------------------------ messages

    @override
    def receive(self, sender: ProcessId, message: WireMessage) -> None:
        """Handle a message of the membership."""
        if isinstance(message, ForwardJoin | Shuffle) and sender not in self._neighbours:
            # Random walks pass only between neighbours, so tell the sender that it wrongly treats this process as one.
            self._port.send((sender,), Disconnect(False))
        match message:
            case Join():
                self._join(sender)
            case ForwardJoin():
                self._walk(sender, message)
            case Neighbour():
                self._neighbour(sender, message)
            case Answer(accepted, reserve):
                self._keep_in_reserve(reserve)
                self._answer(sender, accepted=accepted)
            case Disconnect():
                self._parted(sender, message)
            case Shuffle():
                self._shuffled(sender, message)
            case ShuffleReply(names):
                self._learn(names)
            case _:
                super().receive(sender, message)

    def _join(self, joiner: ProcessId) -> None:
        if not self.member:
            self._port.send((joiner,), Answer(False))
            return
        if joiner in self._neighbours:
            # The joiner has lost its state, or has returned before this process noticed the end of its old link.
            self._down(joiner)
        # The joiner will refuse any earlier request to become a neighbour. Forget that request, or the refusal would
        # close the link over which it joins.
        self._asked.pop(joiner, None)
        self._port.connect(joiner)
        self._port.send((joiner,), Answer(True, self._introductions(joiner)))
        others = [peer for peer in self._neighbours if peer != joiner]
        self._resume_rounds()
        self._add(joiner, joining=True)
        if others:
            self._port.send(others, ForwardJoin(joiner, self.parameters.walk, (self.name,)))

    def _walk(self, sender: ProcessId, message: ForwardJoin) -> None:
        """Pass a FORWARDJOIN on at random, or at the end of its walk ask the joiner to be a neighbour."""
        joiner = message.joiner
        hops = message.hops
        if joiner == self.name:
            return
        nexts = [peer for peer in self._neighbours if peer not in (sender, joiner)]
        if hops <= 0 or not nexts or len(message.path) > self.parameters.walk:
            if joiner not in self._neighbours and joiner not in self._asked:
                self._ask(joiner, high=True, route=(joiner, *message.path, self.name))
            return
        if hops == self.parameters.passive_walk:
            self._remember(joiner)
        self._port.send((self._one_of(nexts),), ForwardJoin(joiner, hops - 1, (*message.path, self.name)))

    def _neighbour(self, sender: ProcessId, message: Neighbour) -> None:
        """Accept a request to be neighbours if it has high priority or the active view has a free slot."""
        if sender in self._neighbours:
            self._port.send((sender,), Answer(True))
        elif self.member and (message.high or len(self._neighbours) < self.parameters.active):
            self._port.connect(sender)
            self._port.send((sender,), Answer(True))
            self._asked.pop(sender, None)
            self._add(sender, route=message.route, instead=message.instead)
        else:
            self._port.send((sender,), Answer(False))

    def _answer(self, sender: ProcessId, *, accepted: bool) -> None:
        """Handle the answer to this process's JOIN or NEIGHBOR."""
        if sender == self._contact:
            if not accepted:
                self._port.set_timer(JOIN_AGAIN_NS, JOIN_TIMER)
                return
            self._contact = None
            self._add(sender, joining=True)
            if not getattr(self.above, "transfers_state", False):
                self.settle()
            return
        wanted = sender in self._asked
        self._asked.pop(sender, None)
        if accepted:
            self._port.connect(sender)
            self._add(sender)
        elif wanted:
            self._port.disconnect(sender)
            self._refused[sender] = None
            self._fill()

    def _parted(self, sender: ProcessId, message: Disconnect) -> None:
        """Drop the neighbour `sender`, and look for another."""
        if message.gone:
            self._reserve = tuple(name for name in self._reserve if name != sender)
            self._passive.pop(sender, None)
            self._lost.pop(sender, None)
        if sender not in self._neighbours:
            return
        self._down(sender)
        if message.gone:
            self._resume_rounds()
        else:
            self._remember(sender)
            self._refused[sender] = None
        instead = message.instead
        is_new_peer = instead not in ("", self.name) and instead not in self._neighbours and instead not in self._asked
        if is_new_peer:
            self._ask(instead, high=not self._neighbours)
        elif not message.wait or not self._neighbours:
            self._fill()

    def _shuffled(self, sender: ProcessId, message: Shuffle) -> None:
        """Pass a SHUFFLE on at random, or at the end of its walk exchange names with its origin."""
        hops = message.hops - 1
        nexts = [peer for peer in self._neighbours if peer not in (sender, message.origin)]
        if hops > 0 and nexts:
            self._port.send((self._one_of(nexts),), Shuffle(message.origin, hops, message.names))
        elif message.origin != self.name:
            passive = list(self._passive)
            back = self._port.random.sample(passive, min(len(message.names), len(passive)))
            if back:
                self._port.send((message.origin,), ShuffleReply(tuple(back)))
            self._learn(message.names, back)

    # ------------------------------------------------------------------ links and time

    @override
    def link_down(self, peer: ProcessId) -> None:
        if peer == self._contact:
            self._port.set_timer(JOIN_AGAIN_NS, JOIN_TIMER)
            return
        known = peer in self._neighbours or peer in self._asked
        self._asked.pop(peer, None)
        self._passive.pop(peer, None)
        if known:
            if peer not in self._lost:
                self._resume_rounds()
            self._lost.pop(peer, None)
            if len(self._lost) >= self.parameters.passive:
                del self._lost[next(iter(self._lost))]
            self._lost[peer] = None
            if self._quiet < SEEKING_ROUNDS:
                self._seeking.restart()
        if peer in self._neighbours:
            self._down(peer)
            # The peer may be alive and may have reconnected meanwhile, so tell it that the two are no longer
            # neighbours.
            self._port.send((peer,), Disconnect(False))
        self._fill()

    @override
    def timer(self, timer: Timer) -> None:
        """Handle a timer: run a round of view maintenance, or retry the join."""
        if timer == JOIN_TIMER:
            self._join_again()
            return
        self._round += 1
        self._refused.clear()
        if self.member:
            self._seek_lost()
        if self.member and (self._quiet < self.parameters.quiet_rounds or not self._neighbours):
            self._fill()
            self._shuffle()
            if self._round % self.parameters.mix_every == 0:
                self._mix()
        self._quiet += 1
        self._awake = bool(self._lost) or self._quiet < self.parameters.quiet_rounds
        if self._awake:
            self._port.set_timer(self.parameters.round_ns, ROUND_TIMER)

    def _resume_rounds(self) -> None:
        """Restart or prolong the rounds of view maintenance, because a nearby member has joined or left."""
        self._quiet = 0
        if not self._awake:
            self._awake = True
            self._port.set_timer(self.parameters.round_ns, ROUND_TIMER)

    def _join_again(self) -> None:
        """Retry the join through another known peer if there is one, and otherwise through the original contact."""
        if self._contact is not None:
            known = [peer for peer in (*self._neighbours, *self._passive) if peer != self._contact]
            if known:
                peer = self._one_of(known)
                if peer in self._neighbours:
                    self._down(peer)
                self._contact = peer
            self.join(self._contact)

    def _shuffle(self) -> None:
        if not self._neighbours:
            return
        random = self._port.random
        of = self.parameters
        active = list(self._neighbours)
        passive = list(self._passive)
        self._sent = tuple(random.sample(passive, min(of.shuffle_passive, len(passive))))
        names = (self.name, *random.sample(active, min(of.shuffle_active, len(active))), *self._sent)
        self._port.send((self._one_of(active),), Shuffle(self.name, of.walk, names))

    def _mix(self) -> None:
        candidates = [peer for peer in self._passive if peer not in self._asked]
        if candidates and not self._asked and self._quiet < self.parameters.quiet_rounds:
            self._swap(self._one_of(candidates))

    def _swap(self, peer: ProcessId) -> None:
        """Ask `peer` to be a neighbour, in place of a current neighbour if the active view is full."""
        full = len(self._neighbours) >= self.parameters.active
        self._to_replace = self._dispensable() if full else ""
        self._ask(peer, high=True, instead=self._to_replace)

    def _seek_lost(self) -> None:
        candidates = [peer for peer in self._lost if peer not in self._asked]
        if self._seeking.is_due(self._port, has_lost_peers=bool(candidates)):
            self._swap(self._one_of(candidates))

    # ------------------------------------------------------------------ views

    def _add(
        self, peer: ProcessId, *, joining: bool = False, route: tuple[ProcessId, ...] = (), instead: ProcessId = ""
    ) -> None:
        """Add `peer` to the active view. If the view is full, drop a neighbour, and refer that one to `instead`."""
        self._passive.pop(peer, None)
        if peer in self._lost:
            # Two partitions have reconnected, so restart the rounds to mix their views.
            del self._lost[peer]
            self._resume_rounds()
        if peer in self._neighbours:
            return
        if len(self._neighbours) >= self.parameters.active:
            to_replace = self._to_replace
            if to_replace in self._neighbours and not self.is_pinned(to_replace):
                self._part(to_replace, Disconnect(False, "", True))
            else:
                self._part(self._dispensable(), Disconnect(False, instead or peer))
        self._to_replace = ""
        self._up(peer, joining=joining, route=route)

    def _dispensable(self) -> ProcessId:
        """Choose a random neighbour to disconnect. One in a long transfer is chosen only if all neighbours are."""
        return self._one_of([peer for peer in self._neighbours if not self.is_pinned(peer)] or self._neighbours)

    def _part(self, peer: ProcessId, disconnect: Disconnect) -> None:
        self._port.send((peer,), disconnect)
        self._down(peer)
        self._port.disconnect(peer)
        self._remember(peer)

    def _fill(self) -> None:
        """Ask passive peers until there will be enough neighbours, or none is left to ask in this round."""
        if not self.member:
            return
        while len(self._neighbours) + len(self._asked) < self.parameters.active:
            candidates = [peer for peer in self._passive if peer not in self._refused and peer not in self._asked]
            if not candidates:
                break
            self._ask(self._one_of(candidates), high=not self._neighbours)
        if not self._neighbours and not self._asked:
            untried = [peer for peer in dict.fromkeys((*self._reserve, *self._lost)) if peer not in self._refused]
            for peer in untried[: self.parameters.active]:
                self._refused[peer] = None
                self._ask(peer, high=True)

    def _ask(self, peer: ProcessId, *, high: bool, route: tuple[ProcessId, ...] = (), instead: ProcessId = "") -> None:
        self._asked[peer] = None
        self._port.connect(peer)
        self._port.send((peer,), Neighbour(high, route, instead))

    def _remember(self, peer: ProcessId, sent: Iterable[ProcessId] = ()) -> None:
        """Add `peer` to the passive view. If the view is full, evict a name that was just `sent`, or a random one."""
        passive = self._passive
        if peer == self.name or peer in self._neighbours or peer in passive:
            return
        if len(passive) >= self.parameters.passive:
            first = next((name for name in sent if name in passive), None)
            del passive[self._one_of(passive) if first is None else first]
        passive[peer] = None

    def _learn(self, names: Iterable[ProcessId], sent: Iterable[ProcessId] | None = None) -> None:
        sent = self._sent if sent is None else sent
        for name in names:
            self._remember(name, sent)

    def _one_of(self, names: Iterable[ProcessId]) -> ProcessId:
        choices = list(names)
        return choices[int(self._port.random.random() * len(choices))]

    standing = Overlay.standing | {"passive"}

    @override
    def tables(self) -> dict[str, int]:
        return {
            **super().tables(),
            "passive": len(self._passive),
            "lost": len(self._lost),
            "asked": len(self._asked),
        }
