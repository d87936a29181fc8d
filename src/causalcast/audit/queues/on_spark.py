"""The audit of a queue on Spark: a session as an `SqlDatabase`, and the reading of logs on its executors."""

from __future__ import annotations

import contextlib
import itertools
import pickle
import re
import uuid
from functools import partial
from typing import TYPE_CHECKING, Any, Final

import pyarrow as pa
from pyspark import StorageLevel
from pyspark.sql.pandas.types import from_arrow_schema, to_arrow_schema
from pyspark.taskcontext import TaskContext

from causalcast.audit.engine import jobs
from causalcast.audit.engine.javas import release
from causalcast.audit.engine.session import on_this_machine, tuned_for_sql
from causalcast.audit.engine.spark import TASKS_PER_CORE, as_frame, as_table
from causalcast.audit.errors import AuditError
from causalcast.audit.mapping.extraction import Extractor
from causalcast.audit.mapping.frames import chunks_by_file, events_of_batch, selected, with_file_names
from causalcast.audit.queues import reading
from causalcast.audit.queues.database import BATCH_ROWS, Names
from causalcast.audit.queues.reading import ROWS, Receipt
from causalcast.audit.reading import reader, storage
from causalcast.audit.reading.spark_rows import BY_DRIVER, is_fetchable, unseen

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator, Sequence

    from pyspark.sql import DataFrame, SparkSession

    from causalcast.audit.mapping.file import LogMapping
    from causalcast.audit.reading.formats import File

_WITH_RECEIPT: Final = ROWS.append(pa.field("receipt", pa.binary()))
"""A task's rows. A row whose `receipt` has a pickled receipt or error has nothing else, and goes to the driver."""
_PIECES_OF_A_PARTITION: Final = 2**24
_BYTES_OF_A_TASK: Final = 32 * 2**20


class SparkDatabase:
    """An `SqlDatabase` whose tables are temporary views of a session, under names that no other audit has."""

    def __init__(self, session: SparkSession) -> None:
        self.session = session
        self._prefix = f"causalcast_{uuid.uuid4().hex[:12]}_"
        self._names = Names()
        self._temporary_views: list[str] = []

    def put(self, name: str, table: pa.Table) -> None:
        self.name(name, as_frame(self.session, table))

    def view(self, name: str, query: str) -> None:
        self._names.add_view(name, query)

    def keep(self, name: str, query: str) -> None:
        self.name(name, self.kept(query))

    def rows(self, query: str) -> list[dict[str, Any]]:
        return [row.asDict(recursive=True) for row in self.frame(query).collect()]

    def batches(self, query: str) -> pa.RecordBatchReader:
        frame = self.frame(query)
        schema = to_arrow_schema(frame.schema)

        def fetched() -> Iterator[pa.RecordBatch]:
            rows = (row.asDict(recursive=True) for row in frame.toLocalIterator())
            while some := list(itertools.islice(rows, BATCH_ROWS)):
                yield pa.RecordBatch.from_pylist(some, schema)

        return pa.RecordBatchReader.from_batches(schema, fetched())

    def frame(self, query: str) -> DataFrame:
        """Return a query as a DataFrame."""
        return self.session.sql(self._names.expanded(query))

    def kept(self, query: str) -> DataFrame:
        """Run a query, and return its result, which waits on the executors' disks for as long as it is in use."""
        on_disk: dict[str, Any] = {"storageLevel": StorageLevel.DISK_ONLY} if release() >= (4, 0) else {}
        frame = self.frame(query)
        # Renaming gives the columns new identities. Spark fails to join two results that share one.
        return frame.toDF(*frame.columns).localCheckpoint(**on_disk)

    def name(self, name: str, frame: DataFrame) -> None:
        """Make a DataFrame known under a name."""
        frame.createTempView(self._prefix + name)
        self._temporary_views.append(self._prefix + name)
        self._names.add_table(name, self._prefix + name)

    def close(self) -> None:
        """Drop the views."""
        while self._temporary_views:
            with contextlib.suppress(AuditError), jobs.named_failures():
                self.session.catalog.dropTempView(self._temporary_views.pop())


@contextlib.contextmanager
def spark_database(session: SparkSession, size: int) -> Iterator[SparkDatabase]:
    """Yield a database for logs of `size` bytes. A failure of Spark becomes a `JobFailed`."""
    with jobs.named_failures(), tuned_for_sql(session, size), contextlib.closing(SparkDatabase(session)) as database:
        yield database


def load_files(
    database: SparkDatabase, mapping: LogMapping, files: Sequence[File]
) -> tuple[list[Receipt], list[reader.FileSpan]]:
    """Define `$read`. Return the receipts, and the span of each piece if the rows know their lines.

    The executors read the files where they can open them. Large files that only a Hadoop connector reaches are
    fetched by Spark, which does not tell their lines. The driver reads what is left.

    Raises:
        InputUnusable: a file cannot be read.
    """
    session = database.session
    by_connector = [file for file in files if storage.by_connector(file.path)]
    is_large = sum(file.size for file in by_connector) > BY_DRIVER
    if is_large and (frame := _fetched(session, mapping, files)) is not None:
        return load_frame(database, mapping, frame), []
    spans = reading.spans_of(files)
    if by_connector or not _executors_see(session, files):
        return reading.load(database, reading.read_spans(mapping, spans, range(len(spans)))), spans
    size = sum(file.size for file in files)
    tasks = min(len(spans), max(size // _BYTES_OF_A_TASK, min(size // 2**20, TASKS_PER_CORE), 1))
    numbers = session.range(len(spans), numPartitions=tasks)
    return _load(database, numbers, partial(_read_spans, mapping, spans)), spans


def load_frame(database: SparkDatabase, mapping: LogMapping, frame: DataFrame) -> list[Receipt]:
    """Define `$read` from the rows of a DataFrame, and return the receipts."""
    return _load(database, with_file_names(selected(frame, mapping)), partial(_read_partition, mapping))


def read_collected(mapping: LogMapping, frame: DataFrame) -> Iterator[pa.Table | Receipt]:
    """Fetch a DataFrame, and read its rows in this process."""
    return _read_partition(mapping, as_table(with_file_names(selected(frame, mapping))).to_batches())


def _fetched(session: SparkSession, mapping: LogMapping, files: Sequence[File]) -> DataFrame | None:
    """Return files as one DataFrame, if they are all lines or all Parquet, and Spark reads them as the audit does."""
    forms = {file.form for file in files}
    columns = pa.schema([]) if forms == {"parquet"} else None
    needs_folders = any(name in mapping.paths() for file in files for name, _ in file.partition)
    if len(forms) > 1 or needs_folders or not all(is_fetchable(file, columns) for file in files):
        return None
    paths = [re.sub(r"([\\\[\]{}*?])", r"\\\1", file.path) for file in files]
    source = session.read.options(recursiveFileLookup=True, ignoreCorruptFiles=False, ignoreMissingFiles=False)
    return source.text(paths) if columns is None else source.option("mergeSchema", True).parquet(*paths)


def _executors_see(session: SparkSession, files: Sequence[File]) -> bool:
    """Return whether an executor finds all local files, each with at least the size that the driver saw."""
    local = [(file.path, file.size) for file in files if not storage.is_remote(file.path)]
    if not local or on_this_machine(session):
        return True
    return not session.range(1, numPartitions=1).mapInArrow(partial(_unseen, local), "path string").take(1)


def _load(
    database: SparkDatabase, source: DataFrame, read: Callable[[Iterable[pa.RecordBatch]], Iterator[pa.Table | Receipt]]
) -> list[Receipt]:
    """Define `$read` by running `read` on each partition of `source`. Return the receipts, or raise a task's error."""
    database.name("reading", source.mapInArrow(partial(_as_batches, read), from_arrow_schema(_WITH_RECEIPT)))
    database.keep("with_receipts", "SELECT * FROM $reading")
    database.view("read", f"SELECT {', '.join(ROWS.names)} FROM $with_receipts WHERE receipt IS NULL")
    told = database.rows("SELECT receipt FROM $with_receipts WHERE receipt IS NOT NULL")
    receipts = [pickle.loads(row["receipt"]) for row in told]
    for receipt in receipts:
        if isinstance(receipt, Exception):
            raise receipt
    return receipts


# ------------------------------------------------------------------------------------------------ on the executors


def _as_batches(
    read: Callable[[Iterable[pa.RecordBatch]], Iterator[pa.Table | Receipt]], batches: Iterable[pa.RecordBatch]
) -> Iterator[pa.RecordBatch]:
    """Run a task. An error for the user travels as a value, since Spark keeps only the text of an exception."""
    try:
        for each in read(batches):
            if isinstance(each, Receipt):
                yield _for_the_driver(each)
            else:
                yield from each.append_column("receipt", pa.nulls(each.num_rows, pa.binary())).to_batches()
    except (AuditError, OSError) as error:
        yield _for_the_driver(error)
    for _ in batches:  # Spark ends a worker that leaves input unread
        pass


def _for_the_driver(value: object) -> pa.RecordBatch:
    return pa.RecordBatch.from_pylist([{"receipt": pickle.dumps(value)}], _WITH_RECEIPT)


def _read_spans(
    mapping: LogMapping, spans: Sequence[reader.FileSpan], batches: Iterable[pa.RecordBatch]
) -> Iterator[pa.Table | Receipt]:
    for batch in batches:
        yield from reading.read_spans(mapping, spans, batch[0].to_pylist())


def _read_partition(mapping: LogMapping, batches: Iterable[pa.RecordBatch]) -> Iterator[pa.Table | Receipt]:
    """Read a partition, with one piece for each file in it."""
    context = TaskContext.get()
    first_piece = (context.partitionId() if context else 0) * _PIECES_OF_A_PARTITION
    pieces: dict[str, tuple[int, Extractor]] = {}
    for file, batch in chunks_by_file(batches):
        if file not in pieces:
            pieces[file] = (first_piece + len(pieces), Extractor(mapping, file))
        piece, extractor = pieces[file]
        with reader.located(file, before=None):
            for events in events_of_batch(extractor, batch):
                yield reading.as_rows(mapping, events, piece)
    for file, (piece, extractor) in pieces.items():
        yield Receipt(piece, file, extractor.tally)


def _unseen(files: Sequence[tuple[str, int]], batches: Iterable[pa.RecordBatch]) -> Iterator[pa.RecordBatch]:
    for _ in batches:
        yield pa.record_batch({"path": pa.array(itertools.islice(unseen(files), 1), pa.string())})
