"""Reliable broadcast as clients see it, which is Maelstrom's workload: a set that is complete everywhere in the end.

A final read must have every message that was acknowledged or that any read returned. No read may have one twice, or
one that was not broadcast. Costs the elements that were read, once, and all messages for each final read.

*Final* reads are those marked `:final?`, or logged after "Waiting for recovery". Without either, each process's last
read is final if it begins after the last broadcast.
"""

from collections.abc import Iterator
from typing import Final, NamedTuple

import numpy as np

from causalcast.audit.histories.history import FAILED, OK, column
from causalcast.audit.histories.resolve import Resolved

DELIVERY: Final = "eventual-delivery"
NO_DUPLICATION: Final = "no-duplication"
NO_CREATION: Final = "no-creation"
GUARANTEES: Final = (DELIVERY, NO_DUPLICATION, NO_CREATION)


class Breach(NamedTuple):
    """A fault of one read. It concerns so many `messages`, and `write` is that of the first of them, or -1."""

    guarantee: str
    kind: str
    read: int
    messages: int
    write: int = -1


def breaches(resolved: Resolved) -> Iterator[Breach]:
    """Yield what is wrong with each read of a set, but for values that nobody wrote."""
    history = resolved.history
    size = len(history.values)
    written = resolved.write_key * size + column(history.write_value)
    status = column(history.status)[resolved.write_txn]
    read_of = np.repeat(np.arange(resolved.read_txn.size), np.diff(resolved.read_starts))
    seen = resolved.read_key[read_of] * size + column(history.seen)
    owed = np.flatnonzero((status == OK) | ((status != FAILED) & np.isin(written, seen)))
    final = set(history.final)
    for read, txn in enumerate(history.read_txn):
        mine = seen[resolved.read_starts[read] : resolved.read_starts[read + 1]]
        if repeats := mine.size - np.unique(mine).size:
            yield Breach(NO_DUPLICATION, "duplicate-element", read, repeats)
        if txn in final:
            lost = owed[(resolved.write_key[owed] == resolved.read_key[read]) & ~np.isin(written[owed], mine)]
            if lost.size:
                yield Breach(DELIVERY, "lost-element", read, int(lost.size), int(lost[0]))
