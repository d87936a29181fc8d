"""VCube: a static membership organised as a virtual hypercube, of any number of members.

Source: de Araujo 2019, section 2.4. A member's number is its slot in the roster; see `hypercube` for the arithmetic.
The neighbours of a process are the first correct member of each of its clusters, log2(N) of them.

Trees skip suspected members. Suspicions come from the host (`suspect`), or from VCube's own failure detector
(`DiagnosedVCube`) where a stack has it. Each process keeps the set of the trusted members, and a cache of the first
member of each cluster. It has no table of all members.
"""

from collections.abc import Sequence
from typing import override

from causalcast.model import NotAMemberError, ProcessId, ProtocolViolationError, Roster
from causalcast.protocols.layers import Membership
from causalcast.protocols.port import Port
from causalcast.protocols.vcube.incarnations import columns_of
from causalcast.protocols.vcube.topology.hypercube import dimension, everyone, first_child, height


class VCube(Membership):
    """One process's view of the virtual hypercube: its clusters, the first trusted member of each, and the trees."""

    __slots__ = (
        "_children",
        "_destinations",
        "_port",
        "columns",
        "correct",
        "dimension",
        "name",
        "roster",
        "slot",
        "slots",
        "suspects",
    )

    def __init__(self, port: Port, roster: Roster) -> None:
        self._port = port
        self.name = port.name
        self.roster = roster
        self.slots = roster.slots
        """The index of each member in the roster, for reading only."""
        self.columns = columns_of(roster)
        self.slot = roster.slot(port.name)
        self.dimension = dimension(len(roster))
        self.correct = everyone(len(roster))
        """The bit set of the members that are not suspected."""
        self.suspects = 0
        """How many members are suspected."""
        self._children: tuple[int, ...] | None = None
        self._destinations: dict[int, tuple[ProcessId, ...]] = {}

    @property
    @override
    def neighbours(self) -> Sequence[ProcessId]:
        return self.destinations(self.dimension)

    def slot_of(self, peer: ProcessId) -> int:
        """Return the slot of a sender. Raises `ProtocolViolationError` for a non-member, or for this process itself."""
        slot = self.slots.get(peer, self.slot)
        if slot == self.slot:
            raise ProtocolViolationError(f"{peer!r} is no other member of this group")
        return slot

    def cluster(self, slot: int) -> int:
        """The hypercube cluster of this process that contains the member at the roster index `slot`."""
        return (self.slot ^ slot).bit_length()

    def block(self, s: int) -> int:
        """The set of all members of the hypercube cluster `s`."""
        half = 1 << s - 1
        return ((1 << half) - 1) << ((self.slot ^ half) & -half)

    def children(self) -> tuple[int, ...]:
        """For each hypercube cluster, its first unsuspected member, or -1 if it has none."""
        if self._children is None:
            self._children = self.firsts(-1)
        return self._children

    def firsts(self, members: int) -> tuple[int, ...]:
        """For each hypercube cluster, its first unsuspected member among `members`, or -1 if it has none."""
        present = self.correct & members
        found = (first_child(self.slot, s, present) for s in range(1, self.dimension + 1))
        return tuple(-1 if child is None else child for child in found)

    def destinations(self, span: int) -> tuple[ProcessId, ...]:
        """Return this process's children in a broadcast tree in which it must reach its first `span` clusters."""
        found = self._destinations.get(span)
        if found is None:
            names = self.roster.names
            found = tuple(names[child] for child in self.children()[:span] if child >= 0)
            self._destinations[span] = found
        return found

    def height(self, root: int) -> int:
        """Return how many hypercube clusters this process serves in the tree of `root`, if neither is suspected."""
        if self.correct & self.correct + 1 == 0 and self.correct.bit_length() == 1 << self.dimension:
            away = self.slot ^ root
            return (away & -away).bit_length() - 1 if away else self.dimension
        return height(self.slot, root, self.dimension, self.correct | 1 << self.slot)

    @override
    def suspect(self, peer: ProcessId) -> None:
        """Leave the suspected `peer` out of all broadcast trees. Each protocol documents a wrong suspicion's cost."""
        self._mark(self._other(peer), correct=False)

    @override
    def trust(self, peer: ProcessId) -> None:
        """The suspicion was wrong: `peer` has its position in trees again."""
        self._mark(self._other(peer), correct=True)

    def _other(self, peer: ProcessId) -> int:
        slot = self.roster.slot(peer)
        if slot == self.slot:
            raise NotAMemberError(f"{peer!r} cannot suspect itself: name another member")
        return slot

    def _mark(self, slot: int, *, correct: bool) -> None:
        bit = 1 << slot
        if bool(self.correct & bit) == correct:
            return
        self.correct ^= bit
        self.suspects += -1 if correct else 1
        self._children = None
        self._destinations.clear()
        peer = self.roster.names[slot]
        if correct:
            self.above.neighbour_up(peer)
        else:
            self.above.neighbour_down(peer)
