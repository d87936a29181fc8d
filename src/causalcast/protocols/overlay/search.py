"""The search for a route of safe links between two processes that have just become neighbours (Dias 2020, DISCOVERY).

Dias 2020 floods the whole overlay from one end, and back from the other. Here both ends flood at once, and only so far
that each reaches about `REACH` processes; a process that both floods reach knows a route. Two random sets of that size
out of 10,000 have about six in common, and about a thousand messages are sent instead of twice the links of the
overlay.

| Printed | Here |
|---|---|
| algorithm 2, line 22, and algorithm 4, line 17: each end floods | `Search.begin` |
| algorithm 3, flood; algorithm 4, receive DISCOVERY | `Search.seek` |
| traversals | `Search.traversals` |

Asking the other end for its counts instead (see `safelinks`) costs two messages with a count per recently active
origin. That is less than the thousand messages, in bytes too, unless there are thousands of origins. So with fewer than
`FEW_ORIGINS` there is no search, and the handshake over safe links serves only the links whose route the membership
knows.

A search that `floods` has no limit of hops, as printed. It costs up to four messages for each link of the overlay.
"""

from collections.abc import Collection
from typing import Final

from causalcast.model import ProcessId
from causalcast.protocols.overlay.membership.partial_view import without_loops
from causalcast.protocols.port import Port, WireMessage

FEW_ORIGINS: Final = 1_000
"""The fewest active origins for which a route search costs less than asking a new neighbour for its message counts."""

REACH: Final = 250
"""The approximate number of processes that each end of a route search reaches."""

FLOOD_HOPS: Final = 2**30
"""The hop limit of a route search that floods the whole overlay, which is effectively unlimited."""

SEARCHES: Final = 512
"""The number of recent route searches whose paths a process remembers (`traversals` in the paper).

A flooding search evicts no entry, since a flood ends only because processes remember it.
"""

FORGET_NS: Final = 30_000_000_000
"""The time after which a process forgets a route search. It may be remembered for up to twice as long."""

SEARCH_TIMER: Final = "search.age"


class Seek(WireMessage, frozen=True, array_like=True, gc=False, tag=126):
    """A probe that spreads from one end of a new link, to find a route of safe links to the other end."""

    opener: str
    number: int
    target: str
    hops: int
    path: tuple[str, ...]
    """The processes that the probe has visited, from the end that started it to the sender."""


class Help(WireMessage, frozen=True, array_like=True, gc=False, omit_defaults=True, tag=127):
    """Asks the other end of a new link to search from its side too for a route of safe links between the two."""

    number: int
    floods: bool = False


class Found(WireMessage, frozen=True, array_like=True, gc=False, tag=128):
    """Tells the process that opens a link about a route of safe links to `target`."""

    number: int
    target: str
    path: tuple[str, ...]


class Search:
    """The route searches that pass through one process. An argument `safe` lists its neighbours with safe links."""

    __slots__ = ("_forgetting", "_port", "traversals")

    def __init__(self, port: Port) -> None:
        self._port = port
        self.traversals: dict[tuple[ProcessId, int], dict[ProcessId, tuple[ProcessId, ...]]] = {}
        """For each route search, by initiator and number, the path from each end of the new link to this process."""
        self._forgetting: list[tuple[ProcessId, int]] | None = None
        """The route searches to forget when the expiry timer fires; `None` while that timer is not set."""

    @staticmethod
    def pays(origins: int) -> bool:
        """Whether a route search costs less than asking the new neighbour for the counts of `origins` origins."""
        return origins >= FEW_ORIGINS

    def begin(
        self, opener: ProcessId, number: int, target: ProcessId, safe: Collection[ProcessId], *, floods: bool = False
    ) -> Found | None:
        """Start a route search from this end of a new link. Return a route if this process opens it and has one."""
        return self.seek(Seek(opener, number, target, FLOOD_HOPS if floods else _hops(len(safe)), ()), None, safe)

    def seek(self, message: Seek, sender: ProcessId | None, safe: Collection[ProcessId]) -> Found | None:
        """Record and forward a probe of a route search. Pass a completed route to the process that opens the link."""
        me = self._port.name
        path = (*message.path, me)
        end = path[0]
        key = (message.opener, message.number)
        ways = self.traversals.get(key)
        if ways is None:
            if len(self.traversals) >= SEARCHES and message.hops <= REACH:
                del self.traversals[next(iter(self.traversals))]
            ways = {}
            self.traversals[key] = ways
            self._forget_later()
        if end in ways or me in message.path:
            return None
        ways[end] = path
        if message.opener in ways and message.target in ways:
            way = without_loops((*ways[message.opener], *reversed(ways[message.target][:-1])))
            found = Found(message.number, message.target, way)
            if message.opener == me:
                return found
            self._port.send((message.opener,), found)
        elif message.hops > 0:
            nexts = [peer for peer in safe if peer != sender]
            if nexts:
                onward = Seek(message.opener, message.number, message.target, message.hops - 1, path)
                self._port.send(nexts, onward)
        return None

    def _forget_later(self) -> None:
        if self._forgetting is None:
            self._forgetting = list(self.traversals)
            self._port.set_timer(FORGET_NS, SEARCH_TIMER)

    def forget(self) -> None:
        """Drop the route searches that were already known when the expiry timer was set."""
        for key in self._forgetting or ():
            self.traversals.pop(key, None)
        self._forgetting = None
        if self.traversals:
            self._forget_later()


def _hops(degree: int) -> int:
    """Return how many hops a search needs to reach `REACH` processes, if each has `degree` neighbours."""
    reached = degree
    hops = 1
    while reached < REACH and hops < REACH and degree > 1:
        reached *= max(degree - 1, 1)
        hops += 1
        if degree == 2:
            reached += 2
    return hops
