"""Logs in a DataFrame of Spark: the columns that the executors are given, and the events among them.

This is the one adapter for Kafka's records, which every entry point uses. A record's partition stands for its file, as
`TOPIC/PARTITION`, and its offset for its line. Its key, which log shippers set to the pod, stands for `$file`.
"""

from __future__ import annotations

import itertools
from collections.abc import Iterable, Iterator
from typing import TYPE_CHECKING, Final, NamedTuple
from urllib.parse import unquote

import numpy as np
import pyarrow as pa

from causalcast.audit.mapping import records
from causalcast.audit.mapping.extraction import Extractor, SpanTally
from causalcast.audit.mapping.file import FILE, LogMapping
from causalcast.audit.mapping.files import is_used
from causalcast.audit.reading import reader

if TYPE_CHECKING:
    from pyspark.sql import DataFrame

FILE_COLUMN: Final = "causalcast_file"
NO_FILE: Final = "DataFrame"
"""The name that stands for the file of a row that Spark has not just read from a file."""
KAFKA_FILE: Final = "concat(topic, '/', `partition`)"
"""The expression for the file of a record of Kafka."""
POSITION_COLUMN: Final = "causalcast_position"
OFFSET_COLUMN: Final = "causalcast_offset"
"""The offset of a record of Kafka. Other rows lack this column."""
_LINE: Final = "causalcast_line"
_OF_KAFKA: Final = ("key", "topic", "partition", "offset", "timestamp")
"""Columns of Kafka's source beside `value`. A mapping has them as `$key`, `$topic` and so on."""


class FramePiece(NamedTuple):
    """The events of a range of rows from one file. `position` is that of the first row, and orders the pieces.

    Lines count from the start of the piece. Those from Kafka are offsets, and the tally then counts no lines.
    """

    position: int
    file: str
    events: pa.Table
    tally: SpanTally


def has_kafka_lines(frame: DataFrame) -> bool:
    """Return whether a DataFrame looks like one of Kafka's source, with a line in each `value`."""
    kinds = dict(frame.dtypes)
    return kinds.get("value") in ("string", "binary") and {"topic", "partition", "offset", "timestamp"} <= kinds.keys()


def log_rows(frame: DataFrame, mapping: LogMapping, *further: str) -> DataFrame:
    """Return the columns that a mapping needs, each row's file and position, and `further` expressions.

    A `value` is a line of a log where it stands alone, as in text files, or among Kafka's columns. The rows of a stream
    have no position.
    """
    if not frame.isStreaming:
        further = (*further, f"monotonically_increasing_id() AS {POSITION_COLUMN}")
    is_text = dict(frame.dtypes).get("value") in ("string", "binary")
    line = f"CAST(value AS BINARY) AS {_LINE}"
    if has_kafka_lines(frame):
        paths = mapping.paths()
        used = [f"`{name}` AS `${name}`" for name in _OF_KAFKA if name in frame.columns and f"${name}" in paths]
        if FILE in paths and "key" in frame.columns:
            used.append(f"CAST(key AS STRING) AS `{FILE}`")
        origin = (f"{KAFKA_FILE} AS {FILE_COLUMN}", f"CAST(`offset` AS BIGINT) AS {OFFSET_COLUMN}")
        return frame.selectExpr(line, *used, *origin, *further)
    if is_text and len(frame.columns) == 1:
        return with_file_names(frame.selectExpr(line, *further))
    used = [f"`{name.replace('`', '``')}`" for name in frame.columns if is_used(mapping, name)]
    return with_file_names(frame.selectExpr(*(used or ["*"]), *further))


def with_file_names(frame: DataFrame) -> DataFrame:
    """Return a DataFrame with `FILE_COLUMN`, which is empty where Spark does not know a row's file."""
    from pyspark.errors import AnalysisException  # noqa: PLC0415 - the local engine needs no PySpark

    try:
        named = frame.selectExpr("*", f"input_file_name() AS {FILE_COLUMN}")
        _ = named.schema  # Connect checks a plan only when it is asked
    except AnalysisException:  # a join of several sources
        return frame.selectExpr("*", f"'' AS {FILE_COLUMN}")
    return named


def file_named(uri: str) -> str:
    """Return a file as messages name it, given the URI that Spark has for it."""
    path = unquote(uri)
    return "/" + path.removeprefix("file:").lstrip("/") if path.startswith("file:") else path or NO_FILE


def chunks_by_file(batches: Iterable[pa.RecordBatch | pa.Table]) -> Iterator[tuple[str, pa.Table]]:
    """Yield the file and the rows of each range of rows that come from one file, without `FILE_COLUMN`."""
    for batch in filter(len, batches):
        table = pa.table(batch)
        files = table[FILE_COLUMN].combine_chunks()
        changes = np.flatnonzero(np.diff(files.fill_null("").dictionary_encode().indices)) + 1
        for first, end in itertools.pairwise([0, *changes.tolist(), len(table)]):
            yield file_named(files[first].as_py() or ""), table.drop_columns(FILE_COLUMN).slice(first, end - first)


def pieces_of(mapping: LogMapping, table: pa.Table) -> Iterator[FramePiece]:
    """Yield the events among some rows of `log_rows`.

    Raises:
        InputUnusable: a column cannot be read.
    """
    if OFFSET_COLUMN in table.column_names:  # a shuffle may have mixed the records
        table = table.sort_by([(FILE_COLUMN, "ascending"), (OFFSET_COLUMN, "ascending")])
    for file, rows in chunks_by_file([table]):
        with reader.located(file, before=None):
            yield piece_of(mapping, file, rows)


def piece_of(mapping: LogMapping, file: str, rows: pa.Table) -> FramePiece:
    """Return the events among rows of `log_rows` from one file. Raises `FileRefused` if a column cannot be read."""
    own = [name for name in (POSITION_COLUMN, OFFSET_COLUMN) if name in rows.column_names]
    extractor = Extractor(mapping, file)
    logged = rows.drop_columns(own)
    last = len(logged)
    at_once = records.AT_ONCE if _LINE in logged.column_names else len(logged)
    parts = (logged.slice(first, at_once) for first in range(0, len(logged), at_once))
    events = pa.concat_tables(found for part in parts for found in _events_of_batch(extractor, part, last))
    if OFFSET_COLUMN in own:
        offsets = np.asarray(rows[OFFSET_COLUMN].fill_null(0))
        lines = pa.array(offsets[np.asarray(events["line"]) - 1])
        events = events.set_column(events.column_names.index("line"), "line", lines)
        facts = extractor.tally.facts
        facts.sample = [(int(offsets[line - 1]), reason, text) for line, reason, text in facts.sample]
        facts.lines = 0
    position = rows[POSITION_COLUMN][0].as_py() if POSITION_COLUMN in own else 0
    return FramePiece(position, file, events, extractor.tally)


def _events_of_batch(extractor: Extractor, table: pa.Table, last: int) -> Iterator[pa.Table]:
    """Yield the events among rows with a mapping's columns. Their lines go on from those so far, up to `last`."""
    if _LINE not in table.column_names:
        yield from extractor.events_of_table(table)
        return
    before = extractor.tally.facts.lines
    lines = [line or b"" for line in table[_LINE].to_pylist()]
    data = b"\n".join([*lines, b""])
    if table.num_columns == 1 and data.count(b"\n") == len(lines):
        after = before + len(lines)
        yield extractor.events_of_block(records.LineBlock(before, after, data, is_last=after == last))
        return
    some = records.from_texts(lines, before)
    some.is_last = some.end == last
    if of_kafka := [name for name in table.column_names if name.startswith("$")]:
        beside = list(records.rows_of(table, of_kafka))
        some.records = [
            {**record, **beside[line - before - 1]} for record, line in zip(some.records, some.lines, strict=True)
        ]
    yield extractor.events(some)
