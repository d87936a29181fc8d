"""The engine that runs stages on Spark's executors.

With a folder that all executors share, values wait there and Spark moves their names (`depot`). Without one, kept
values remain on the executors' disks and Spark shuffles them by key.
"""

from __future__ import annotations

import contextlib
import os
import pickle
import re
import socket
import uuid
from dataclasses import dataclass
from functools import partial
from operator import itemgetter
from typing import TYPE_CHECKING, Any, Final, TypeVar

import pyarrow as pa
from py4j.protocol import Py4JError  # type: ignore[import-untyped]
from pyspark import RDD, StorageLevel
from pyspark.errors import PySparkException
from pyspark.sql import DataFrame, SparkSession

from causalcast.audit.engine.base import Keep, Output, Tasks, routed
from causalcast.audit.engine.depot import Stored, store
from causalcast.audit.engine.progress import step
from causalcast.audit.errors import AuditError, EnvironmentUnusable, FolderNotShared
from causalcast.version import __version__

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator
    from pathlib import Path

T = TypeVar("T")

TASKS_PER_CORE: Final = 8
"""Spark tasks for each core, up to which the tasks of a stage get one each."""
ROWS_PER_TASK: Final = 1_000_000
"""Rows of a DataFrame that a stage is given at once."""
_GROUP: Final = "spark.jobGroup.id"


class SparkEngine:
    """Runs stages in a session, whose settings it leaves as they are. `close` frees the values that were kept."""

    def __init__(self, session: SparkSession, folder: Path | None, say: Callable[[str], None] | None = None) -> None:
        self.say = say
        self.folder = folder
        self._context = session.sparkContext
        self.cores = self._context.defaultParallelism
        self._persisted: list[RDD[Any]] = []

    @property
    def shared(self) -> bool:
        return self.folder is not None

    def wait_for_executors(self) -> None:
        """Run an empty stage, so that the wait for executors has its own name and their faults show at once."""
        with contextlib.suppress(FolderNotShared):  # the first real stage says so too
            self.run("Waiting for Spark's executors", iter, [()])
        self.cores = self._context.defaultParallelism

    def close(self) -> None:
        for rdd in self._persisted:
            with contextlib.suppress(Py4JError):
                rdd.unpersist()

    def run(self, name: str, stage: Callable[[Any], Iterable[T | Keep]], tasks: Tasks) -> Output[T]:
        """Run a stage; `tasks` may be a DataFrame too, whose rows the stage is given as Arrow tables."""
        if isinstance(tasks, list) and not tasks:
            return Output([], [])
        done = self._numbered(tasks).flatMap(partial(_run_task, stage, self.folder, __version__))
        told = done
        if not self.shared:
            self._persisted.append(done.persist(StorageLevel.DISK_ONLY))
            told = done.mapValues(lambda value: Keep(value.key, None) if isinstance(value, Keep) else value)
        with self._job(name):
            output: Output[Any] = routed(_in_order(told.collect()))
        for value in output.results:
            if isinstance(value, Exception):
                raise value
        results = [value.get() for value in output.results]
        if self.shared or not output.kept:
            return Output(results, [_Kept(values) for values in output.kept])
        keyed = done.filter(lambda item: isinstance(item[1], Keep)).map(lambda i: (i[1].key, (i[0], i[1].value)))
        return Output(results, keyed.groupByKey(len(output.kept)).mapValues(lambda items: _Kept(_in_order(items))))

    def _numbered(self, tasks: Tasks) -> RDD[tuple[Any, Any]]:
        if isinstance(tasks, RDD):
            return tasks
        if isinstance(tasks, DataFrame):
            return tasks.mapInArrow(_tables, "rows binary").rdd.mapPartitionsWithIndex(
                lambda part, rows: (((part, i), pickle.loads(row[0])) for i, row in enumerate(rows))
            )
        return self._context.parallelize(list(enumerate(tasks)), max(1, min(len(tasks), TASKS_PER_CORE * self.cores)))

    @contextlib.contextmanager
    def _job(self, name: str) -> Iterator[None]:
        """Report a job's progress, and turn its failure into one line while Spark can still tell the reason."""
        before: Any = self._context.getLocalProperty(_GROUP)
        group = before or f"causalcast-{uuid.uuid4().hex}"
        self._context.setLocalProperty(_GROUP, group)
        try:
            with step(self.say, name, partial(self._figures, group)):
                yield
        except (Py4JError, PySparkException) as error:
            cause: BaseException | None = error
            while cause is not None:
                if isinstance(cause, KeyboardInterrupt):  # it broke the connection to Java
                    raise KeyboardInterrupt from None
                cause = cause.__context__
            reason = said(str(getattr(error, "java_exception", error)))
            if re.search("ModuleNotFoundError|PYTHON_VERSION_MISMATCH|Cannot run program", reason):
                reason += f": set PYSPARK_PYTHON to a Python that has causalcast[audit] {__version__} on every executor"
            raise EnvironmentUnusable(f"a Spark job failed: {reason}") from error
        finally:
            with contextlib.suppress(Py4JError):
                self._context.setLocalProperty(_GROUP, before)

    def _figures(self, group: str) -> str:
        with contextlib.suppress(Py4JError):
            tracker = self._context.statusTracker()
            if job := tracker.getJobInfo(max(tracker.getJobIdsForGroup(group), default=-1)):
                stages = [stage for number in job.stageIds if (stage := tracker.getStageInfo(number))]
                return f"{sum(s.numCompletedTasks for s in stages)} of {sum(s.numTasks for s in stages)} tasks"
        return "no task has begun"


@dataclass(frozen=True, slots=True)
class _Kept:
    values: list[Stored[Any]]


def _in_order(items: Iterable[tuple[Any, Any]]) -> list[Any]:
    return [value for _, value in sorted(items, key=itemgetter(0))]


def _run_task(
    stage: Callable[[Any], Iterable[Any]], folder: Path | None, version: str, numbered: tuple[Any, Any]
) -> Iterator[tuple[Any, Any]]:
    """Run one task on an executor. Errors for the user travel as values: Spark keeps only their text."""
    number, task = numbered
    try:
        if version != __version__:
            raise EnvironmentUnusable(
                f"{socket.gethostname()} has causalcast {__version__}: install the driver's version there, {version}"
            )
        if folder is not None and not os.access(folder, os.W_OK):
            raise FolderNotShared(f"{socket.gethostname()} cannot write to {folder.parent}")
        for i, value in enumerate(stage([v.get() for v in task.values] if isinstance(task, _Kept) else task)):
            kept = isinstance(value, Keep)
            yield (number, i), Keep(value.key, store(value.value, folder)) if kept else store(value, folder)
    except (AuditError, OSError) as error:
        yield (number, -1), error


def _tables(batches: Iterable[pa.RecordBatch]) -> Iterator[pa.RecordBatch]:
    """Pack a partition's rows into tables of about `ROWS_PER_TASK`, each one value."""
    held: list[pa.RecordBatch] = []
    for batch in batches:
        held.append(batch)
        if sum(map(len, held)) >= ROWS_PER_TASK:
            yield pa.record_batch({"rows": [pickle.dumps(pa.Table.from_batches(held))]})
            held = []
    if held:
        yield pa.record_batch({"rows": [pickle.dumps(pa.Table.from_batches(held))]})


def said(error: str) -> str:
    """Return the one line of an error of Spark that says what happened; of one in a worker, its last."""
    found = re.search(r"Traceback .*\n(?:[ \t].*\n)*(\S.*)", error)
    return found[1] if found else (error.strip().splitlines() or ["no reason given"])[0]
