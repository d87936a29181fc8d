"""The folder of one experiment's sweeps, at a path or a URI.

    NAME/rows/batch=ID/part-*.parquet   the rows of `records`, which one Spark job has written and committed
    NAME/sweep.json                     the `SweepIndex` of the last sweep, unless that was a quick one within a fuller
    NAME/events.json                    that of the last sweep with events
    NAME/indices/DIGEST.json            that of each summary, by which an export finds its runs after later sweeps
    NAME/workloads/DIGEST               each recorded workload, which Spark reads for the jobs that replay it
    NAME/traces/KEY.parquet             a copy of each audited trace, for `causalcast audit`

No job writes to the batch of another, and nothing in a batch changes. So sweeps may overlap, and a run may lie in
several batches, beside runs of other code and other grids. An index says which runs count, and in which batch.

Release 0.4 wrote `runs/KEY.parquet`, `events/run=KEY/events.parquet` and the index `event-runs.parquet`. They are read.
"""

import contextlib
import io
import os
import time
import uuid
from collections.abc import Collection, Iterable, Iterator, Sequence
from pathlib import Path
from typing import Any, Final, NamedTuple

import msgspec
import pyarrow as pa
import pyarrow.parquet as pq
from pyspark.errors import AnalysisException
from pyspark.sql import DataFrame, SparkSession
from pyspark.sql import functions as sql

from causalcast.audit.engine.spark import as_frame
from causalcast.audit.errors import EnvironmentUnusable, InputUnusable
from causalcast.audit.reading import storage
from causalcast.lab.errors import ResultsUnusableError
from causalcast.lab.experiment import Plot, Scalar
from causalcast.lab.model import recording
from causalcast.lab.sweeps import judge, records
from causalcast.spark import jobs
from causalcast.spark.session import columns_for
from causalcast.trace import TraceEvent

RESULTS: Final = "sweep.json"
EVENTS: Final = "events.json"
VERSION: Final = 2
_EVENTS_OF_0_4: Final = "event-runs.parquet"
_OF_EVENTS: Final = (*TraceEvent.__struct_fields__, "run", "seed")
_NOTED: Final = ("subscribed", "region", "fault", "until_ns")
"""The columns that a sweep's events have beside those of a trace. A parameter with such a name keeps it."""
_OF_TRACE: Final = "event not in ('send', 'receive', 'fault', 'due') and (label is null or origin is not null)"
"""Whether a row is one of the run's trace. Subscriptions to labels are not."""
_OF_RESULTS: Final = ("run", "seed", "metric", "value", "text", "values", "counts", "sum")
_VALUE: Final = "coalesce(number, try_divide(sum, aggregate(counts, 0L, (total, each) -> total + each))) as value"


class KeptRun(msgspec.Struct, frozen=True):
    """A run that counts, and where its rows are."""

    key: str
    parameters: dict[str, Scalar]
    seed: int
    batch: str = ""
    """Empty in a folder of release 0.4."""
    probes: tuple[str, ...] = ()
    """The marks of the probes that the experiment names."""
    verdict: str = ""
    """See `judge.verdict_of`; empty if the run was not judged."""
    has_faults: bool = False
    lacks_joins: bool = False
    """See `RunSpec.lacks_joins`."""


class SweepIndex(msgspec.Struct, frozen=True):
    """The runs of one sweep."""

    version: int
    title: str = ""
    runs: tuple[KeptRun, ...] = ()
    plots: tuple[Plot, ...] = ()
    """The experiment's plots, unless a warm-up or an option of a probe leaves events out of them."""
    kinds: dict[str, int] = {}
    """The number of rows of each kind of event; empty in a folder of release 0.4."""
    failures: tuple[str, ...] = ()
    """Each run that has failed, and why."""
    is_stale: bool = False
    """Whether a later sweep has found the experiment or its code changed."""
    other_plots: tuple[Plot, ...] = ()
    """The experiment's plots that are not in `plots`. Only the rows of its probes can give them."""
    judges_order: bool = False
    """Whether the experiment names the probe `order`."""
    stacks: tuple[str, ...] = ()
    """The values of the parameter `stack` that `--with` has added."""


class Committed(NamedTuple):
    """A receipt that Spark has committed."""

    key: str
    batch: str
    receipt: records.RunReceipt


@contextlib.contextmanager
def using(spark: SparkSession) -> Iterator[None]:
    """Reach URIs through the connectors of `spark`. Raises `ResultsUnusableError`, and `JobFailed` in one line."""
    with jobs.named_failures(), storage.connectors_of(spark), columns_for(spark), named_inputs():
        yield


@contextlib.contextmanager
def named_inputs() -> Iterator[None]:
    """Raise what the audit's code says of an unusable file as a `ResultsUnusableError`."""
    try:
        yield
    except InputUnusable as error:
        raise ResultsUnusableError(str(error)) from error


def column_of(parameter: str, taken: Collection[str] = _OF_EVENTS) -> str:
    """Return the name of a parameter's column, which has a prefix where another column has that name."""
    return f"parameter_{parameter}" if parameter.lower() in taken else parameter


class SweepFolder:
    """Writes and reads the folder. Call its methods within `using`."""

    def __init__(self, path: str | os.PathLike[str]) -> None:
        self.path = storage.canonical(str(path))

    def make(self) -> None:
        """Make the folder of the batches. Asked for one that is missing, Spark would log a stack trace."""
        storage.write_whole(f"{self.path}/rows/_batches", b"")

    def put_recordings(self, digests: Iterable[str]) -> None:
        """Copy recorded workloads from the shelf to where executors can read them."""
        for digest in digests:
            if storage.look_of(file := f"{self.path}/workloads/{digest}") is None:
                storage.write_whole(file, recording.encoded(digest))

    def recordings(self, spark: SparkSession, digests: Collection[str]) -> DataFrame | None:
        """Return one partition with a row for each of these workloads, as `task.shelve_inputs` takes it."""
        files = [storage.for_spark(f"{self.path}/workloads/{digest}") for digest in sorted(digests)]
        return spark.read.format("binaryFile").load(files).select("content").coalesce(1) if files else None

    def scratch_file(self) -> Path | None:
        """Return a new name that executors can write to without Spark's connectors. At a URI there is none."""
        return None if storage.is_remote(self.path) else Path(self.path, f".job-{uuid.uuid4().hex}")

    def index(self, name: str) -> SweepIndex | None:
        """Return an index, such as `RESULTS`, if the folder has it. Raises `ResultsUnusableError`."""
        try:
            text = storage.read_small(file := f"{self.path}/{name}")
            if text is None and name == EVENTS and (old := storage.read_small(file := f"{self.path}/{_EVENTS_OF_0_4}")):
                text = pq.read_schema(pa.BufferReader(old)).metadata[b"causalcast.sweep"]
            if text is None:
                return None
            if (version := msgspec.json.decode(text)["version"]) <= VERSION:
                return msgspec.json.decode(text, type=SweepIndex)
        except (ValueError, LookupError, TypeError) as error:
            raise ResultsUnusableError(f"{file} cannot be read ({error}): remove it, and repeat `lab run`") from error
        raise ResultsUnusableError(f"{file} has version {version}, and this is version {VERSION}: upgrade causalcast")

    def write_index(self, name: str, index: SweepIndex) -> None:
        """Replace an index."""
        storage.write_whole(f"{self.path}/{name}", msgspec.json.encode(index))

    def commit(self, rows: DataFrame) -> list[Committed]:
        """Have Spark compute and write one partition as a new batch. Return the receipts that can be read there.

        Raises `JobFailed`, and `EnvironmentUnusable` if the executors have written to disks of their own.
        """
        batch = f"{time.time_ns():x}-{uuid.uuid4().hex[:12]}"
        target = f"{self.path}/rows/batch={batch}"
        with jobs.named_failures():
            writer = rows.write.options(compression="zstd", maxRecordsPerFile=0)
            writer.parquet(target if storage.is_remote(target) else f"file:{target}")
            found = self._receipts(self.read(rows.sparkSession, f"rows/batch={batch}", records.COLUMNS), f"'{batch}'")
        if not found:
            raise EnvironmentUnusable(
                f"Spark's executors do not share {self.path} with the driver: give --out a URI that all reach, such "
                "as s3a://BUCKET/lab, or a shared directory"
            )
        return found

    def receipts(self, spark: SparkSession) -> list[Committed]:
        """Return the receipts of all batches, the oldest first."""
        try:
            return self._receipts(self._rows(spark), "batch")
        except AnalysisException as error:
            if "PATH_NOT_FOUND" not in str(error):
                raise
            return []

    def results(self, spark: SparkSession, runs: Sequence[KeptRun]) -> DataFrame:
        """Return the rows of the runs' named probes, as `causalcast.lab.results` has them."""
        named = [{"run": run.key, "batch": run.batch, "probe": mark} for run in runs for mark in run.probes]
        wanted = as_frame(spark, pa.Table.from_pylist(named))
        rows = self._rows_of(spark, runs).where("probe is not null")
        return self.described(rows.join(wanted.hint("broadcast"), ["run", "batch", "probe"]), runs)

    def events(self, spark: SparkSession, runs: Sequence[KeptRun]) -> DataFrame:
        """Return the events of the runs, with `run`, `seed` and the parameters."""
        if all(run.batch for run in runs):
            rows = self._rows_of(spark, runs).where("event is not null")
        else:
            for file in (f"{self.path}/events/run={run.key}/events.parquet" for run in runs):
                if storage.look_of(file) is None:
                    raise ResultsUnusableError(f"{file} is missing: repeat `lab run --events`")
            rows = self.read(
                spark,
                "events",
                f"{records.EVENT_COLUMNS}, {records.NOTED_COLUMNS}, run string",
                pathGlobFilter="events.parquet",
            )
            rows = rows.selectExpr("*", "'' as batch")
        table = _table_of(runs, _OF_EVENTS).append_column("_batch", pa.array([run.batch for run in runs]))
        parameters = set(map(str.lower, table.column_names))
        noted = (f"{name} as event_{name}" if name in parameters else name for name in _NOTED)
        rows = rows.withColumn("topic", sql.coalesce("topic", "label"))
        rows = rows.selectExpr("run", "batch as _batch", *TraceEvent.__struct_fields__, *noted)
        return rows.join(as_frame(spark, table).hint("broadcast"), ["run", "_batch"]).drop("_batch")

    def check(self, spark: SparkSession, runs: Sequence[KeptRun]) -> None:
        """Raise `ResultsUnusableError` unless the file of each run is there, once."""
        found = {(each.key, each.batch) for each in self.receipts(spark)}
        for run in runs:
            if (run.key, run.batch) not in found:
                raise ResultsUnusableError(f"{self.path}/rows/batch={run.batch} has lost its file: repeat `lab run`")

    def copy_traces(self, spark: SparkSession, runs: Iterable[KeptRun], earlier: Collection[str]) -> None:
        """Give each run a file with its trace alone, unless it is `earlier` and has one. Each passes the driver."""
        for run in runs:
            file = f"{self.path}/traces/{run.key}.parquet"
            if run.key not in earlier or storage.look_of(file) is None:
                rows = self.read(spark, f"rows/batch={run.batch}", records.COLUMNS)
                trace = rows.where(f"run = '{run.key}' and {_OF_TRACE}")
                table = trace.select(*TraceEvent.__struct_fields__).toArrow()
                pq.write_table(table, content := io.BytesIO(), compression="zstd")
                storage.write_whole(file, content.getvalue())

    def read(self, spark: SparkSession, below: str, columns: str, **options: str) -> DataFrame:
        """Return the Parquet files in the directory `below`, without skipping a damaged or missing one."""
        reader = spark.read.schema(columns).options(ignoreCorruptFiles=False, ignoreMissingFiles=False, **options)
        return reader.parquet(storage.for_spark(f"{self.path}/{below}"))

    def _rows(self, spark: SparkSession) -> DataFrame:
        return self.read(spark, "rows", f"{records.COLUMNS}, batch string")

    def _rows_of(self, spark: SparkSession, runs: Sequence[KeptRun]) -> DataFrame:
        rows = self._rows(spark)
        return rows.where(rows["batch"].isin(sorted({run.batch for run in runs})))

    def _receipts(self, rows: DataFrame, batch: str) -> list[Committed]:
        """The receipts among `rows`, whose batch is the SQL expression `batch`."""
        found = rows.where(f"probe = '{records.RECEIPT}'").selectExpr(batch, "run", "text").collect()
        receipts: dict[tuple[str, str], Committed] = {}
        for name, key, text in sorted(found):
            if (name, key) in receipts:
                raise ResultsUnusableError(f"{self.path}/rows/batch={name} has a run twice: remove the copied file")
            receipts[name, key] = Committed(key, name, msgspec.json.decode(text, type=records.RunReceipt))
        return list(receipts.values())

    def described(self, rows: DataFrame, runs: Sequence[KeptRun]) -> DataFrame:
        """Rows of probes in the columns of `results`."""
        table = _table_of(runs, _OF_RESULTS)
        verdicts = pa.array([run.verdict or None for run in runs], pa.string())
        described = as_frame(rows.sparkSession, table.append_column("_verdict", verdicts)).hint("broadcast")
        found = described.join(rows.selectExpr("run", "metric", _VALUE, "text", "values", "counts", "sum"), "run")
        return found.withColumn(judge.column_beside(table.column_names), found["_verdict"]).drop("_verdict")


def _table_of(runs: Sequence[KeptRun], taken: Collection[str]) -> pa.Table:
    """A row for each run: `run`, `seed` and the parameters. One with values of several types becomes text."""
    columns: dict[str, Any] = {
        "run": pa.array([run.key for run in runs], pa.string()),
        "seed": pa.array([run.seed for run in runs], pa.int64()),
    }
    for name in dict.fromkeys(name for run in runs for name in run.parameters):
        values = [run.parameters[name] for run in runs]
        kinds = set(map(type, values))
        columns[column_of(name, taken)] = values if len(kinds) == 1 or kinds == {int, float} else list(map(str, values))
    return pa.table(columns)
