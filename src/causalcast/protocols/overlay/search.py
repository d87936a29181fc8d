"""The search for a way of safe links between two processes that have just become neighbours (Dias 2020, DISCOVERY).

Dias 2020 floods the whole overlay from one end, and back from the other. Here both ends flood at once, and only so far
that each reaches about `REACH` processes; a process that both floods reach knows a way. Two random sets of that many
out of 10,000 have about six in common, and about a thousand messages are sent instead of twice the links of the
overlay.

| Printed | Here |
|---|---|
| algorithm 2, line 22, and algorithm 4, line 17: each end floods | `Search.begin` |
| algorithm 3, flood; algorithm 4, receive DISCOVERY | `Search.seek` |
| traversals | `Search.traversals` |

To ask the other end what it has instead (see `safelinks`) costs two messages with a count per recently active origin:
less, in bytes too, than those thousand messages, unless the origins are thousands. So with fewer than `FEW_ORIGINS`
nothing is searched for, and the exchange over safe ways serves the links whose way the membership knows.

A search that `floods` has no limit of hops, as printed. It costs up to four messages for each link of the overlay.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from causalcast.protocols.overlay.membership.partial_view import without_loops
from causalcast.protocols.port import WireMessage

if TYPE_CHECKING:
    from collections.abc import Collection

    from causalcast.model import ProcessId
    from causalcast.protocols.port import Port

FEW_ORIGINS: Final = 1_000
"""With fewer origins heard of lately the other end is asked what it has, without a search."""

REACH: Final = 250
"""How many processes each end of a search reaches, about."""

FLOOD_HOPS: Final = 2**30
"""The hops of a search that floods."""

SEARCHES: Final = 512
"""Of so many searches a process remembers where they came from (`traversals` of the print), the latest. A flood
displaces none: only being remembered ends it.
"""

FORGET_NS: Final = 30_000_000_000
"""After this time, and at most twice as long, a search is forgotten."""

SEARCH_TIMER: Final = "search.age"


class Seek(WireMessage, frozen=True, array_like=True, gc=False, tag=126):
    """One end's search, on its way out."""

    opener: str
    number: int
    target: str
    hops: int
    path: tuple[str, ...]
    """From one end to the sender."""


class Help(WireMessage, frozen=True, array_like=True, gc=False, omit_defaults=True, tag=127):
    """The opener asks the other end of the new link to search too."""

    number: int
    floods: bool = False


class Found(WireMessage, frozen=True, array_like=True, gc=False, tag=128):
    """Tells the opener of a way of safe links to `target`."""

    number: int
    target: str
    path: tuple[str, ...]


class Search:
    """The searches that pass through one process. Methods get `safe`, the neighbours to which its links are safe."""

    __slots__ = ("_forgetting", "_port", "traversals")

    def __init__(self, port: Port) -> None:
        self._port = port
        self.traversals: dict[tuple[ProcessId, int], dict[ProcessId, tuple[ProcessId, ...]]] = {}
        """By opener and number of a search, the way from each of its ends to this process."""
        self._forgetting: list[tuple[ProcessId, int]] | None = None
        """The searches that were known when the timer was set; `None` while it is not set."""

    @staticmethod
    def pays(origins: int) -> bool:
        """Whether a search costs less than to ask the other end about so many origins."""
        return origins >= FEW_ORIGINS

    def begin(
        self, opener: ProcessId, number: int, target: ProcessId, safe: Collection[ProcessId], *, floods: bool = False
    ) -> Found | None:
        """Search from this process, which is one of the two ends. Returns what `seek` returns."""
        return self.seek(Seek(opener, number, target, FLOOD_HOPS if floods else _hops(len(safe)), ()), None, safe)

    def seek(self, message: Seek, sender: ProcessId | None, safe: Collection[ProcessId]) -> Found | None:
        """Take part in a search. A way that it completes goes to the opener: it is returned if that is this process."""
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
        """`SEARCH_TIMER` is due: drop the searches that are old."""
        for key in self._forgetting or ():
            self.traversals.pop(key, None)
        self._forgetting = None
        if self.traversals:
            self._forget_later()


def _hops(degree: int) -> int:
    """How far a search must go to reach `REACH` processes."""
    reached = degree
    hops = 1
    while reached < REACH and hops < REACH and degree > 1:
        reached *= max(degree - 1, 1)
        hops += 1
        if degree == 2:
            reached += 2
    return hops
