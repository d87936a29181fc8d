"""`causalcast watch` for a queue: follows a directory in this process, or a Kafka topic on Spark.

Spark's file source never reads a file twice, so it cannot follow logs that grow. A directory is polled as that of a
broadcast is, and since its lines are then in this process, one window judges them here.

Beside the audit's findings, the monitor reports what keeps it from judging, as undecided:

* `stalled`: Messages wait for a group of which no line has come for a grace. Each task reports its own `count`.
* `silent`: A process has had no line for `silence`, as each old pod after a deploy.
* `misfit`: Lines have come for a grace, and the mapping finds no event in them.
* `dropped`: A collector dropped lines. Losses then are undecided, and a topic's status is 4.
* `withdrawn`: A message that was reported as `lost` has been handled after all, or falls under `dropped`. Its `count`
  is 0 if that loss was undecided.
* `overflow`: The state is full, so `count` messages were not judged for loss.
* `restarted`: The state in the checkpoint was of another version or promise.

The names of the metrics begin with `causalcast_watch_`: `lines_read_total`, `lines_skipped_total`, `lines_waiting`,
`findings_total` by `kind` and `status`, `log_lag_seconds` by `process`, and `last_step_timestamp_seconds`.

From Kafka, each record's `value` is a line. A mapping may use `$key`, `$topic`, `$partition`, `$offset` and
`$timestamp`. Spark's connector is fetched from the mirror in `DEFAULT_ARTIFACT_REPOSITORY` or `--repositories`, or else
from Maven Central, unless `PYSPARK_SUBMIT_ARGS` has `--jars` or `--packages`. `--findings-topic` refuses any audited
topic. After a failure a finding may be sent again, with the same key.

Two tasks share the messages. With `order`, `one_at_a_time` or `offset` in the mapping, and for a directory, one task
has them all. A task holds at most 1,000,000 waiting lines, 100,000 lines of messages that may yet be withdrawn, and
400,000 entries for each check of neighbours.
"""

from __future__ import annotations

import contextlib
import re
import time
import zlib
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Final

import msgspec
import pyarrow as pa
import pyarrow.compute as pc

from causalcast.audit.broadcasts.findings.outputs import write_whole
from causalcast.audit.broadcasts.live.attempts import GOES_ON, Attempts
from causalcast.audit.broadcasts.live.follow import Lines, poll
from causalcast.audit.broadcasts.state import locked
from causalcast.audit.errors import InputUnusable, JobFailed
from causalcast.audit.kafka import KafkaTopic
from causalcast.audit.mapping import records
from causalcast.audit.mapping.extraction import Extractor
from causalcast.audit.mapping.file import LogMapping
from causalcast.audit.queues.checks import CASES
from causalcast.audit.queues.monitor.arrivals import ArrivalMaker, Case
from causalcast.audit.queues.monitor.journal import FindingsJournal
from causalcast.audit.queues.monitor.metrics import MonitorFigures
from causalcast.audit.queues.monitor.stream import STATUS, as_kafka_records, cases_and_status
from causalcast.audit.queues.monitor.terms import MonitorTerms
from causalcast.audit.queues.monitor.window import BucketStatus, MessageWindow
from causalcast.audit.reading import reader
from causalcast.audit.reading.formats import partition_in
from causalcast.spark.session import spark_session

if TYPE_CHECKING:
    from pyspark.sql import DataFrame, SparkSession

PERIOD: Final = 1.0
"""Seconds from one step on a directory to the next."""
TRIGGER_SECONDS: Final = 5
"""Seconds from one step on a topic to the next."""
RECORDS_IN_A_STEP: Final = 400_000
_OF_A_LOGIN: Final = re.compile(
    r"(Authentication|Authorization|SaslMechanism|Config)Exception|Failed to create new Kafka"
)
"""Matches the errors of Java's client that no further attempt cures."""
_CONNECTOR: Final = "spark-sql-kafka-0-10"
_SAVED: Final = "window.msgpack.zlib"
"""It has the format of zlib only for the checksum, since the tables in it are compressed already."""
_RECORDS_GONE: Final = ("Some data may have been lost", "OffsetOutOfRangeException")
"""How Spark's errors say that the topic has deleted unread records. No attempt from that checkpoint can succeed."""


class _FolderCheckpoint(msgspec.Struct):
    """The checkpoint of a directory."""

    step: int
    offsets: str
    window: bytes


@dataclass(slots=True)
class TopicQuiet:
    """The `seconds` for which the steps of one query show that no line has come.

    A step without lines shows that only up to the end of the step before it: lines may come while it runs. The first
    step shows nothing, since Spark may repeat it with the offsets of an earlier run.
    """

    last_step: float
    seconds: float = 0.0
    _lines: int | None = None
    _since: float = 0.0

    def add_step(self, ended: float, lines: int) -> None:
        """Note the time at which a step ended, and the number of all lines that were read by then."""
        if lines != self._lines:
            self._lines = lines
            self._since = ended
        self.seconds = max(self.last_step - self._since, 0.0)
        self.last_step = ended


@dataclass(slots=True)
class QueueWatcher:
    """Follows the logs of one queue. `stop` is asked often, with the seconds for which no line has come."""

    mapping: LogMapping
    terms: MonitorTerms
    state: Path
    stop: Callable[[float], bool]
    show: Callable[[Sequence[Case]], None]
    """Called with the findings of each step, once they are written."""
    say: Callable[[str], None]
    figures: MonitorFigures = field(default_factory=MonitorFigures)

    def follow_folder(self, folder: Path) -> None:
        """Judge the logs in a directory while they grow.

        Raises:
            InputUnusable: the directory cannot be listed, or another watch uses the state.
        """
        terms = replace(self.terms, buckets=1)
        with self._journal(str(folder.resolve())) as journal:
            saved, window = self._restored(journal, terms)
            due = time.monotonic()
            busy = due
            while not self.stop(due - PERIOD - busy):
                if (now := time.monotonic()) < due:
                    time.sleep(min(0.2, due - now))
                    continue
                lines, offsets = poll(folder, saved.offsets, self.mapping)
                micros = time.time_ns() // 1000
                arrivals = self._maker(lines, terms).arrivals(micros) if lines else []
                cases = window.step(0, arrivals, micros, terms)
                if cases or offsets != saved.offsets:
                    journal.write(saved.step, cases)
                    saved = _FolderCheckpoint(saved.step + 1, offsets, window.saved())
                    write_whole(journal.checkpoint / _SAVED, zlib.compress(msgspec.msgpack.encode(saved), level=0))
                self._publish(journal, cases, [window.status(0)])
                due = now + PERIOD
                if lines:
                    busy = time.monotonic()

    def follow_topic(self, source: KafkaTopic, findings_topic: str | None) -> None:
        """Judge the log lines in a Kafka topic, and send the findings to `findings_topic` of the same brokers too.

        Raises:
            InputUnusable: the findings would go to an audited topic, or another watch uses the state.
            EnvironmentUnusable: Spark cannot run, or failed too often in a row.
        """
        sink = None if findings_topic is None else replace(source, topic=findings_topic)
        groups = self.terms.groups
        if sink is not None and sink.topic in (source.topic, *(groups if isinstance(groups, dict) else ())):
            raise InputUnusable(_is_audited(sink))
        with self._journal(str(source)) as journal, spark_session(None, connector=_CONNECTOR) as session:
            # Spark's errors do not tell a damaged checkpoint from a fault that passes.
            advice = f"{GOES_ON}. If its checkpoint is damaged, remove {journal.checkpoint}: the findings stay"
            attempts = Attempts(self.say, advice)
            while not self.stop(0.0):
                if not attempts.due:
                    time.sleep(0.2)
                    continue
                try:
                    self._run_query(session, source, sink, journal, attempts)
                    return
                except JobFailed as error:
                    if _OF_A_LOGIN.search(f"{error} {error.__cause__}"):
                        cause = str(error).removeprefix("a Spark job failed: ")
                        raise InputUnusable(f"{source}: {cause}: check the login in --kafka-option") from None
                    if any(words in str(error.__cause__) for words in _RECORDS_GONE):
                        journal.discard_checkpoint("names records that the topic no longer has")
                    attempts.failed(error)

    @contextlib.contextmanager
    def _journal(self, source: str) -> Iterator[FindingsJournal]:
        mapping = self.mapping
        patterns = [pattern.text for pattern in mapping.patterns]
        made_for = {
            "source": source,
            "mapping": repr((mapping.fields, mapping.events, patterns, mapping.options.time_unit, mapping.promise)),
        }
        with locked(self.state, f"{self.state}: another watch is writing there; end it, or name another --state"):
            journal = FindingsJournal(self.state, made_for, self.say)
            self.figures.findings = dict(journal.counts)
            yield journal

    def _publish(self, journal: FindingsJournal, cases: Sequence[Case], statuses: Sequence[BucketStatus]) -> None:
        figures = self.figures
        figures.buckets = figures.buckets | {status.bucket: status for status in statuses}
        figures.findings = dict(journal.counts)
        figures.last_step = time.time()
        self.show(cases)

    # ------------------------------------------------------------------------------------------------ a folder

    def _restored(self, journal: FindingsJournal, terms: MonitorTerms) -> tuple[_FolderCheckpoint, MessageWindow]:
        if (file := journal.checkpoint / _SAVED).exists():
            with contextlib.suppress(zlib.error, msgspec.MsgspecError):
                saved = msgspec.msgpack.decode(zlib.decompress(file.read_bytes()), type=_FolderCheckpoint)
                window, is_discarded = MessageWindow.restored(saved.window, terms)
                if not is_discarded:
                    return saved, window
            journal.discard_checkpoint("is damaged")
        return _FolderCheckpoint(0, "", b""), MessageWindow.restored(None, terms)[0]

    def _maker(self, found: Sequence[Lines], terms: MonitorTerms) -> ArrivalMaker:
        maker = ArrivalMaker(self.mapping, terms)
        for path, data, before, header, behind in found:
            extractor = Extractor(self.mapping, path, partition_in(path))
            if header is None:
                chunks = records.from_lines([data])
            else:
                chunks = records.from_csv([data], self.mapping, header if before else None)
            with reader.located(path, before=before):
                events = [
                    table.set_column(table.column_names.index("line"), "line", pc.add(table["line"], before))
                    for table in map(extractor.events, chunks)
                ]
            facts = extractor.tally.facts
            facts.sample = [(line + before, reason, text) for line, reason, text in facts.sample]
            maker.add(path, data.count(b"\n"), events, extractor.tally)
            if behind:  # lines without an event tell nothing of the times in the rest
                maker.add_partition(path, stored=0)
        return maker

    # ------------------------------------------------------------------------------------------------- a topic

    def _run_query(
        self,
        session: SparkSession,
        source: KafkaTopic,
        sink: KafkaTopic | None,
        journal: FindingsJournal,
        attempts: Attempts,
    ) -> None:
        """Run the query until `stop` says so. Raises `JobFailed` if Spark fails it."""
        from causalcast.spark.jobs import named_failures  # noqa: PLC0415 - a folder needs no PySpark

        refusals: list[InputUnusable] = []
        with named_failures():
            session.conf.set("spark.sql.shuffle.partitions", self.terms.buckets)
            session.conf.set("spark.sql.streaming.minBatchesToRetain", 2)  # each has a copy of the windows
            options = {"subscribe": source.topic, "startingOffsets": "earliest", **source.for_spark()}
            lines = session.readStream.load(format="kafka", maxOffsetsPerTrigger=RECORDS_IN_A_STEP, **options)
            cases = cases_and_status(lines, self.mapping, self.terms, timers=True)
            writer = cases.writeStream.foreachBatch(partial(self._take_batch, journal, sink, refusals))
            query = writer.trigger(processingTime=f"{TRIGGER_SECONDS} seconds").start(
                checkpointLocation=f"file://{journal.checkpoint.resolve()}"
            )
            try:
                quiet = TopicQuiet(self.figures.last_step)
                while query.isActive and not self.stop(quiet.seconds):
                    time.sleep(0.2)
                    if (ended := self.figures.last_step) != quiet.last_step:
                        quiet.add_step(ended, self.figures.lines("read"))
                        attempts.succeeded()
                if refusals:
                    raise refusals[0]
                if not query.isActive:
                    raise query.exception() or JobFailed("the streaming query was stopped from outside")
            finally:
                query.stop()

    def _take_batch(
        self,
        journal: FindingsJournal,
        sink: KafkaTopic | None,
        refusals: list[InputUnusable],
        batch: DataFrame,
        step: int,
    ) -> None:
        """Write, send and show the findings of a micro-batch. Spark passes on only the text of an error."""
        from causalcast.audit.engine.spark import as_frame  # noqa: PLC0415 - see _run_query

        rows = [row.asDict(recursive=True) for row in batch.collect()]
        cases = [row for row in rows if row["kind"] != STATUS]
        statuses = [msgspec.json.decode(row["reason"], type=BucketStatus) for row in rows if row["kind"] == STATUS]
        journal.write(step, cases)
        if sink is not None and cases:
            if any(sink.topic in status.topics for status in statuses):
                refusals.append(InputUnusable(_is_audited(sink)))
                raise refusals[0]
            frame = as_frame(batch.sparkSession, pa.Table.from_pylist(cases, CASES))
            as_kafka_records(frame).coalesce(1).write.save(format="kafka", topic=sink.topic, **sink.for_spark())
        self._publish(journal, cases, statuses)


def _is_audited(sink: KafkaTopic) -> str:
    return f"--findings-topic: {sink.topic} is audited, and its consumers would get the findings: name another topic"
