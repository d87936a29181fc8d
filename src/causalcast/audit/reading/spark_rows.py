"""Reading tasks for files that Python on an executor cannot open: those behind a Hadoop connector, or the driver's.

Spark fetches JSON lines and Parquet in parallel and hands lines and columns, unchecked, to the one reader. The driver
reads small inputs, and the formats that Spark would alter or cannot read.
"""

import itertools
import posixpath
import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from functools import partial
from typing import Final
from urllib.parse import unquote, urlsplit

import numpy as np
import pyarrow as pa
from pyspark.sql import SparkSession
from pyspark.sql.pandas.types import from_arrow_schema

from causalcast.audit.engine.base import FrameTasks, Numbered, Order
from causalcast.audit.reading import reader, storage
from causalcast.audit.reading.archives import MEMBER_PATH
from causalcast.audit.reading.formats import File
from causalcast.spark.session import compile_plans

BY_DRIVER: Final = 16 * 2**20
"""Bytes of input up to which the driver reads it all: starting Spark SQL takes longer."""
_CODECS: Final = {".gz": "gzip", ".bz2": "bz2", ".deflate": "gzip", ".snappy": "hadoop-snappy", ".lz4": "hadoop-lz4"}
"""Spark tells a compression by the name, the reader by the content."""
_ALTERED: Final = re.compile(r"time|date|duration|null|uint|half|view|fixed|extension|decimal256")
"""Arrow types that do not come through Spark as they are."""
_HIDDEN: Final = re.compile(r"[._].*|.*\._COPYING_")
"""Names that Spark skips silently."""
_ORIGIN: Final = ("_metadata.file_path", "_metadata.file_block_start")


def unseen(paths: Sequence[tuple[str, int]]) -> Iterator[str]:
    """Yield those of the driver's files that this executor lacks. Each path is given with its least size."""
    return (path for path, size in paths if (storage.look_of(path) or (-1,))[0] < size)


def tasks(session: SparkSession, files: Sequence[File]) -> Numbered:
    """Return tasks that read `files`, with keys that put those of each file in order."""
    large = sum(file.size for file in files if storage.by_connector(file.path)) > BY_DRIVER
    alike: dict[tuple[str, pa.Schema | None], dict[str, tuple[int, File]]] = {}
    rest: list[tuple[Order, reader.ReadingTask]] = []
    for number, file in enumerate(files):
        connected = storage.by_connector(file.path)
        columns = reader.parquet_columns(file) if large and connected and file.form == "parquet" else None
        if large and connected and is_fetchable(file, columns):
            scheme, _, authority, path = file.path.split("/", 3)
            alike.setdefault((scheme + authority, columns), {})[_normal(path)] = number, file
            continue
        for span in reader.split_file(file):
            read = partial(iter, list(reader.read([span]))) if connected else partial(reader.read, [span])
            rest.append(((number, span.first, 0), reader.ReadingTask(file.path, read)))
    if not alike:
        return Numbered(rest, [])
    from causalcast.audit.reading import hadoop  # noqa: PLC0415 - needs py4j, which a client of Connect lacks

    first = next(file.path for file in files if storage.by_connector(file.path))
    with storage.named_errors(posixpath.dirname(first)), hadoop.os_errors():
        fetched = [_fetched(session, some, columns) for (_, columns), some in alike.items()]
    return Numbered(rest, fetched)


def is_fetchable(file: File, columns: pa.Schema | None) -> bool:
    """Return whether Spark would read a file as the audit does. `columns` are those of Parquet; lines have none."""
    if not storage.is_remote(file.path) or not is_legible(file):
        return False
    if columns is not None:
        return not any(_ALTERED.search(str(t).replace("not null", "")) for t in columns.types)
    return file.form == "lines"


def is_legible(file: File) -> bool:
    """Return whether Spark's own readers get all lines, or all rows of Parquet, out of a file."""
    name = posixpath.basename(file.path)
    if storage.is_being_written(file.path) or MEMBER_PATH.fullmatch(file.path) or _HIDDEN.fullmatch(name):
        return False
    if file.form == "parquet":
        return not file.compression
    is_plain = file.form == "lines" and file.utf8 and not (file.headless or file.completion)
    return is_plain and _CODECS.get(posixpath.splitext(name)[1], "") == file.compression


def _fetched(session: SparkSession, files: Mapping[str, tuple[int, File]], columns: pa.Schema | None) -> FrameTasks:
    paths = [storage.for_spark(file.path) for _, file in files.values()]
    compile_plans(session)
    source = session.read.options(recursiveFileLookup=True, ignoreCorruptFiles=False, ignoreMissingFiles=False)
    if columns is None:
        frame = source.text(paths).selectExpr(*_ORIGIN, "cast(value as binary)")
    else:
        frame = source.schema(from_arrow_schema(columns)).parquet(*paths).selectExpr(*_ORIGIN, "*")
    return FrameTasks(frame, partial(_unpacked, files))


def _unpacked(
    files: Mapping[str, tuple[int, File]], batches: Iterable[pa.RecordBatch]
) -> Iterator[tuple[Order, reader.ReadingTask]]:
    """Turn a partition into keyed tasks, each with about `SPAN_BYTES` of one block of a file."""
    for (uri, start), chunks in itertools.groupby(
        _chunks(batches), lambda chunk: (chunk[0][0].as_py(), chunk[1][0].as_py())
    ):
        number, file = files[_normal(unquote(urlsplit(uri).path))]
        for index, table in enumerate(
            _tables(chunk.select(range(len(_ORIGIN), chunk.num_columns)) for chunk in chunks)
        ):
            task = reader.ReadingTask(file.path, partial(reader.from_fetched, file, table, first=not (start or index)))
            yield (number, start, index), task


def _chunks(batches: Iterable[pa.RecordBatch]) -> Iterator[pa.RecordBatch]:
    """Split batches where the file or its block changes."""
    for batch in filter(len, batches):
        changes = np.diff(batch[0].dictionary_encode().indices) | np.diff(batch[1])
        for first, end in itertools.pairwise([0, *(np.flatnonzero(changes) + 1), len(batch)]):
            yield batch.take(np.arange(first, end))  # a slice would be pickled with the whole batch


def _tables(batches: Iterable[pa.RecordBatch]) -> Iterator[pa.Table]:
    """Gather batches into tables of about `SPAN_BYTES`."""
    gathered = []
    size = 0
    for batch in batches:
        gathered.append(batch)
        size += batch.nbytes
        if size >= reader.SPAN_BYTES:
            yield pa.Table.from_batches(gathered)
            gathered = []
            size = 0
    if gathered:
        yield pa.Table.from_batches(gathered)


def _normal(path: str) -> str:
    return posixpath.normpath(path.lstrip("/"))
