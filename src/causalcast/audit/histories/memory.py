"""Causal memory: each session may see concurrent writes in an order of its own, but has to keep to it.

Source: Bouajjani, Enea, Guerraoui and Hamza 2017, the bad patterns `CyclicHB` and `WriteHBInitRead`. For one session,
happens-before is extended: a write of a key that comes before a read of the session comes before the write that this
read returned, too. That may put more writes before the session's reads, so it is repeated until nothing changes.

A round costs the session's transactions and reads, times all sessions. Only the session's own clocks change.
"""

from typing import NamedTuple

import numpy as np
from numpy.typing import NDArray

from causalcast.audit.arrays import Ints, portions
from causalcast.audit.histories.resolve import Resolved, TransactionClocks


class Demands(NamedTuple):
    """Reads, the transaction whose write each must not miss, and the one that it returned (-1: the initial state)."""

    read: Ints
    needed: Ints
    returned: Ints


class SessionOrders:
    """Finds the order of writes that the reads of a session imply, for one session at a time."""

    def __init__(self, resolved: Resolved, past: TransactionClocks) -> None:
        self._resolved = resolved
        self._past = past
        happened = past.chain[resolved.write_txn] >= 0
        txn = resolved.write_txn[happened]
        self._width = int(past.position.max(initial=0)) + 1
        sort_keys = self._sort_key(resolved.write_key[happened], past.chain[txn], past.position[txn])
        order = np.argsort(sort_keys)
        self._sort_keys = np.append(-1, sort_keys[order])
        self._writers = np.append(-1, txn[order])

    def demands(self, reads: Ints, returned: Ints) -> Demands:
        """Return the demands on `reads`, all of one session, that happens-before does not already meet."""
        past = self._past
        readers = self._resolved.read_txn[reads]
        own = np.flatnonzero(past.chain == past.chain[readers[0]])
        clocks = past.happened[own]
        while True:
            found = self._unmet(reads, returned, clocks[past.position[readers] - 1])
            edges = found.returned >= 0
            if not self._extend(clocks, int(past.chain[own[0]]), found.needed[edges], found.returned[edges]):
                return found

    def _sort_key(self, key: Ints, chain: Ints, position: Ints | NDArray[np.int32]) -> Ints:
        sort_keys: Ints = (key * self._resolved.chains + chain) * self._width + position.astype(np.int64)
        return sort_keys

    def _unmet(self, reads: Ints, returned: Ints, clocks: NDArray[np.int32]) -> Demands:
        """Return the demands on `reads` that happens-before does not meet, given each read's clock.

        A read must not miss the last write of its key in each chain, as far as its clock covers that chain.
        """
        resolved = self._resolved
        parts = []
        for part in portions(reads.size, resolved.chains):
            wanted = self._sort_key(resolved.read_key[reads[part], None], np.arange(resolved.chains), clocks[part])
            at = np.searchsorted(self._sort_keys, wanted, "right") - 1
            row, chain = np.nonzero(self._sort_keys[at] // self._width == wanted // self._width)
            read = reads[part][row]
            needed = self._writers[at[row, chain]]
            source = returned[part][row]
            settled = (source >= 0) & self._past.precedes(needed, source)
            keep = ~settled & (needed != source) & (needed != resolved.read_txn[read])
            parts.append((read[keep], needed[keep], source[keep]))
        return Demands(*map(np.concatenate, zip(*parts, strict=True)))

    def _extend(self, clocks: NDArray[np.int32], session: int, first: Ints, second: Ints) -> bool:
        """Put `first[i]` and its past before each transaction of the session that is, or follows, `second[i]`.

        `clocks` is changed in place. Returns whether anything changed.
        """
        past = self._past
        at = past.position[second] - 1
        for chain in np.setdiff1d(past.chain[second], [session]).tolist():
            mine = past.chain[second] == chain
            at[mine] = np.searchsorted(clocks[:, chain], past.position[second[mine]])
        before = clocks.copy()
        for part in portions(first.size, clocks.shape[1]):
            np.maximum.at(clocks, at[part], past.happened[first[part]])
        np.maximum.at(clocks, (at, past.chain[first]), past.position[first].astype(np.int32))
        np.maximum.accumulate(clocks, axis=0, out=clocks)
        return not np.array_equal(before, clocks)
