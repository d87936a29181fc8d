"""The engine that runs stages on Spark's executors, through the DataFrame API: in classic sessions and on Connect.

A stage is one `mapInArrow`, whose rows are pieces of pickled values. With a folder that all executors share, values
wait there and Spark moves their names (`depot`). Without one, kept values remain on the executors' disks and Spark
shuffles them by key.
"""

import contextlib
import itertools
import os
import pickle
import socket
import struct
import tempfile
import uuid
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from functools import partial
from operator import itemgetter
from pathlib import Path
from typing import Any, Final

import numpy as np
import pyarrow as pa
from pyspark import StorageLevel, cloudpickle
from pyspark.sql import DataFrame, SparkSession
from pyspark.taskcontext import TaskContext

from causalcast.audit.engine.base import FrameTasks, Keep, Numbered, Order, Output, Tasks, Unpack, routed
from causalcast.audit.engine.depot import Stored, store
from causalcast.audit.errors import AuditError, EnvironmentUnusable, FolderNotShared
from causalcast.spark import jobs
from causalcast.spark.progress import step
from causalcast.spark.session import is_connect, on_this_machine
from causalcast.support.version import __version__

TASKS_PER_CORE: Final = 8
"""The most Spark tasks of a stage for each core. Beyond that, one Spark task runs several of the stage's tasks."""
ROWS_PER_TASK: Final = 1_000_000
"""Rows of a DataFrame that a stage is given at once."""
IN_PLAN: Final = 2**20
"""The most bytes of pickled tasks that travel in the query plan. Every Spark task receives the whole plan."""
PIECE: Final = 16 * 2**20
"""The most bytes of a value in one row, and of a stage in a plan on Connect, whose messages have at most 128 MiB."""
_COLUMNS: Final = "key string, task binary, ordinal long, piece long, value binary"
"""`key` is that of a kept value, and null for one that goes to the driver."""


@dataclass(frozen=True, slots=True)
class _Kept:
    """A task that consists of the kept values of one key, which wait in the shared folder."""

    values: list[Stored[Any]]


class SparkEngine:
    """Runs stages in a session, whose settings it leaves as they are.

    `tasks_per_core` bounds the Spark tasks of a stage; with `None` each task is one.
    """

    def __init__(
        self,
        session: SparkSession,
        folder: Path | None,
        say: Callable[[str], None] | None = None,
        tasks_per_core: int | None = TASKS_PER_CORE,
    ) -> None:
        self.say = say
        self.folder = folder
        self.session = session
        self.cores = 1 if is_connect(session) else session.sparkContext.defaultParallelism
        self.counted: Callable[[], tuple[int, int] | None] = lambda: None
        """Returns the Spark tasks of the running stage that are done, and all; `None` where Spark does not tell."""
        self._tasks_per_core = tasks_per_core
        self._persisted: list[DataFrame] = []

    @property
    def shared(self) -> bool:
        return self.folder is not None

    def wait_for_executors(self) -> None:
        """Run an empty stage, so that the wait for executors has its own name and their faults show at once."""
        if on_this_machine(self.session):
            return
        with contextlib.suppress(FolderNotShared):  # the first real stage says so too
            self.run("Waiting for Spark's executors", iter, [()])
        self.cores = jobs.cores(self.session)

    def close(self) -> None:
        for file in self.folder.iterdir() if self.folder and self.folder.is_dir() else ():
            file.unlink()
        while self._persisted:
            with contextlib.suppress(EnvironmentUnusable), jobs.named_failures():
                self._persisted.pop().unpersist()

    def run[T](self, name: str, stage: Callable[[Any], Iterable[T | Keep]], tasks: Tasks) -> Output[T]:
        """Run a stage on each task.

        `tasks` may also be `FrameTasks`, `Numbered`, or a DataFrame, whose rows the stage gets as Arrow tables.
        """
        if isinstance(tasks, list) and not tasks:
            return Output([], [])
        with jobs.named_failures(), jobs.counting(self.session) as self.counted, step(self.say, name, self._figures):
            run = partial(_run, __version__, self.folder, self._sent(stage))
            done, *more = (rows.frame.mapInArrow(partial(run, rows.unpack), _COLUMNS) for rows in self._rows(tasks))
            for frame in more:
                done = done.union(frame)
            told = done
            if not self.shared:
                self._persisted.append(done.persist(StorageLevel.DISK_ONLY))
                told = done.where("key is null")
            output: Output[Any] = routed(_joined(sorted(row[1:] for row in told.collect())))
        for value in output.results:
            if isinstance(value, Exception):
                raise value
        results = [value.get() for value in output.results]
        if self.shared or not output.kept:
            return Output(results, [_Kept(values) for values in output.kept])
        numbers = {key: number for number, (key, *_) in enumerate(output.kept)}
        return Output(
            results, FrameTasks(_by_key(done.where("key is not null"), len(numbers)), partial(_kept, numbers))
        )

    def fetch(self, kept: Tasks) -> Iterator[list[Any]]:
        if isinstance(kept, list):
            yield from map(_given, kept)
            return
        with jobs.named_failures():
            for _, rows in itertools.groupby(kept.frame.toLocalIterator(), itemgetter(0)):
                yield list(_joined(row[1:] for row in rows))

    def to_frame(self, stage: Callable[[Any], Iterable[pa.Table]], kept: Tasks, schema: pa.Schema) -> DataFrame:
        """Return the tables that a stage makes of kept tasks. The rows stay on the executors, and outlast `close`."""
        from pyspark.sql.pandas.types import from_arrow_schema  # noqa: PLC0415 - imports pandas

        with jobs.named_failures():
            (rows,) = self._rows(kept)
            frame = rows.frame.mapInArrow(partial(_as_rows, stage, rows.unpack), from_arrow_schema(schema))
            return frame.localCheckpoint(storageLevel=StorageLevel.DISK_ONLY)

    def _figures(self) -> str | None:
        counts = self.counted()
        return counts and f"{counts[0]} of {counts[1]} tasks"

    def _sent(self, stage: Callable[[Any], Iterable[Any]]) -> Callable[[], bytes]:
        """Return a function by which an executor gets the pickled stage.

        Without a shared folder the stage contains the clock, and may be too large for a message of Connect.
        """
        data = _dumps(stage)
        if len(data) <= PIECE or not is_connect(self.session):  # a classic session broadcasts what is large
            return partial(bytes, data)
        with tempfile.TemporaryDirectory(prefix="causalcast-stage-") as folder:
            file = Path(folder, f"causalcast-{uuid.uuid4().hex}")
            file.write_bytes(data)
            self.session.addArtifacts(str(file), file=True)
        return partial(_artifact, file.name)

    def _rows(self, tasks: Tasks) -> list[FrameTasks]:
        if isinstance(tasks, list):
            return [self._listed([((number,), task) for number, task in enumerate(tasks)])]
        if isinstance(tasks, Numbered):
            return [self._listed(tasks.listed), *tasks.rows] if tasks.listed else tasks.rows
        return [tasks if isinstance(tasks, FrameTasks) else FrameTasks(tasks, _tables)]

    def _listed(self, tasks: list[tuple[Order, Any]]) -> FrameTasks:
        """Return a list of tasks as a DataFrame: in the plan, in the shared folder, or as rows if neither will do."""
        pickled = list(map(_dumps, tasks))
        parts = min(len(tasks), self._tasks_per_core * self.cores) if self._tasks_per_core else len(tasks)
        large = sum(map(len, pickled)) > IN_PLAN
        if large and not self.shared:
            rows = [(str(i), b"", i, *piece) for i, data in enumerate(pickled) for piece in _pieces(data)]
            return FrameTasks(_by_key(self.session.createDataFrame(rows, _COLUMNS), parts), _values)
        stored = store([np.frombuffer(data, np.uint8) for data in pickled], self.folder if large else None)
        return FrameTasks(self.session.range(len(tasks), numPartitions=parts), partial(_chosen, stored))


@contextlib.contextmanager
def running(
    session: SparkSession, folder: Path | None = None, say: Callable[[str], None] | None = None
) -> Iterator[SparkEngine]:
    """Yield an engine whose executors have answered. Without a `folder`, those on this machine get a temporary one."""
    with contextlib.ExitStack() as stack:
        if folder is None and on_this_machine(session):
            folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="causalcast-audit-")))
        with jobs.named_failures():
            engine = stack.enter_context(contextlib.closing(SparkEngine(session, folder, say)))
        engine.wait_for_executors()
        yield engine


def as_frame(session: SparkSession, table: pa.Table) -> DataFrame:
    """Return a table as a DataFrame. Connect takes no empty Arrow table."""
    from pyspark.sql.pandas.types import from_arrow_schema  # noqa: PLC0415 - imports pandas

    return (
        session.createDataFrame(table)
        if table.num_rows
        else session.createDataFrame([], from_arrow_schema(table.schema))
    )


def _by_key(frame: DataFrame, partitions: int) -> DataFrame:
    return frame.repartition(partitions, "key").sortWithinPartitions("key", "task", "ordinal", "piece")


def _dumps(value: object) -> bytes:
    data: bytes = cloudpickle.dumps(value)  # type: ignore[no-untyped-call]
    return data


def _pieces(data: bytes) -> Iterator[tuple[int, bytes]]:
    return enumerate(data[at : at + PIECE] for at in range(0, len(data), PIECE))


def _joined(rows: Iterable[tuple[Any, ...]]) -> Iterator[Any]:
    """Return the values of sorted rows of task, ordinal, piece and bytes."""
    for _, pieces in itertools.groupby(rows, itemgetter(0, 1)):
        yield pickle.loads(b"".join(piece[3] for piece in pieces))


# ---------------------------------------------------------------------------------------------- on the executors


def _run(
    version: str, folder: Path | None, sent: Callable[[], bytes], unpack: Unpack, batches: Iterable[pa.RecordBatch]
) -> Iterator[pa.RecordBatch]:
    """Run the tasks of one partition. Errors for the user travel as values: Spark keeps only their text."""
    number: Order = (2**63, _partition())
    try:
        if version != __version__:
            raise EnvironmentUnusable(
                f"{socket.gethostname()} has causalcast {__version__}: install the driver's version there, {version}"
            )
        if folder is not None and not os.access(folder, os.W_OK):
            raise FolderNotShared(f"{socket.gethostname()} cannot write to {folder.parent}")
        stage = pickle.loads(sent())
        told_keys = set()
        for number, task in unpack(batches):
            for ordinal, value in enumerate(stage(_given(task))):
                if not isinstance(value, Keep):
                    yield from _batches(None, number, ordinal, store(value, folder))
                elif folder is not None:
                    yield from _batches(None, number, ordinal, Keep(value.key, store(value.value, folder)))
                else:
                    if value.key not in told_keys:
                        told_keys.add(value.key)
                        yield from _batches(None, number, ordinal, Keep(value.key, repr(value.key)))
                    yield from _batches(repr(value.key), number, ordinal, value.value)
    except (AuditError, OSError) as error:
        yield from _batches(None, number, -1, error)
    for _ in batches:  # Spark ends a worker that leaves input unread
        pass


def _given(task: Any) -> Any:
    """Return a task as its stage takes it, with the values that wait in the shared folder."""
    return [value.get() for value in task.values] if isinstance(task, _Kept) else task


def _as_rows(
    stage: Callable[[Any], Iterable[pa.Table]], unpack: Unpack, batches: Iterable[pa.RecordBatch]
) -> Iterator[pa.RecordBatch]:
    for _, task in unpack(batches):
        for table in stage(_given(task)):
            yield from table.to_batches()


def _batches(key: str | None, task: Order, ordinal: int, value: object) -> Iterator[pa.RecordBatch]:
    """Yield a pickled value as rows of `_COLUMNS`. `ordinal` counts the values that one task has yielded."""
    order = struct.pack(f">{len(task)}Q", *task)  # sorts as the numbers do
    for piece, data in _pieces(pickle.dumps(value, protocol=5)):
        columns = [pa.array([key], pa.string()), [order], [ordinal], [piece], pa.array([data], pa.binary())]
        yield pa.record_batch(columns, names=["key", "task", "ordinal", "piece", "value"])


def _partition() -> int:
    context = TaskContext.get()
    return context.partitionId() if context else 0


def _artifact(name: str) -> bytes:
    from pyspark import SparkFiles  # noqa: PLC0415 - the client package of Spark Connect has none

    return Path(SparkFiles.get(name)).read_bytes()


def _chosen(tasks: Stored[list[Any]], batches: Iterable[pa.RecordBatch]) -> Iterator[tuple[Order, Any]]:
    pickled = tasks.get()
    return (pickle.loads(pickled[index]) for batch in batches for index in batch[0].to_pylist())


def _each_row(batches: Iterable[pa.RecordBatch]) -> Iterator[tuple[Any, ...]]:
    for batch in batches:
        *names, values = batch.columns
        yield from zip(*(column.to_pylist() for column in names), (value.as_buffer() for value in values), strict=True)


def _values(batches: Iterable[pa.RecordBatch]) -> Iterator[tuple[Order, Any]]:
    return _joined(row[1:] for row in _each_row(batches))


def _kept(numbers: dict[str, int], batches: Iterable[pa.RecordBatch]) -> Iterator[tuple[Order, Any]]:
    for key, rows in itertools.groupby(_each_row(batches), itemgetter(0)):
        yield (numbers[key],), list(_joined(row[1:] for row in rows))


def _tables(batches: Iterable[pa.RecordBatch]) -> Iterator[tuple[Order, pa.Table]]:
    """Gather a partition's rows into tables of about `ROWS_PER_TASK`."""
    numbers = zip(itertools.repeat(_partition()), itertools.count())
    gathered = []
    rows = 0
    for batch in batches:
        gathered.append(batch)
        rows += len(batch)
        if rows >= ROWS_PER_TASK:
            yield next(numbers), pa.Table.from_batches(gathered)
            gathered = []
            rows = 0
    if gathered:
        yield next(numbers), pa.Table.from_batches(gathered)
