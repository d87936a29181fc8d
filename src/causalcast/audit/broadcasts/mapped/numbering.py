"""The stages that give events what a trace has: `seq` for each row, and `origin` and `counter` for each id.

Events are shuffled three times: by process, to be sorted and to have their broadcasts counted; by id, so that each
delivery meets its broadcast; and by process again. No task has more than some whole logs or its share of the ids.

A message is an id on a topic. A process that publishes one again retries it, and that line is left out. So is a row
about a message that nobody publishes: any number for it would claim an order that no log shows. Of logs that
are a window, the messages that were published at its edges are left out too, with all their rows.
"""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Final, Literal, TypeAlias

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc
from numpy.typing import NDArray

from causalcast.audit.arrays import Ints, equal_ranges, heads_of, keys_of, order_of
from causalcast.audit.broadcasts.logs.bundles import bundle
from causalcast.audit.broadcasts.mapped.ordering import EventOrder
from causalcast.audit.broadcasts.stages import BundlePart
from causalcast.audit.engine.base import Keep, partition_of
from causalcast.audit.events import BROADCAST, LAST_MESSAGE_EVENT, NO_VALUE
from causalcast.audit.mapping.extraction import codes_of, numbers_of

OddKind: TypeAlias = Literal["retried", "restarted", "reused", "unpublished", "at-edge"]
Inside: TypeAlias = tuple[int, int] | None
"""For logs that are a window, the first and last time at which a message that is judged can have been published."""

_SHOWN: Final = ("process", "id", "topic", "file", "line")


@dataclass(frozen=True, order=True, slots=True)
class Odd:
    """The first of `count` rows of one process that are irregular in the same way.

    For a reused id, `other` is the file and the line of the broadcast that counts.
    """

    kind: OddKind
    process: str
    rank: int
    id: str
    topic: str
    file: int
    line: int
    count: int
    other: tuple[int, int] = (0, 0)


def scattered(events: pa.Table, keys: Ints) -> Iterator[Keep]:
    """Yield the rows of each key, in their order."""
    order = order_of(keys)
    for alike in equal_ranges(keys[order]):
        yield Keep(int(keys[order[alike.start]]), events.take(order[alike]))


def partitions_of(column: pa.ChunkedArray, partitions: int) -> Ints:
    """Return the partition of each text of a column; 0 for null."""
    if partitions == 1:
        return np.zeros(len(column), dtype=np.int64)
    codes, texts = codes_of(column)
    return np.array([*(partition_of(text, partitions) for text in texts.to_pylist()), 0], dtype=np.int64)[codes]


def count(
    order: EventOrder, pieces: Mapping[int, tuple[int, int]], inside: Inside, partitions: int, tables: list[pa.Table]
) -> Iterator[Odd | Keep]:
    """Sort whole logs, and give each row its `rank` and each broadcast its `counter`.

    `pieces` has, for each value of the column `piece`, the number of the file and the lines before the piece.
    """
    events = pa.concat_tables(tables)
    keys, piece = np.unique(numbers_of(events["piece"]), return_inverse=True)
    file, before = np.array([pieces[key] for key in keys.tolist()], dtype=np.int64)[piece].T
    line = numbers_of(events["line"]) + before
    events = order.applied(_with(events.drop_columns(["piece", "line"]), file=file.astype(np.int32), line=line))
    process = codes_of(events["process"])[0]
    events = _with(events, rank=_counted(process, np.ones(process.size, dtype=bool)))
    sent = numbers_of(events["event"]) == BROADCAST
    rows = np.flatnonzero(sent)
    message = keys_of(process[rows], *(codes_of(events[name].take(rows))[0] for name in ("id", "topic")))
    again = np.setdiff1d(rows, rows[np.unique(message, return_index=True)[1]], assume_unique=True)
    yield from _odd("retried", events, again)
    if again.size:
        yield from _odd("restarted", events, _first_ids_again(events, process, rows, message))
    sent[again] = False
    sent &= ~_outside(events, inside)
    events = _without(_with(events, counter=_counted(process, sent)), again)
    yield from scattered(events, partitions_of(events["id"], partitions))


def _first_ids_again(events: pa.Table, process: Ints, rows: Ints, message: Ints) -> Ints:
    """Return the `rows` that publish a process's first id on a topic after a later id, as a restarted counter does."""
    lane = keys_of(process[rows], codes_of(events["topic"].take(rows))[0])
    order = order_of(lane, rows)
    heads = heads_of(lane[order])
    is_first = message[order] == message[order][heads][np.cumsum(heads) - 1]
    again: Ints = rows[order][is_first & ~heads & ~np.roll(is_first, 1)]
    return again


def identify(inside: Inside, partitions: int, tables: list[pa.Table]) -> Iterator[Odd | Keep]:
    """Give each row about a message the `origin`, `counter` and topic of its broadcast; all rows of an id are here.

    Where only one of the two lines has a topic, the id alone decides, if it is published on one topic only.
    """
    events = pa.concat_tables(tables)
    event = numbers_of(events["event"])
    (name, _) = codes_of(events["id"])
    (topic, _) = codes_of(events["topic"])
    width = int(topic.max()) + 2
    key = name * width + topic + 1
    sent = np.flatnonzero(event == BROADCAST)
    sent = sent[order_of(key[sent], numbers_of(events["file"])[sent], numbers_of(events["line"])[sent])]
    heads = heads_of(key[sent])
    first = sent[heads]
    yield from _odd("reused", events, sent[~heads], first[np.cumsum(heads) - 1][~heads])
    only = np.bincount(name[first], minlength=1)[name[first]] == 1
    source = _looked_up(key, key[first], first)
    source = np.where(source >= 0, source, _looked_up(name * width, key[first], first))
    source = np.where((source >= 0) | (topic >= 0), source, _looked_up(name, name[first][only], first[only]))
    source = np.where((event == BROADCAST) | (event > LAST_MESSAGE_EVENT), np.arange(event.size), source)
    outside = _outside(events, inside)
    # A delivery without a broadcast is at the edge by its own time.
    at_edge = (event <= LAST_MESSAGE_EVENT) & np.where(source < 0, outside, outside[source])
    yield from _odd("at-edge", events, np.flatnonzero(at_edge & ((source < 0) | (event == BROADCAST))))
    yield from _odd("unpublished", events, np.flatnonzero((source < 0) & ~at_edge))
    unknown = np.flatnonzero((source < 0) | at_edge)
    sources = events.select(["process", "counter", "topic"]).take(np.maximum(source, 0))
    events = _with(
        events.drop_columns(["counter", "topic", "id"]),
        id=pc.if_else(event == BROADCAST, events["id"], None),
        origin=pc.if_else(event <= LAST_MESSAGE_EVENT, sources["process"], None),
        counter=pc.if_else(event <= LAST_MESSAGE_EVENT, sources["counter"], None),
        topic=sources["topic"],
    )
    events = _without(events, unknown)
    yield from scattered(events, partitions_of(events["process"], partitions))


def numbered(tables: Sequence[pa.Table]) -> pa.Table:
    """Return whole logs, as `identify` leaves them, in order and with `seq`."""
    events = pa.concat_tables(tables)
    process = codes_of(events["process"])[0]
    order = order_of(process, numbers_of(events["rank"]))
    return _with(events.take(order), seq=_counted(process[order], np.ones(process.size, dtype=bool)))


def as_trace(events: pa.Table) -> pa.Table:
    """Return numbered events in the columns that the reader of traces gives."""
    same = events.select(["process", "seq", "event", "origin", "counter", "topic", "peer"])
    absent = {"overhead_bytes": pa.nulls(len(same), pa.int64()), "context": pa.nulls(len(same), pa.string())}
    return _with(same, time_ns=events["time"], payload_bytes=events["size"], **absent)


def bundled(paths: Sequence[str], tables: list[pa.Table]) -> Iterator[Keep]:
    """Yield whole logs as one task of `judge`."""
    events = numbered(tables)
    whole = bundle(as_trace(events), numbers_of(events["file"]))
    files = {file: paths[file] for file in np.unique(whole.piece).tolist()}
    yield Keep(pc.min(events["process"]).as_py(), BundlePart(whole, np.arange(whole.process.size), files))


def _outside(events: pa.Table, inside: Inside) -> NDArray[np.bool_]:
    """Mark the events whose time lies at the edges of a window."""
    if inside is None:
        return np.zeros(events.num_rows, dtype=bool)
    time = numbers_of(events["time"])
    outside: NDArray[np.bool_] = (time != NO_VALUE) & ((time < inside[0]) | (time > inside[1]))
    return outside


def _with(table: pa.Table, **columns: object) -> pa.Table:
    return pa.table({name: table[name] for name in table.column_names} | columns)


def _without(table: pa.Table, rows: Ints) -> pa.Table:
    return table.take(np.delete(np.arange(table.num_rows), rows)) if rows.size else table


def _counted(process: Ints, chosen: NDArray[np.bool_]) -> Ints:
    """Return, for each row, the number of `chosen` rows of its process up to that row. Rows are sorted by process."""
    total = np.cumsum(chosen)
    heads = heads_of(process)
    counts: Ints = total - (total - chosen)[heads][np.cumsum(heads) - 1]
    return counts


def _looked_up(wanted: Ints, keys: Ints, values: Ints) -> Ints:
    """Return the value of each wanted key among sorted `keys`, -1 where it is absent."""
    if not keys.size:
        return np.full(wanted.size, -1, dtype=np.int64)
    at = np.minimum(np.searchsorted(keys, wanted), keys.size - 1)
    return np.where(keys[at] == wanted, values[at], -1)


def _odd(kind: OddKind, events: pa.Table, rows: Ints, others: Ints | None = None) -> Iterator[Odd]:
    """Yield an `Odd` for each process that has any of the `rows`."""
    if not rows.size:
        return
    process = codes_of(events["process"].take(rows))[0]
    rank = numbers_of(events["rank"].take(rows))
    order = order_of(process, rank)
    for alike in equal_ranges(process[order]):
        at = int(order[alike.start])
        name, id_, topic, file, line = (events[column][int(rows[at])].as_py() for column in _SHOWN)
        other = [0, 0] if others is None else [events[column][int(others[at])].as_py() for column in ("file", "line")]
        yield Odd(
            kind, name, int(rank[at]), id_, topic or "", file, line, alike.stop - alike.start, (other[0], other[1])
        )
