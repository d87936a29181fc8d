"""The audit of a queue from end to end, in this process or in a Spark session."""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, NamedTuple

import pyarrow as pa

from causalcast.audit.engine.base import LocalEngine, Output, StageEngine, Tasks
from causalcast.audit.errors import InputUnusable
from causalcast.audit.kafka import KafkaTopic
from causalcast.audit.mapping.file import LogMapping
from causalcast.audit.mapping.frames import OFFSET_COLUMN, log_rows
from causalcast.audit.mapping.promise import Promise
from causalcast.audit.queues import checks, reading, stages, verdict
from causalcast.audit.queues.batch import Buckets
from causalcast.audit.queues.database import SqlDatabase, duck_database
from causalcast.audit.queues.outputs import SUMMARIES, write_outputs
from causalcast.audit.queues.topic import TopicSnapshot
from causalcast.audit.queues.verdict import Logs
from causalcast.audit.reading import parquet_rows, reader
from causalcast.audit.reading.formats import File
from causalcast.audit.reading.sources import Inputs, refuse_changed
from causalcast.audit.result import AuditResult

if TYPE_CHECKING:
    from pyspark.sql import DataFrame, SparkSession

_BYTES_OF_A_LINE: Final = 150


class _Source(NamedTuple):
    """The tasks that read the logs, the function that reads one task, and about how many events there are."""

    read: Callable[[Any], Iterable[pa.Table | reading.Receipt]]
    tasks: Tasks
    events: int
    has_lines: bool = True
    spans: Sequence[reader.FileSpan] = ()
    is_kafka: bool = False


@dataclass(frozen=True, slots=True)
class QueueAudit:
    """The arguments of one audit of a queue.

    The logs are the DataFrame `frame`, or else the rows or Arrow table in `table`, or else the files of `inputs`.
    """

    mapping: LogMapping
    names: tuple[str, ...]
    inputs: Inputs
    table: Any
    frame: DataFrame | None
    grace: float | None
    say: Callable[[str], None] | None
    record: tuple[KafkaTopic, str] | None = None
    """The topic that is the record of what was published, and the group that is audited."""

    def run(self, session: SparkSession | None, out: Path | None, *, report: bool) -> AuditResult:
        """Judge on Spark, or in this process without a session, and write the outputs. Raises as `run_audit` does."""
        with self._engine(session) as engine, duck_database() as database:
            result, cases = self._judge(engine, session, database, for_page=report and out is not None)
            if out is not None:
                if report:
                    from causalcast.audit.report import write_report  # noqa: PLC0415 - slow to import

                    write_report(result, out / "report.html")
                tables = (table for blocks in engine.fetch(cases) for table in stages.cases_of(blocks))
                write_outputs(database, tables, result, out)
        return result

    def in_session(self, session: SparkSession) -> tuple[AuditResult, dict[str, DataFrame]]:
        """Return the result, and its tables as DataFrames. Those of cases stay on the executors."""
        from causalcast.audit.engine.spark import as_frame, running  # noqa: PLC0415 - needs PySpark

        with running(session, None, self.say) as engine, duck_database() as database:
            result, kept = self._judge(engine, session, database, for_page=False)
            cases = engine.to_frame(stages.cases_of, kept, checks.CASES)
            tables = {name: as_frame(session, database.table(query)) for name, query in SUMMARIES.items()}
        tables["findings"] = cases.where(checks.IS_REPORTED)
        tables["excused"] = cases.where(f"NOT {checks.IS_REPORTED}")
        return result, tables

    @contextlib.contextmanager
    def _engine(self, session: SparkSession | None) -> Iterator[StageEngine]:
        if session is None:
            yield LocalEngine(self.say)
            return
        from causalcast.audit.engine.spark import running  # noqa: PLC0415 - the local engine needs no PySpark

        with running(session, None, self.say) as engine:
            yield engine

    def _judge(
        self, engine: StageEngine, session: SparkSession | None, database: SqlDatabase, *, for_page: bool
    ) -> tuple[AuditResult, Tasks]:
        """Return the result, and the tasks that have all cases."""
        if self.record is not None and "offset" not in self.mapping.fields:
            raise InputUnusable(f"{self.mapping.name}: to be matched with a topic, lines need partition and offset")
        topic = None if self.record is None else TopicSnapshot.take(*self.record)
        source = self._source(session)
        count = source.events // (stages.BUCKET_ROWS * (stages.LOCAL_BUCKETS if session is None else 1)) + 1
        read: Output[Any] = engine.run("Reading the logs", partial(stages.read, source.read, count), source.tasks)
        refuse_changed(self.inputs)
        receipts = [each for each in read.results if isinstance(each, reading.Receipt)]
        stages.put_blocks(database, (each for each in read.results if isinstance(each, stages.RowBlock)))
        buckets = Buckets(engine, count, read.kept, all_cores=session is None)
        del read  # the local engine keeps each stage's rows in memory for as long as they have a name
        logs = Logs(self.names, receipts, source.has_lines, source.spans, self.inputs.unread, source.is_kafka, topic)
        logs = replace(logs, wants_own_lines=for_page)
        return verdict.judge(database, buckets, self.mapping, logs, self.grace), buckets.tasks

    def _source(self, session: SparkSession | None) -> _Source:
        """Return how the logs are read. The driver reads only what the executors cannot."""
        mapping = self.mapping
        if self.record is not None:  # lines that name no group are the audited group's
            mapping = replace(mapping, promise=Promise(groups=(self.record[1],)))
        if self.frame is not None:
            return _of_frame(mapping, self.frame, on_executors=session is not None)
        if self.table is not None:
            return _Source(iter, [list(reading.read_table(mapping, self.names[0], self.table))], len(self.table))
        files = self.inputs.files
        spans = reading.spans_of(files)
        events = round(sum(map(_events_in, files)) * reading.events_in_a_line(mapping, spans))
        source = _Source(partial(reading.read_spans, mapping), _in_tasks(spans), events, True, spans)
        if session is None:
            return source
        from causalcast.audit.queues import on_spark  # noqa: PLC0415
        from causalcast.spark.jobs import named_failures  # noqa: PLC0415 - see _engine

        with named_failures():
            if (frame := on_spark.fetched(session, mapping, files)) is not None:
                return _of_frame(mapping, frame, on_executors=True)
            if on_spark.executors_can_read(session, files):
                return source
        return source._replace(read=iter, tasks=[list(source.read(task)) for task in source.tasks])


def _of_frame(mapping: LogMapping, frame: DataFrame, *, on_executors: bool) -> _Source:
    from causalcast.spark.jobs import named_failures  # noqa: PLC0415 - see QueueAudit._engine

    with named_failures():
        rows = log_rows(frame, mapping)
        is_kafka = OFFSET_COLUMN in rows.columns
        tasks = rows if on_executors else [rows.toArrow()]
        return _Source(partial(reading.read_frame_rows, mapping), tasks, frame.count(), is_kafka, (), is_kafka)


def _events_in(file: File) -> int:
    """Return about how many events a file has."""
    if file.form != "parquet":
        return file.text_size // _BYTES_OF_A_LINE
    with reader.located(file.path):
        return sum(parquet_rows.group_sizes(file))


def _in_tasks(spans: Sequence[reader.FileSpan]) -> list[list[tuple[int, reader.FileSpan]]]:
    """Return the numbered spans in tasks. Small files share a task."""
    tasks: list[list[tuple[int, reader.FileSpan]]] = []
    size = reader.SPAN_BYTES
    for number, span in enumerate(spans):
        if size >= reader.SPAN_BYTES:
            tasks.append([])
            size = 0
        tasks[-1].append((number, span))
        size += span.file.text_size
    return tasks
