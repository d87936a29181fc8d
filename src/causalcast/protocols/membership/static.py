"""Static full membership: everyone is known from the start, and stays."""

from collections.abc import Sequence
from typing import override

from causalcast.model import ProcessId, Roster
from causalcast.protocols.layers import Membership
from causalcast.protocols.port import Port


class StaticMembership(Membership):
    """A fixed membership, in which every other member of the roster is a neighbour."""

    __slots__ = ("_neighbours", "name", "roster")

    def __init__(self, port: Port, roster: Roster) -> None:
        self.name = port.name
        self.roster = roster
        self._neighbours = roster.others(port.name)

    @property
    @override
    def neighbours(self) -> Sequence[ProcessId]:
        return self._neighbours
