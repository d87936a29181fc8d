"""The base of the membership layers that know only a part of the group: a view of neighbours over session links.

`Overlay` owns the set of neighbours and the state of the join, and reports changes to the dissemination layer.
`hyparview` and `arcs` decide who the neighbours are. Invariant: the relation of neighbours is symmetric, apart from
messages in transit.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, ClassVar, Final

from causalcast.model import MembershipChanged, NotAMemberError
from causalcast.protocols.layers import Membership

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from causalcast.model import ProcessId
    from causalcast.protocols.port import Port

DEFAULT_SIZE = 10_000
"""How many members to expect where nothing is said: the size that Dias 2020 and Nédelec 2018 are made for."""

RESERVE: Final = 8
"""A contact names so many of its latest joiners to the next, which turns to them if it loses all its neighbours."""

LONGEST_WAIT: Final = 10
"""At most so many rounds pass between two attempts of a process to reach a lost peer."""


class SeekingSchedule:
    """In which rounds a process tries to reach one of its lost peers, so that a partitioned overlay merges again.

    The waits double up to `LONGEST_WAIT`. A partition makes many processes lose peers in the same round, and they
    would all try in the same rounds too. So each shortens one wait at random, and they take turns from then on.
    """

    __slots__ = ("_is_shifted", "_rounds_left", "_wait")

    def __init__(self) -> None:
        self.restart()

    def restart(self) -> None:
        """A peer was lost: try in the next round."""
        self._rounds_left = 1
        self._wait = 1
        self._is_shifted = False

    def is_due(self, port: Port, *, has_lost_peers: bool) -> bool:
        """Count one round, and return whether to make an attempt in it."""
        if self._rounds_left > 1 or not has_lost_peers:
            self._rounds_left = max(self._rounds_left - 1, 1)
            return False
        if self._wait == LONGEST_WAIT and not self._is_shifted:
            self._is_shifted = True
            self._rounds_left = 1 + int(port.random.random() * LONGEST_WAIT)
        else:
            self._wait = min(2 * self._wait, LONGEST_WAIT)
            self._rounds_left = self._wait
        return True


class Overlay(Membership):
    """Neighbourhood is mutual: whoever has a neighbour is one of its neighbours, but for what is under way.

    A join is complete when its contact has answered or, if the dissemination above transfers state, with that state.
    """

    __slots__ = ("_neighbours", "_port", "_reserve", "group", "is_transferring", "joining", "member", "name", "route")

    def __init__(self, port: Port, group: str = "") -> None:
        self.group = group
        self.name = port.name
        self._port = port
        self._neighbours: dict[ProcessId, None] = {}
        self._reserve: tuple[ProcessId, ...] = ()
        """The members that joined just before this process, or through it; see `RESERVE`."""
        self.member = True
        """Whether this process is a member now: one that knows nobody and joins nobody is the first."""
        self.joining: ProcessId | None = None
        """While `neighbour_up` runs: that neighbour if one of the two joins the group through the other."""
        self.route: tuple[ProcessId, ...] = ()
        """While `neighbour_up` runs: a way to that neighbour over others, from here to there, if one is known."""
        self.is_transferring: Callable[[ProcessId], bool] | None = None
        """A host on sockets says by this whether a link is amid a long transfer, which another link would repeat."""

    def is_pinned(self, peer: ProcessId) -> bool:
        """Whether the link to `peer` is to stay for now, where there is a choice."""
        return self.is_transferring is not None and self.is_transferring(peer)

    @property
    def neighbours(self) -> Sequence[ProcessId]:
        return tuple(self._neighbours)

    def check_member(self) -> None:
        """Raise `NotAMemberError` before the join is complete and after the leave."""
        if not self.member:
            raise NotAMemberError(f"{self.name!r} is not a member now: wait until its join is complete")

    def settle(self) -> None:
        """The join is complete."""
        if not self.member:
            self.member = True
            self._port.announce(MembershipChanged(joined=(self.name,)))

    def rest(self) -> None:
        """Called before `start` where the overlay is given: no rounds are needed until a member comes or goes."""

    def adopt(
        self, view: Sequence[ProcessId], incoming: Sequence[ProcessId], anybody: Callable[[int], list[ProcessId]]
    ) -> None:
        """Take a position in a given overlay; called at all members after `start` and before any broadcast.

        `incoming` have this process in their views. `anybody` draws so many members, for peers kept in reserve.
        """
        # Nothing was broadcast yet, so each link is safe at once, like that of a joiner to its contact.
        self.member = False
        for peer in dict.fromkeys((*view, *incoming)):
            self._port.connect(peer)
            self._up(peer, joining=True)
        self.member = True

    def switch_neighbour(self, peer: ProcessId) -> None:
        """Replace `peer` by another neighbour (Dias 2020, SWITCH_NEIGHBOUR); where there is no other, keep it."""

    def meet(self, peer: ProcessId) -> None:
        """Make a neighbour of `peer`, a member that the host has found, and that may be in another partition."""

    def _introductions(self, joiner: ProcessId) -> tuple[ProcessId, ...]:
        """The reserve for a joiner, which becomes part of that of the next."""
        names = tuple(name for name in self._reserve if name != joiner)
        self._keep_in_reserve((joiner,))
        return names[-RESERVE:]

    def _keep_in_reserve(self, names: tuple[ProcessId, ...]) -> None:
        if names:
            self._reserve = tuple(dict.fromkeys((*self._reserve, *names)))[-2 * RESERVE :]

    standing: ClassVar[frozenset[str]] = frozenset({"neighbours", "lost"})

    def tables(self) -> dict[str, int]:
        """Sizes of its tables."""
        return {"neighbours": len(self._neighbours)}

    def _up(self, peer: ProcessId, *, joining: bool = False, route: tuple[ProcessId, ...] = ()) -> None:
        self._neighbours[peer] = None
        self.joining = peer if joining else None
        # A random walk can pass a process twice, and a control message would circle there for ever.
        self.route = without_loops(route)
        self.above.neighbour_up(peer)
        self.joining = None
        self.route = ()

    def _down(self, peer: ProcessId) -> None:
        del self._neighbours[peer]
        self.above.neighbour_down(peer)

    def _retire(self) -> None:
        self.member = False
        self._port.announce(MembershipChanged(left=(self.name,)))
        self._port.retire()


def without_loops(way: tuple[ProcessId, ...]) -> tuple[ProcessId, ...]:
    """`way` without the parts that return to a process it has passed."""
    passed: dict[ProcessId, None] = {}
    for name in way:
        if name in passed:
            names = list(passed)
            passed = dict.fromkeys(names[: names.index(name) + 1])
        else:
            passed[name] = None
    return tuple(passed)
