"""The *bundle*: rows of many logs as one set of columns, with the range of rows that belongs to each log.

A task reads many files, or a file of many processes, and writes what it read as one *bundle*: sorted by piece (of a
file), process and row number. A part of a log is a range of its rows, so it costs next to nothing to have ten thousand
of them.
"""

from collections.abc import Iterator, Mapping
from dataclasses import dataclass, replace
from typing import Any, Final

import msgspec
import numpy as np
import pyarrow as pa
import pyarrow.compute as pc
from numpy.typing import NDArray

from causalcast.audit.arrays import Ints, heads_of, order_of, range_members, starts_of
from causalcast.audit.columns import LogColumns, Shrunk, merge, shrink, taken
from causalcast.audit.events import CRASH, EVICT, LEAVE, NO_VALUE

_TAGS: Final = msgspec.json.Decoder(list[tuple[str, str]])
_NONE: Final[NDArray[np.int64]] = np.zeros(0, dtype=np.int64)
_COLUMNS: Final = ("seq", "event", "origin", "counter", "topic", "time", "payload", "overhead")


@dataclass(frozen=True, slots=True)
class Bundle:
    """The columns of `LogColumns` over all rows, in groups. A group is the rows of one piece and process.

    Group `i` is the rows `starts[i]:starts[i + 1]`, sorted by `seq`.

    `process` is an index into `names`. `peer_rows` and `tag_rows` list the rows that have a peer or a tag; the part
    of tag `i` is `tag_ends[i - 1]:tag_ends[i]` of `tag_origin` and `tag_counter`.
    """

    names: list[str]
    piece: Ints
    process: Ints
    starts: Ints
    columns: dict[str, Shrunk]
    peer_rows: Ints
    peers: list[str]
    tag_rows: Ints
    tag_ends: Ints
    tag_origin: Ints
    tag_counter: Ints

    def owner(self, group: int) -> str:
        """Return the process of a group."""
        return self.names[int(self.process[group])]

    def parts(self, groups: Ints) -> LogColumns:
        """Return the rows of groups, one group after the other."""
        first = self.starts[groups]
        sizes = self.starts[groups + 1] - self.starts[groups]
        take: slice | Ints = range_members(first, sizes)
        if bool((first[1:] == first[:-1] + sizes[:-1]).all()):
            take = slice(int(first[0]), int(first[-1] + sizes[-1]))
        columns = {name: taken(self.columns[name], take) for name in _COLUMNS}
        tag_first, tag_last = np.searchsorted(self.tag_rows, (first, first + sizes))
        tags = range_members(tag_first, tag_last - tag_first)
        dot_first = np.append(0, self.tag_ends)[tags]
        dots = range_members(dot_first, self.tag_ends[tags] - dot_first)
        peer_first, peer_last = np.searchsorted(self.peer_rows, (first, first + sizes))
        with_peer = range_members(peer_first, peer_last - peer_first)
        # From rows of the bundle to rows of the result.
        shift = np.cumsum(sizes) - sizes - first
        peer_rows = self.peer_rows[with_peer] + np.repeat(shift, peer_last - peer_first)
        return LogColumns(
            names=self.names,
            seq=columns["seq"],
            event=columns["event"].astype(np.int8),
            origin=columns["origin"],
            counter=columns["counter"],
            topic=columns["topic"],
            time=columns["time"],
            payload=columns["payload"],
            overhead=columns["overhead"],
            peers=dict(zip(peer_rows.tolist(), (self.peers[i] for i in with_peer.tolist()), strict=True)),
            context_rows=self.tag_rows[tags] + np.repeat(shift, tag_last - tag_first),
            context_ends=np.cumsum(self.tag_ends[tags] - dot_first),
            context_origin=self.tag_origin[dots],
            context_counter=self.tag_counter[dots],
        )

    def part(self, group: int) -> LogColumns:
        """Return the rows of one group, with a list of only the names that the group uses."""
        rows = self.parts(np.array([group]))
        own = int(self.process[group])
        used = np.unique(np.concatenate(([-1, own], rows.origin, rows.topic, rows.context_origin)))
        origin, topic, context = (np.searchsorted(used, c) - 1 for c in (rows.origin, rows.topic, rows.context_origin))
        names = [self.names[i] for i in used[1:].tolist()]
        return replace(rows, names=names, origin=origin, topic=topic, context_origin=context)


def bundle_of(rows: LogColumns, process: Ints, sizes: Ints, piece: Ints) -> Bundle:
    """Return rows that stand group after group as a bundle; the other arguments have an entry for each group."""
    peers = sorted(rows.peers)
    return Bundle(
        names=list(rows.names),
        piece=piece,
        process=process,
        starts=starts_of(sizes),
        columns={name: shrink(getattr(rows, name)) for name in _COLUMNS},
        peer_rows=np.array(peers, dtype=np.int64),
        peers=[rows.peers[row] for row in peers],
        tag_rows=rows.context_rows,
        tag_ends=rows.context_ends,
        tag_origin=rows.context_origin,
        tag_counter=rows.context_counter,
    )


def bundle_logs(logs: Mapping[str, LogColumns]) -> Bundle:
    """Return one or more logs, as `split` yields them, as a bundle."""
    rows = merge(list(logs.values()))
    code = {name: i for i, name in enumerate(rows.names)}
    sizes = np.array([log.seq.size for log in logs.values()])
    return bundle_of(rows, np.array([code[process] for process in logs]), sizes, np.zeros_like(sizes))


def split(table: pa.Table) -> Iterator[tuple[str, LogColumns]]:
    """Split a table of usable rows into the columns of each process."""
    whole = bundle(table)
    for group in range(whole.process.size):
        yield whole.owner(group), whole.part(group)


def bundle(table: pa.Table, piece: Ints | None = None) -> Bundle:
    """Return a table of usable rows as a bundle; `piece` is the piece of each row.

    The names of origins, topics and of the processes themselves become indices into one list.
    """
    names: dict[str, int] = {}
    process = _codes(table, "process", names)
    origin = _codes(table, "origin", names)
    topic = _codes(table, "topic", names)
    seq = _numbers(table, "seq")
    event = _numbers(table, "event").astype(np.int8)
    group = process if piece is None else piece * len(names) + process
    order = order_of(group, seq)
    heads = np.flatnonzero(heads_of(group[order]))
    sorted_row = np.empty(order.size, dtype=np.int64)
    sorted_row[order] = np.arange(order.size)
    peer_rows, peers = _peers(table, event, sorted_row)
    tag_rows, tag_ends, tag_origin, tag_counter = _contexts(table, names, sorted_row)
    columns: dict[str, NDArray[Any]] = {
        "seq": seq,
        "event": event,
        "origin": origin,
        "counter": _numbers(table, "counter"),
        "topic": topic,
        "time": _numbers(table, "time_ns"),
        "payload": _numbers(table, "payload_bytes"),
        "overhead": _numbers(table, "overhead_bytes"),
    }
    small = {name: shrink(values) for name, values in columns.items()}
    return Bundle(
        names=list(names),
        piece=np.zeros(heads.size, dtype=np.int64) if piece is None else piece[order[heads]],
        process=process[order[heads]],
        starts=np.append(heads, order.size),
        columns={name: values if isinstance(values, tuple) else values[order] for name, values in small.items()},
        peer_rows=peer_rows,
        peers=peers,
        tag_rows=tag_rows,
        tag_ends=tag_ends,
        tag_origin=tag_origin,
        tag_counter=tag_counter,
    )


def _codes(table: pa.Table, column: str, names: dict[str, int]) -> Ints:
    """Return a column of names as indices into `names`, which gets the new ones. Null and empty text become -1."""
    array = table.column(column)
    if pa.types.is_dictionary(array.type):
        array = array.unify_dictionaries().combine_chunks()
    else:
        array = pc.dictionary_encode(array.combine_chunks())
    if isinstance(array, pa.ChunkedArray):
        array = array.combine_chunks()
    words = array.dictionary.to_pylist()
    local = np.array([names.setdefault(name, len(names)) if name else -1 for name in words] + [-1])
    indices = array.indices.fill_null(len(array.dictionary)) if array.null_count else array.indices
    codes: Ints = local.astype(np.int64)[np.asarray(indices)]
    return codes


def _numbers(table: pa.Table, column: str) -> Ints:
    array = table.column(column)
    if array.null_count:
        array = pc.fill_null(pc.cast(array, pa.int64()), NO_VALUE)
    return np.asarray(array.combine_chunks()).astype(np.int64, copy=False)


def _peers(table: pa.Table, event: NDArray[np.int8], sorted_row: Ints) -> tuple[Ints, list[str]]:
    rows = np.flatnonzero((event == EVICT) | (event == CRASH) | (event == LEAVE))
    if rows.size == 0:
        return _NONE, []
    rows = rows[np.argsort(sorted_row[rows])]
    values = table.column("peer").take(pa.array(rows)).to_pylist()
    known = [i for i, peer in enumerate(values) if peer is not None]
    return sorted_row[rows[known]], [values[i] for i in known]


def _contexts(table: pa.Table, names: dict[str, int], sorted_row: Ints) -> tuple[Ints, Ints, Ints, Ints]:
    """Return the tags in the order of their rows in the bundle: rows, part ends, origins and numbers."""
    column = table.column("context")
    if column.null_count == table.num_rows:
        return _NONE, _NONE, _NONE, _NONE
    rows = np.flatnonzero(np.asarray(column.combine_chunks().is_valid()))
    rows = rows[np.argsort(sorted_row[rows])]
    sizes: list[int] = []
    origin: list[int] = []
    number: list[int] = []
    for text in column.take(pa.array(rows)).to_pylist():
        dots = _TAGS.decode(text)
        sizes.append(len(dots))
        origin.extend(names.setdefault(name, len(names)) for name, _ in dots)
        number.extend(int(counter) for _, counter in dots)
    ends = np.cumsum(np.array(sizes, dtype=np.int64))
    return sorted_row[rows], ends, np.array(origin, dtype=np.int64), np.array(number, dtype=np.int64)
