"""What the audit of a queue asks of Spark besides running stages: who can read the logs, and cases as DataFrames."""

import itertools
import re
from collections.abc import Iterable, Iterator, Sequence
from functools import partial

import pyarrow as pa
from pyspark.sql import DataFrame, SparkSession

from causalcast.audit.mapping.file import LogMapping
from causalcast.audit.reading import storage
from causalcast.audit.reading.formats import File
from causalcast.audit.reading.spark_rows import BY_DRIVER, is_fetchable, unseen
from causalcast.spark.session import on_this_machine


def fetched(session: SparkSession, mapping: LogMapping, files: Sequence[File]) -> DataFrame | None:
    """Return large files that only a Hadoop connector reaches as one DataFrame, which does not tell their lines.

    Returns `None` unless the files are all lines or all Parquet, and Spark reads them as the audit does. The driver
    then reads them.
    """
    if sum(file.size for file in files if storage.by_connector(file.path)) <= BY_DRIVER:
        return None
    forms = {file.form for file in files}
    columns = pa.schema([]) if forms == {"parquet"} else None
    needs_folders = any(name in mapping.paths() for file in files for name, _ in file.partition)
    if len(forms) > 1 or needs_folders or not all(is_fetchable(file, columns) for file in files):
        return None
    paths = [re.sub(r"([\\\[\]{}*?])", r"\\\1", file.path) for file in files]
    source = session.read.options(recursiveFileLookup=True, ignoreCorruptFiles=False, ignoreMissingFiles=False)
    return source.text(paths) if columns is None else source.option("mergeSchema", True).parquet(*paths)


def executors_can_read(session: SparkSession, files: Sequence[File]) -> bool:
    """Return whether an executor can open all files, and finds each local one with the size that the driver saw."""
    if any(storage.by_connector(file.path) for file in files):
        return False
    local = [(file.path, file.size) for file in files if not storage.is_remote(file.path)]
    if not local or on_this_machine(session):
        return True
    return not session.range(1, numPartitions=1).mapInArrow(partial(_unseen, local), "path string").take(1)


def _unseen(files: Sequence[tuple[str, int]], batches: Iterable[pa.RecordBatch]) -> Iterator[pa.RecordBatch]:
    for _ in batches:
        yield pa.RecordBatch.from_pydict({"path": pa.array(itertools.islice(unseen(files), 1), pa.string())})
