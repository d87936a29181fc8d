"""The order of a list's elements. The reads of one list must be prefixes of one another, which orders its writes."""

import itertools
from dataclasses import dataclass, field

import numpy as np

from causalcast.audit.arrays import Ints
from causalcast.audit.histories.resolve import Resolved, TransactionClocks


@dataclass(slots=True)
class ListOrders:
    """The edges between transactions whose elements are neighbours, and the faults: kind, read, and two details."""

    before: Ints
    after: Ints
    troubles: list[tuple[str, int, int, int]] = field(default_factory=list)


def list_orders(resolved: Resolved, past: TransactionClocks, among: Ints) -> ListOrders:
    """Compare the reads `among` of each list with its longest one. Costs the elements that were read, once.

    - `duplicate-element`: a read shows an element twice;
    - `incompatible-order`: a read is no prefix of the longest;
    - `reordered-writes`: elements of one session stand in another order than it appended them in.
    """
    per_key: dict[int, list[int]] = {}
    for read, key in zip(among.tolist(), resolved.read_key[among].tolist(), strict=True):
        per_key.setdefault(key, []).append(read)
    before: list[int] = []
    after: list[int] = []
    found = ListOrders(np.zeros(0, dtype=np.int64), np.zeros(0, dtype=np.int64))
    values = resolved.history.seen
    for reads in per_key.values():
        longest = max(reads, key=lambda read: int(resolved.read_starts[read + 1] - resolved.read_starts[read]))
        start = int(resolved.read_starts[longest])
        end = int(resolved.read_starts[longest + 1])
        whole = list(values[start:end])
        for read in reads:
            mine = list(values[int(resolved.read_starts[read]) : int(resolved.read_starts[read + 1])])
            if len(set(mine)) < len(mine):
                found.troubles.append(("duplicate-element", read, -1, -1))
            elif mine != whole[: len(mine)]:
                found.troubles.append(("incompatible-order", read, longest, -1))
        _sessions(resolved, past, longest, found)
        known = [int(write) for write in resolved.seen[start:end] if write >= 0]
        for one, other in itertools.pairwise(known):
            first = int(resolved.write_txn[one])
            second = int(resolved.write_txn[other])
            both_took_effect = past.chain[first] >= 0 and past.chain[second] >= 0
            if first != second and both_took_effect:
                before.append(first)
                after.append(second)
    found.before = np.array(before, dtype=np.int64)
    found.after = np.array(after, dtype=np.int64)
    return found


def _sessions(resolved: Resolved, past: TransactionClocks, read: int, found: ListOrders) -> None:
    """Add a trouble for each element of a read that stands after a later element of the same session."""
    latest: dict[int, tuple[int, int, int]] = {}
    for write in resolved.seen[int(resolved.read_starts[read]) : int(resolved.read_starts[read + 1])].tolist():
        if write < 0:
            continue
        txn = int(resolved.write_txn[write])
        chain = int(past.chain[txn])
        rank = (int(past.position[txn]), int(resolved.write_order[write]), write)
        if chain in latest and rank[:2] < latest[chain][:2]:
            found.troubles.append(("reordered-writes", read, write, latest[chain][2]))
        else:
            latest[chain] = rank
