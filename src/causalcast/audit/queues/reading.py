"""From logs to rows of events, on the driver or on an executor of Spark.

The input comes in *pieces*: spans of files, or ranges of a table's rows. A piece is read without knowing the others, so
its lines count from its own start, and its `Receipt` tells later how many it had.

A line with an offset and no id is about the message whose other lines have that offset. Without such lines, the id is
`PARTITION/OFFSET`. A line without a topic or group gets those of its process's last line about that id. Otherwise it
gets the id's only topic, and the process's only group. If a publisher names no topic and no consumer logs the id, the
message is owed to every group.
"""

import itertools
from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from typing import Any, Final, NamedTuple

import pyarrow as pa
import pyarrow.compute as pc

from causalcast.audit.mapping import records
from causalcast.audit.mapping.extraction import Extractor, SpanTally
from causalcast.audit.mapping.file import LogMapping
from causalcast.audit.mapping.files import events_in
from causalcast.audit.mapping.frames import pieces_of
from causalcast.audit.mapping.promise import QUEUE_EVENTS
from causalcast.audit.mapping.ranges import RANGE_FIELDS, range_lengths, spread_ranges
from causalcast.audit.queues.checks import OF_PUBLISHER, CheckTerms
from causalcast.audit.reading import reader
from causalcast.audit.reading.formats import File

ROWS: Final = pa.schema(
    [
        *((name, pa.string()) for name in ("event", "process", "id", "topic", "grp", "message_key", "partition_id")),
        *((name, pa.int64()) for name in ("log_offset", "micros", "line", "piece")),
    ]
)
_SAMPLED_SPANS: Final = 20
_NANOSECONDS_IN_A_MICROSECOND: Final = 1000


class Receipt(NamedTuple):
    """The account of one piece. The pieces of a file are numbered in their order."""

    piece: int
    file: str
    tally: SpanTally


class LocatedPiece(NamedTuple):
    """A piece that was read: its receipt, and the number of lines that precede it in its file."""

    receipt: Receipt
    lines_before: int


def spans_of(files: Iterable[File]) -> list[reader.FileSpan]:
    """Return the pieces of files. The number of a piece is its index."""
    return [span for file in files for span in reader.split_file(file)]


def read_spans(mapping: LogMapping, spans: Iterable[tuple[int, reader.FileSpan]]) -> Iterator[pa.Table | Receipt]:
    """Yield the rows of some numbered spans, each followed by its receipt.

    Raises:
        InputUnusable: the file cannot be read.
    """
    for piece, span in spans:
        file = span.file
        extractor = Extractor(mapping, file.path, file.partition)
        for events in events_in(span, extractor):
            yield from as_rows(mapping, events, piece)
        yield Receipt(piece, file.path, extractor.tally)


def read_table(mapping: LogMapping, name: str, table: pa.Table | Iterable[Any]) -> Iterator[pa.Table | Receipt]:
    """Yield the rows of an Arrow table or of records as one piece, and last its receipt."""
    extractor = Extractor(mapping, name)
    with reader.located(name):
        if isinstance(table, pa.Table):
            found = extractor.events_of_table(table)
        else:
            found = map(extractor.events, records.from_rows(map(reader.as_mapping, table)))
        for events in found:
            yield from as_rows(mapping, events, 0)
    yield Receipt(0, name, extractor.tally)


def events_in_a_line(mapping: LogMapping, spans: Sequence[reader.FileSpan]) -> float:
    """Return about how many events one line gives: 1, or the most among the starts of some spans with ranges."""
    found = [1.0]
    for span in spans[:: len(spans) // _SAMPLED_SPANS + 1] if mapping.fields.keys() & RANGE_FIELDS else ():
        for events in itertools.islice(events_in(span, Extractor(mapping, span.file.path, span.file.partition)), 1):
            if (lengths := range_lengths(events)) is not None:
                found.append(pc.mean(lengths.fill_null(1)).as_py())
    return max(found)


def as_rows(mapping: LogMapping, events: pa.Table, piece: int) -> Iterator[pa.Table]:
    """Yield the events of an `Extractor` in the columns `ROWS`, with a row for each offset of a range."""
    return (_rows(mapping, some, piece) for some in spread_ranges(events))


def _rows(mapping: LogMapping, events: pa.Table, piece: int) -> pa.Table:
    group = events["group"]
    if "group" not in mapping.fields:
        group = pa.repeat(CheckTerms.of(mapping, has_publisher=False, by_lines=False).only_group, events.num_rows)
    event = pa.array(QUEUE_EVENTS).take(events["event"])
    columns = {
        "event": event,
        "process": events["process"],
        "id": events["id"],
        "topic": events["topic"],
        # A service that publishes may name its own group on every line.
        "grp": pc.if_else(pc.is_in(event, pa.array(OF_PUBLISHER)), None, group),
        "message_key": events["key"],
        "partition_id": events["partition"],
        "log_offset": events["offset"],
        "micros": pc.divide(events["time"], _NANOSECONDS_IN_A_MICROSECOND).fill_null(0),
        "line": events["line"],
        "piece": pa.repeat(piece, events.num_rows),
    }
    return pa.table(columns).cast(ROWS)


def read_frame_rows(mapping: LogMapping, table: pa.Table) -> Iterator[pa.Table | Receipt]:
    """Yield the rows and receipts of a part of `frames.log_rows`, with one piece for each range from one file."""
    for piece in pieces_of(mapping, table):
        yield from as_rows(mapping, piece.events, piece.position)
        yield Receipt(piece.position, piece.file, piece.tally)


def locate(receipts: Sequence[Receipt]) -> list[LocatedPiece]:
    """Return the pieces in order, each with the number of lines that precede it in its file."""
    lines = Counter[str]()
    pieces = []
    for receipt in sorted(receipts, key=lambda each: each.piece):
        pieces.append(LocatedPiece(receipt, lines[receipt.file]))
        lines[receipt.file] += receipt.tally.facts.lines
    return pieces
