"""Finds the write that each read returned, and which transaction happened before which.

The values are unique, so a read names its write. Session order and these reads-from pairs generate happens-before;
its clocks are computed once, in topological order, one entry a session: `n` transactions and `k` sessions take
`n * k` cells twice (all that happened before; what the session itself has read).
"""

from bisect import bisect_left
from dataclasses import dataclass, field
from typing import Final

import numpy as np
from numpy.typing import NDArray

from causalcast.audit.arrays import Ints
from causalcast.audit.errors import InputUnusable
from causalcast.audit.graph import cycle, order_of
from causalcast.audit.histories.history import FAILED, MAYBE, ClientHistory, column

type Mask = NDArray[np.bool_]

NOBODY: Final = -1
"""Stands for the write of a value that nobody wrote."""
SEVERAL: Final = -2
"""Stands for the write of a value that several writes of the key have."""
MAX_CELLS: Final = 2**29
"""The most cells of each clock matrix, at 4 bytes a cell."""


@dataclass(frozen=True, slots=True)
class Trouble:
    """Something wrong with one read by itself: its kind, the read, and the write that it is about (-1: none)."""

    kind: str
    read: int
    write: int


@dataclass(slots=True)
class Resolved:
    """A history whose reads know their writes. Arrays are per write, per read, per seen value and per transaction."""

    history: ClientHistory
    write_txn: Ints
    write_key: Ints
    write_order: Ints
    read_txn: Ints
    read_key: Ints
    read_order: Ints
    read_starts: Ints
    seen: Ints
    """The write of each value that was seen, or `NOBODY` or `SEVERAL`."""
    own: Ints
    """Per read, the write of the key that its own transaction had made before it, or -1."""
    repeated: Ints
    """Writes whose value another write of the key has."""
    chain: Ints
    """The chain of each transaction: its session, a chain of its own if it only may have happened, or else -1."""
    position: Ints
    before: Ints
    after: Ints
    """With `before`, the edges that generate happens-before: session order first, then reads-from."""
    observed_before: Ints
    observed_after: Ints
    """With `observed_before`, only the edges of reads-from."""
    chains: int
    troubles: list[Trouble] = field(default_factory=list)


@dataclass(frozen=True, slots=True)
class TransactionClocks:
    """Clocks: per transaction and chain, how many transactions of it happened before, and how many are observed.

    A session has observed those that it, up to and with this transaction, read from, and those before them.
    """

    happened: NDArray[np.int32]
    observed: NDArray[np.int32]
    chain: Ints
    position: Ints

    def precedes(self, first: Ints, second: Ints) -> Mask:
        """Return where the transaction `first[i]` happened before `second[i]`."""
        found: Mask = self.happened[second, self.chain[first]] >= self.position[first]
        return found


def resolve(history: ClientHistory, *, choose: bool = False) -> Resolved:
    """Find the writes of all reads, and the edges of happens-before; see `_choose` for `choose`."""
    write_txn = column(history.write_txn)
    write_key = column(history.write_key)
    read_txn = column(history.read_txn)
    ends = column(history.read_ends)
    starts = np.r_[np.zeros(1, dtype=np.int64), ends]
    read_of = np.repeat(np.arange(read_txn.size), np.diff(starts))
    seen, repeated = _match(history, read_of)
    if choose:
        _choose(history, seen, read_of, repeated)
    status = column(history.status)
    reader = read_txn[read_of]
    writer = np.where(seen >= 0, write_txn[np.maximum(seen, 0)] if write_txn.size else -1, -1)
    real = (writer >= 0) & (writer != reader)
    real[real] = status[writer[real]] != FAILED
    pairs = np.unique(np.stack((writer[real], reader[real])), axis=1)
    chain, position, session_edges = _chains(history, np.unique(writer[real]))
    resolved = Resolved(
        history=history,
        write_txn=write_txn,
        write_key=write_key,
        write_order=column(history.write_order),
        read_txn=read_txn,
        read_key=column(history.read_key),
        read_order=column(history.read_order),
        read_starts=starts,
        seen=seen,
        own=np.zeros(0, dtype=np.int64),
        repeated=repeated,
        chain=chain,
        position=position,
        before=np.concatenate((session_edges[0], pairs[0])),
        after=np.concatenate((session_edges[1], pairs[1])),
        observed_before=pairs[0],
        observed_after=pairs[1],
        chains=int(chain.max(initial=-1)) + 1,
    )
    final = _own_writes(resolved)
    _look_at_reads(resolved, final, status)
    return resolved


def past_of(resolved: Resolved) -> TransactionClocks | list[int]:
    """Return the clocks of all transactions, or a cycle of transactions if happens-before has one.

    Raises:
        InputUnusable: the clocks would have more than `MAX_CELLS` cells.
    """
    number = resolved.history.transactions
    if number * resolved.chains > MAX_CELLS:
        raise InputUnusable(
            f"{number:,} transactions of {resolved.chains:,} sessions: more than {MAX_CELLS:,} clock entries; "
            "judge a part of the history"
        )
    order, left = order_of(number, resolved.before, resolved.after)
    if left:
        return cycle(number, resolved.before, resolved.after)
    happened = np.zeros((number, resolved.chains), dtype=np.int32)
    observed = np.zeros((number, resolved.chains), dtype=np.int32)
    causes: list[list[int]] = [[] for _ in range(number)]
    session_edges = resolved.before.size - resolved.observed_before.size
    for first, second in zip(resolved.before.tolist(), resolved.after.tolist(), strict=True):
        causes[second].append(first)
    follows = np.full(number, -1, dtype=np.int64)
    follows[resolved.after[:session_edges]] = resolved.before[:session_edges]
    chain = resolved.chain.tolist()
    position = resolved.position.tolist()
    previous = follows.tolist()
    for node in order:
        mine = happened[node]
        seen = observed[node]
        if previous[node] >= 0:
            seen[:] = observed[previous[node]]
        for cause in causes[node]:
            np.maximum(mine, happened[cause], out=mine)
            mine[chain[cause]] = max(mine[chain[cause]], position[cause])
            if cause != previous[node]:
                seen[chain[cause]] = max(seen[chain[cause]], position[cause])
    return TransactionClocks(happened, observed, resolved.chain, resolved.position)


def _match(history: ClientHistory, read_of: Ints) -> tuple[Ints, Ints]:
    """Return the write of each seen value, and the writes whose value is not unique to their key."""
    size = len(history.values) + 1
    written = column(history.write_key) * size + column(history.write_value)
    wanted = column(history.read_key)[read_of] * size + column(history.seen)
    order = np.argsort(written, kind="stable")
    ordered = written[order]
    same = ordered[1:] == ordered[:-1]
    repeated = np.zeros(ordered.size, dtype=bool)
    repeated[1:] |= same
    repeated[:-1] |= same
    if history.initial in history.values:
        repeated |= ordered % size == history.values[history.initial]
    if ordered.size == 0:
        return np.full(wanted.size, NOBODY, dtype=np.int64), ordered
    at = np.minimum(np.searchsorted(ordered, wanted), ordered.size - 1)
    seen = np.where(ordered[at] == wanted, np.where(repeated[at], SEVERAL, order[at]), NOBODY)
    return seen.astype(np.int64), order[repeated]


def _choose(history: ClientHistory, seen: Ints, read_of: Ints, repeated: Ints) -> None:
    """Give each read of a repeated value a write: the last one above it that did not fail, else the next."""
    writes: dict[tuple[int, int], list[tuple[int, int, int]]] = {}
    for write in sorted(repeated.tolist()):
        txn = history.write_txn[write]
        if history.status[txn] != FAILED:
            candidate = (txn, history.write_order[write], write)
            writes.setdefault((history.write_key[write], history.write_value[write]), []).append(candidate)
    for at in np.flatnonzero(seen == SEVERAL).tolist():
        read = int(read_of[at])
        if candidates := writes.get((history.read_key[read], history.seen[at])):
            above = bisect_left(candidates, (history.read_txn[read], history.read_order[read]))
            seen[at] = candidates[max(above - 1, 0)][2]


def _chains(history: ClientHistory, observed: Ints) -> tuple[Ints, Ints, tuple[Ints, Ints]]:
    """Return chain and position of each transaction, and the edges of session order.

    What may have happened did so if it was read. Then its session's earlier transactions precede it, and nothing
    of its session need follow: it stands in a chain of its own.
    """
    session = column(history.session)
    status = column(history.status)
    chain = np.full(session.size, -1, dtype=np.int64)
    position = np.zeros(session.size, dtype=np.int64)
    last: dict[int, int] = {}
    count: dict[int, int] = {}
    before: list[int] = []
    after: list[int] = []
    seen = set(observed.tolist())
    extra = len(history.sessions)
    for txn, (mine, state) in enumerate(zip(session.tolist(), status.tolist(), strict=True)):
        had_no_effect = state == FAILED or (state == MAYBE and txn not in seen)
        if had_no_effect:
            continue
        if mine in last:
            before.append(last[mine])
            after.append(txn)
        if state == MAYBE:
            chain[txn] = extra
            position[txn] = 1
            extra += 1
            continue
        count[mine] = count.get(mine, 0) + 1
        chain[txn] = mine
        position[txn] = count[mine]
        last[mine] = txn
    return chain, position, (np.array(before, dtype=np.int64), np.array(after, dtype=np.int64))


def _own_writes(resolved: Resolved) -> Mask:
    """Set `own`; return which writes are their transaction's last one of the key."""
    writes = resolved.write_txn.size
    reads = resolved.read_txn.size
    txn = np.concatenate((resolved.write_txn, resolved.read_txn))
    key = np.concatenate((resolved.write_key, resolved.read_key))
    order = np.lexsort((np.concatenate((resolved.write_order, resolved.read_order)), key, txn))
    first = np.ones(order.size, dtype=bool)
    first[1:] = (txn[order[1:]] != txn[order[:-1]]) | (key[order[1:]] != key[order[:-1]])
    index = np.arange(order.size)
    group = np.maximum.accumulate(np.where(first, index, 0)) if order.size else index
    latest = np.maximum.accumulate(np.where(order < writes, index, -1)) if order.size else index
    own = np.where(latest >= group, order[np.maximum(latest, 0)] if order.size else -1, -1)
    is_read = order >= writes
    resolved.own = np.full(reads, -1, dtype=np.int64)
    resolved.own[order[is_read] - writes] = own[is_read]
    ends = np.flatnonzero(np.r_[first[1:], True]) if order.size else index
    final = np.zeros(writes, dtype=bool)
    last = own[ends]
    final[last[last >= 0]] = True
    return final


def _look_at_reads(resolved: Resolved, final: Mask, status: Ints) -> None:
    """Collect what is wrong with reads by themselves."""
    registers = resolved.history.model == "register"
    reads = np.repeat(np.arange(resolved.read_txn.size), np.diff(resolved.read_starts))
    for kind, code in (("phantom-read", NOBODY), ("ambiguous-read", SEVERAL)):
        troubled = np.unique(reads[resolved.seen == code])
        resolved.troubles.extend(Trouble(kind, int(read), -1) for read in troubled)
    known = np.flatnonzero(resolved.seen >= 0)
    write = resolved.seen[known]
    read = reads[known]
    writer = resolved.write_txn[write]
    reader = resolved.read_txn[read]
    own = writer == reader
    aborted = (status[writer] == FAILED) & ~own
    future = own & (resolved.write_order[write] > resolved.read_order[read])
    for kind, mask in (("aborted-read", aborted), ("future-read", future)):
        at = np.flatnonzero(mask)
        resolved.troubles.extend(Trouble(kind, int(read[i]), int(write[i])) for i in at)
    if registers:
        early = np.flatnonzero(~own & ~aborted & ~final[write])
        resolved.troubles.extend(Trouble("intermediate-read", int(read[i]), int(write[i])) for i in early)
        _look_inside(resolved)


def _look_inside(resolved: Resolved) -> None:
    """Add a trouble for each transaction that writes a register and then reads another value from it."""
    values = column(resolved.history.seen)
    written = column(resolved.history.write_value)
    for read in np.flatnonzero(resolved.own >= 0).tolist():
        own = int(resolved.own[read])
        start = int(resolved.read_starts[read])
        end = int(resolved.read_starts[read + 1])
        if start == end or values[end - 1] != written[own]:
            resolved.troubles.append(Trouble("own-write-missed", read, own))
