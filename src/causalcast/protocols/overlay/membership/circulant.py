"""A fixed overlay in which each member's neighbours are 1, 2, 4, ... positions before and after it in the roster.

All members know each other, as the orderings with tags require. A tree over these neighbours sends each message n - 1
times in total, and no process sends it more than a few times. Two members are at most about log2(n) / 2 hops apart.
"""

from causalcast.model import Roster
from causalcast.protocols.membership.static import StaticMembership
from causalcast.protocols.port import Port


class CirculantMembership(StaticMembership):
    """A static membership whose neighbours are at power-of-two distances on the ring of the roster."""

    __slots__ = ()

    def __init__(self, port: Port, roster: Roster) -> None:
        super().__init__(port, roster)
        size = len(roster)
        slot = roster.slot(port.name)
        steps = [1 << power for power in range(size.bit_length()) if 1 << power < size]
        slots = {(slot + sign * step) % size for step in steps for sign in (1, -1)} - {slot}
        self._neighbours = tuple(roster.names[neighbour] for neighbour in sorted(slots))
