"""The base of the membership layers that know only a part of the group: a view of neighbours over session links.

`Overlay` owns the set of neighbours and the state of the join, and reports changes to the dissemination layer.
`hyparview` and `arcs` decide who the neighbours are. Invariant: the relation of neighbours is symmetric, apart from
messages in transit.
"""

from collections.abc import Callable, Sequence
from typing import ClassVar, Final, override

from causalcast.model import MembershipChanged, NotAMemberError, ProcessId
from causalcast.protocols.layers import Membership
from causalcast.protocols.port import Port

DEFAULT_SIZE = 10_000
"""The default expected group size, which is the size that Dias 2020 and Nédelec 2018 are designed for."""

RESERVE: Final = 8
"""The number of recent joiners that a contact lists for a new one, as fallbacks if it loses all neighbours."""

LONGEST_WAIT: Final = 10
"""The most rounds between two attempts of a process to reach a lost peer."""


class SeekingSchedule:
    """The backoff schedule by which a process retries its lost peers, so that a partitioned overlay merges again.

    The waits double up to `LONGEST_WAIT`. A partition makes many processes lose peers in the same round, and they
    would all try in the same rounds too. So each shortens one wait at random, and they take turns from then on.
    """

    __slots__ = ("_is_shifted", "_rounds_left", "_wait")

    def __init__(self) -> None:
        self.restart()

    def restart(self) -> None:
        """Reset the backoff because a peer was lost, so that the next maintenance round tries to reach a lost peer."""
        self._rounds_left = 1
        self._wait = 1
        self._is_shifted = False

    def is_due(self, port: Port, *, has_lost_peers: bool) -> bool:
        """Count one round, and return whether to try to reach a lost peer in it."""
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
    """The base of the membership layers with a partial view. Links are mutual, apart from messages in flight.

    A join is complete when its contact has answered or, if the dissemination above transfers state, with that state.
    """

    __slots__ = ("_neighbours", "_port", "_reserve", "group", "is_transferring", "joining", "member", "name", "route")

    def __init__(self, port: Port, group: str = "") -> None:
        self.group = group
        self.name = port.name
        self._port = port
        self._neighbours: dict[ProcessId, None] = {}
        self._reserve: tuple[ProcessId, ...] = ()
        """Fallback contacts: the members that joined just before this process or via this process. See `RESERVE`."""
        self.member = True
        """Whether this process is currently a member. One that joins through no contact is the group's first member."""
        self.joining: ProcessId | None = None
        """During `neighbour_up`, the new neighbour if either process is joining the group through the other."""
        self.route: tuple[ProcessId, ...] = ()
        """During `neighbour_up`, a route from this process to the new neighbour through other members, if known."""
        self.is_transferring: Callable[[ProcessId], bool] | None = None
        """Returns whether the link to a peer is in a long transfer, which a new link would repeat. The host sets it."""

    def is_pinned(self, peer: ProcessId) -> bool:
        """Whether the link to `peer` is in a long transfer, and so should not be dropped if another can be."""
        return self.is_transferring is not None and self.is_transferring(peer)

    @property
    @override
    def neighbours(self) -> Sequence[ProcessId]:
        return tuple(self._neighbours)

    def check_member(self) -> None:
        """Raise `NotAMemberError` if this process has not finished joining the group, or has left it."""
        if not self.member:
            raise NotAMemberError(f"{self.name!r} is not a member now: wait until its join is complete")

    def settle(self) -> None:
        """Mark the join as complete, and announce to the application that this process is a member."""
        if not self.member:
            self.member = True
            self._port.announce(MembershipChanged(joined=(self.name,)))

    def rest(self) -> None:
        """Suspend maintenance rounds until a member joins or leaves. Call it before `start`, for a prebuilt overlay."""

    def adopt(
        self, view: Sequence[ProcessId], incoming: Sequence[ProcessId], anybody: Callable[[int], list[ProcessId]]
    ) -> None:
        """Install this process's view of a prebuilt overlay. Each member calls it after `start`, before any broadcast.

        `incoming` are the members that have this process in their views. `anybody(n)` draws n random members, as
        fallback peers.
        """
        # Treat the initial links like a joiner's link to its contact. Nothing was broadcast yet, so they cannot violate
        # causal order and need no handshake.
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
        """Return the fallback contacts for `joiner`, and add `joiner` to the list for later joiners."""
        names = tuple(name for name in self._reserve if name != joiner)
        self._keep_in_reserve((joiner,))
        return names[-RESERVE:]

    def _keep_in_reserve(self, names: tuple[ProcessId, ...]) -> None:
        if names:
            self._reserve = tuple(dict.fromkeys((*self._reserve, *names)))[-2 * RESERVE :]

    standing: ClassVar[frozenset[str]] = frozenset({"neighbours", "lost"})

    @override
    def tables(self) -> dict[str, int]:
        """Return the number of entries in each internal table, by name."""
        return {"neighbours": len(self._neighbours)}

    def _up(self, peer: ProcessId, *, joining: bool = False, route: tuple[ProcessId, ...] = ()) -> None:
        self._neighbours[peer] = None
        self.joining = peer if joining else None
        # Remove cycles from the route. A random walk can pass a process twice, and a control message would circle there
        # forever.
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
    """Return the route `way` with its cycles removed."""
    passed: dict[ProcessId, None] = {}
    for name in way:
        if name in passed:
            names = list(passed)
            passed = dict.fromkeys(names[: names.index(name) + 1])
        else:
            passed[name] = None
    return tuple(passed)
