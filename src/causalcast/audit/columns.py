"""Rows of logs as NumPy columns, which is the form in which the checks of a broadcast take them."""

from collections.abc import Sequence
from dataclasses import dataclass, fields, replace

import numpy as np
from numpy.typing import NDArray

from causalcast.audit.arrays import Ints

type Shrunk = tuple[int, int] | NDArray[np.int64]
"""A column in little memory: its only value and its length, or an array of the narrowest integer type."""


@dataclass(frozen=True, slots=True)
class LogColumns:
    """Rows of logs, in any order, as columns of equal length.

    `origin` and `topic` are indices into `names` (-1: none), and `peers` has the peer of `evict` and `crash` rows.
    Absent numbers are `NO_VALUE`. `context_rows` lists the rows that carry a tag, `context_ends` where each one's part
    of `context_origin` and `context_counter` ends.
    """

    names: Sequence[str]
    seq: Ints
    event: NDArray[np.int8]
    origin: Ints
    counter: Ints
    topic: Ints
    time: Ints
    payload: Ints
    overhead: Ints
    peers: dict[int, str]
    context_rows: Ints
    context_ends: Ints
    context_origin: Ints
    context_counter: Ints


def merge(parts: Sequence[LogColumns]) -> LogColumns:
    """Return the rows of several parts, one part after the other, with one shared list of names."""
    if len(parts) == 1:
        return parts[0]
    names: dict[str, int] = {}
    shifted: list[LogColumns] = []
    peers: dict[int, str] = {}
    rows = 0
    dots = 0
    for part in parts:
        recode = np.array([names.setdefault(name, len(names)) for name in part.names] + [-1], dtype=np.int64)
        shifted.append(
            replace(
                part,
                origin=recode[part.origin],
                topic=recode[part.topic],
                context_rows=part.context_rows + rows,
                context_ends=part.context_ends + dots,
                context_origin=recode[part.context_origin],
            )
        )
        peers.update({row + rows: peer for row, peer in part.peers.items()})
        rows += part.seq.size
        dots += part.context_origin.size
    columns = {
        f.name: np.concatenate([getattr(part, f.name) for part in shifted])
        for f in fields(LogColumns)
        if f.name not in ("names", "peers")
    }
    return LogColumns(names=list(names), peers=peers, **columns)


def select(rows: LogColumns, keep: NDArray[np.bool_], dots: NDArray[np.bool_]) -> LogColumns:
    """Return the rows that `keep` marks. Of their tags, only the dots that `dots` marks remain."""
    new_row = np.cumsum(keep) - 1
    starts = np.concatenate(([0], rows.context_ends[:-1])).astype(np.int64)[: rows.context_ends.size]
    tag_of = np.repeat(np.arange(rows.context_rows.size), rows.context_ends - starts)
    tags = keep[rows.context_rows]
    dots = dots & tags[tag_of]
    sizes = np.bincount(tag_of[dots], minlength=rows.context_rows.size)[tags]
    columns = {
        f.name: getattr(rows, f.name)[keep]
        for f in fields(LogColumns)
        if f.name not in ("names", "peers") and not f.name.startswith("context")
    }
    return LogColumns(
        names=rows.names,
        peers={int(new_row[row]): peer for row, peer in rows.peers.items() if keep[row]},
        context_rows=new_row[rows.context_rows[tags]],
        context_ends=np.cumsum(sizes),
        context_origin=rows.context_origin[dots],
        context_counter=rows.context_counter[dots],
        **columns,
    )


def shrink(values: NDArray[np.int64]) -> Shrunk:
    """Return a column in its `Shrunk` form."""
    if values.size == 0:
        return 0, 0
    low = int(values.min())
    high = int(values.max())
    if low == high:
        return low, int(values.size)
    for kind in (np.int8, np.int16, np.int32):
        if np.iinfo(kind).min <= low and high <= np.iinfo(kind).max:
            return values.astype(kind)
    return values


def widen(value: Shrunk) -> NDArray[np.int64]:
    """Return a `Shrunk` column as an array of int64."""
    return taken(value, slice(None))


def taken(value: Shrunk, rows: slice | NDArray[np.int64]) -> NDArray[np.int64]:
    """Return some rows of a `Shrunk` column as an array of int64."""
    if not isinstance(value, tuple):
        return value[rows].astype(np.int64)
    number = len(range(*rows.indices(value[1]))) if isinstance(rows, slice) else rows.size
    return np.full(number, value[0], dtype=np.int64)
