"""Where the neighbours of a lost seed meet, so that the group stays in one piece.

Joiners spread over the seeds. Until the protocol has mixed their views, the joiners of one seed may know only each
other, and be linked to the rest only through that seed. Each part that the loss of seeds leaves behind contains a
former neighbour of a seed. So the parts merge if all former neighbours of seeds link to the same member, their
*rendezvous*.

The rendezvous is the remaining seed with the smallest name. For the case that none remains, a joiner calls the
first `SEEK_ADDRESSES` seeds before it enters, and each names its earliest callers of the last `MIXING_S`. The first of
them that answers is the rendezvous. Members that have joined together get the same names, and earlier members have had
time to mix. If the named members go together with all seeds, the parts can stay apart until a seed returns.

For example, m1 and m3 join through seed a, and m2 and m4 through seed b. Both seeds name m1 first to all four. When the
seeds crash, m2 and m4 link to m1.
"""

import time
from collections.abc import Sequence
from itertools import islice
from typing import Final

from causalcast.model import ProcessId
from causalcast.runtime.limits import BOOK_ENTRIES, SEEK_ADDRESSES

MIXING_S: Final = 60.0
"""The time after which a joiner's links no longer depend on its contact: six rounds of the membership protocol."""


class Rendezvous:
    """Tracks the members at which the neighbours of a failed seed can reconnect.

    A seed lists the members that have recently contacted it, and every member keeps the lists that the seeds have sent.
    """

    def __init__(self) -> None:
        self.candidates: dict[ProcessId, Sequence[ProcessId]] = {}
        """For each of the last `SEEK_ADDRESSES` seeds to answer, the members to connect to if it fails, in order."""
        self._callers: dict[ProcessId, float] = {}
        """The members that have contacted this seed in the last `MIXING_S`, with the time of each one's first call.

        There are at most `BOOK_ENTRIES`, in the order of these calls.
        """

    def answer(self, caller: ProcessId) -> list[ProcessId]:
        """Record that `caller` has contacted this seed, and return the members to connect to if the seeds fail."""
        now = time.monotonic()
        callers = self._callers
        while callers and (len(callers) >= BOOK_ENTRIES or now - next(iter(callers.values())) > MIXING_S):
            del callers[next(iter(callers))]
        callers.setdefault(caller, now)
        return list(islice(callers, SEEK_ADDRESSES))

    def left(self, name: ProcessId) -> None:
        """Stop recommending `name` as a member to reconnect to, since it has shut down gracefully."""
        self._callers.pop(name, None)

    def learn(self, seed: ProcessId, names: Sequence[ProcessId]) -> None:
        """Store the members to connect to if `seed` fails, replacing that seed's earlier list."""
        self.candidates.pop(seed, None)
        self.candidates[seed] = names[:SEEK_ADDRESSES]
        if len(self.candidates) > SEEK_ADDRESSES:
            del self.candidates[next(iter(self.candidates))]
