"""Spray: partial views that grow and shrink with the logarithm of the group, without anybody knowing its size.

Source: Nédelec 2018, section 4, after Nedelec, Tanke, Frey, Molli and Mostefaoui, "An adaptive peer-sampling protocol
for building networks of browsers" (World Wide Web, 2017). A joiner's contact has each of its arcs' ends take an arc to
the joiner, so a view of about ln(n) arcs grows with n. In each round a process and the end of its oldest arc exchange
half of their views; a name may come twice, and stays: the number of arcs is what adapts. Half of the views' arcs change
hands in an exchange, and no arc comes or goes by it. Per process: its arcs, and whose arcs lead here.

| Nédelec 2018, which has no listing | Here |
|---|---|
| two processes exchange | `_partner`, `Arcs._round` |
| each gives away half of its view | `_sample` |
| each removes what it gave, and adds what it got | `Arcs._trade` |

When a peer is lost each arc to it is replaced by a second one to another neighbour, but for one in |view| of them: the
inverse of what a join adds. Samples and partners leave links out that are not safe (as the authors' simulation does).

Spray assumes that a joiner's contact is a random member. On sockets it is one of a few seeds, which are in each other's
views: each join would enlarge the views that the next joins copy. So with `seeds=True`, which the host on sockets sets,
a contact has a random neighbour introduce the joiner to its own view. That is one hop and no walk along arcs, because
the arcs of joiners all lead back to the seeds.

Spray also assumes that whoever leaves has lived long enough to own a whole view. A short job brings a view's worth of
arcs and takes one away, so each such job would make the overlay denser, and all later joins would copy the larger
views. With `seeds=True`, three rules keep the size of views from drifting with a group's age:

* An arc that was taken for a joiner is not replaced, unless an exchange has moved it. For example, the view (b, c)
  becomes (b, c, job), and (b, c) again when the job ends. The printed rule would mostly leave (b, c, b) or (b, c, c).
* Any other lost arc is replaced if, and only if, the view has fewer than `ENOUGH_ARCS`.
* A join copies neither doubled arcs nor those just taken for other joiners, which pile up at the seeds in a burst.
  If fewer than `FEWEST_INTRODUCTIONS` arcs remain, other neighbours take their place.

Views thus grow with ln(n) while members join one by one. A quick burst of joins, or the replacement of most members,
leaves two to five arcs in each.

On a congested link, an exchange can take longer than a round. With `seeds=True`, the next exchange waits for its end,
or until the link counts as failed after `REPLY_NS`.

The end of an arc may be behind NAT, so that its new owner cannot dial it. That arc goes back to the member that
gave it away, whose link still lingers: it may be the only arc between two parts of the group.
"""

from collections.abc import Sequence
from typing import ClassVar, Final, override

from causalcast.model import ProcessId, Roster
from causalcast.protocols.overlay.membership.arcs import ENOUGH_ARCS, ArcParameters, Arcs, Introduce
from causalcast.protocols.port import Port, Timer

GIVERS_TIMER: Final = "spray.givers"

FEWEST_INTRODUCTIONS: Final = ENOUGH_ARCS - 1
"""The fewest members to introduce a joiner to, so that with its contact it has `ENOUGH_ARCS` view entries."""


class Spray(Arcs):
    """One process's Spray view, oldest entry first, so that an entry's position gives its age."""

    __slots__ = ("_givers", "_joiners", "_view")

    timers: ClassVar[tuple[str, ...]] = (*Arcs.timers, GIVERS_TIMER)

    DEPLOYED: ClassVar = {"seeds": True}
    """The values of this layer's parameters when it runs on sockets, see `parameters.deployed`."""

    def __init__(
        self, port: Port, roster: Roster, parameters: ArcParameters | None = None, *, seeds: bool = False
    ) -> None:
        """Create the view. `seeds` says that joiners contact a few seed members instead of random ones."""
        super().__init__(port, parameters or ArcParameters(), roster.group)
        self.uses_socket_rules = seeds
        self._view: list[ProcessId] = []
        self._givers: dict[ProcessId, dict[ProcessId, None]] = {}
        """For each neighbour gained by a view exchange in the last `linger_ns`, the peers that supplied its entries."""
        self._joiners: dict[ProcessId, None] = {}
        """If joins go through seed members, the joiners whose entry in this view has not been exchanged since."""

    @override
    def link_down(self, peer: ProcessId) -> None:
        for giver in self._givers.get(peer, ()):
            self._remove(peer)
            self._port.send((giver,), Introduce(peer))
        super().link_down(peer)

    @override
    def timer(self, timer: Timer) -> None:
        """Handle a timer: forget which peers supplied a new view entry, or defer to `Arcs`."""
        if isinstance(timer, tuple) and timer[0] == GIVERS_TIMER:
            self._givers.pop(timer[1], None)
        else:
            super().timer(timer)

    @override
    def _down(self, peer: ProcessId) -> None:
        if self._givers.pop(peer, None):
            self._port.cancel_timer((GIVERS_TIMER, peer))
        super()._down(peer)

    @override
    def _ends_for(self, joiner: ProcessId) -> list[ProcessId]:
        ends = super()._ends_for(joiner)
        if not self.uses_socket_rules:
            return ends
        ends = [peer for peer in dict.fromkeys(ends) if peer not in self._joiners]
        others = [peer for peer in self._neighbours if peer != joiner and peer not in ends]
        lacking = max(FEWEST_INTRODUCTIONS - len(ends), 0)
        return ends + self._port.random.sample(others, min(lacking, len(others)))

    @override
    def _introduced(self, sender: ProcessId, message: Introduce) -> None:
        super()._introduced(sender, message)
        if self.uses_socket_rules and message.joiner in self._view:
            self._joiners[message.joiner] = None

    @override
    def _take_from(self, partner: ProcessId, name: ProcessId) -> None:
        # Remember for a fixed time which partner supplied the entry, to return it if the dial fails. The link's
        # handshake is no proof of success, since a peer behind NAT can complete it.
        if self.uses_socket_rules and name != self.name and name not in self._neighbours:
            self._givers[name] = {}
            self._port.set_timer(self.parameters.linger_ns, (GIVERS_TIMER, name))
        if name in self._givers and name != partner:
            self._givers[name][partner] = None
        super()._take_from(partner, name)

    @override
    def _arcs(self) -> Sequence[ProcessId]:
        return self._view

    @override
    def _add(self, peer: ProcessId) -> None:
        self._view.append(peer)

    @override
    def _remove(self, peer: ProcessId) -> bool:
        if peer not in self._view:
            return False
        self._view.remove(peer)
        self._joiners.pop(peer, None)
        return True

    @override
    def _failed(self, peer: ProcessId) -> None:
        lost = self._view.count(peer)
        self._view = [name for name in self._view if name != peer]
        if peer in self._joiners:
            del self._joiners[peer]
        elif self._view:
            self._replace(lost)
        if not self._view and self._theirs:
            self._take(self._one_of(tuple(self._theirs)), ())

    def _replace(self, lost: int) -> None:
        """Compensate for `lost` removed view entries by duplicating remaining ones."""
        size = len(self._view) + lost
        for _ in range(lost):
            is_replaced = (
                len(self._view) < ENOUGH_ARCS if self.uses_socket_rules else self._port.random.random() >= 1 / size
            )
            if is_replaced:
                self._view.append(self._one_of(self._view))

    @override
    def _partner(self) -> ProcessId | None:
        return next((peer for peer in self._view if self._usable(peer)), None)

    @override
    def _sample(self, partner: ProcessId, *, reply: bool) -> list[ProcessId]:
        half = (len(self._view) + 1) // 2
        usable = [peer for peer in self._view if self._usable(peer)]
        if reply:
            # Leave out the view entries that are offered in a concurrent exchange. Handing them over twice would
            # duplicate them, the more often the higher the latency.
            for name in self._on_offer:
                if name in usable:
                    usable.remove(name)
            return self._port.random.sample(usable, min(half, len(usable)))
        usable.remove(partner)
        return [partner, *self._port.random.sample(usable, min(half - 1, len(usable)))]
