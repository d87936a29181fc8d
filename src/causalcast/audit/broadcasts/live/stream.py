"""A caller's streaming DataFrame as files of lines that grow, which `watch` follows like any others.

A stream forgets its rows, and the verdict may need all of them again; the files keep them, up to a retention. Spark
repeats a batch that a failure or a kill interrupted. So a batch is first written whole beside the files, under names
that have its number and its offset in each file, and is then copied there: a repetition writes the same bytes again.

For the caller:

* Each row has the columns of a trace, or a line of JSON in `value`, as text files and Kafka give it.
* Spark's driver writes each row exactly once to files in `STATE/trace`, also across failures and restarts. Under a
  mapping, each partition of Kafka is a file of its own, and the record's key is `$key` and `$file`.
* The copy keeps about `retention=` bytes, by default 4 GiB, and 64 MiB more for each log. Once rows were deleted, the
  batch audit cannot run. The verdict is then the window's pass, a fail with what was seen while watching, or else
  `inconclusive`.
* Spark's checkpoint is in `STATE/checkpoint`, or where `checkpoint=` says. If you delete the checkpoint or the copy,
  delete both.
* On Spark Connect, the server must have causalcast installed, and must see `state` under the same path.
"""

from __future__ import annotations

import contextlib
import os
import shutil
import socket
import time
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import IO, TYPE_CHECKING, Final
from urllib.parse import quote, unquote

from causalcast.audit.broadcasts.live.attempts import Attempts
from causalcast.audit.broadcasts.live.follow import finished_files
from causalcast.audit.errors import EnvironmentUnusable, InputUnusable, JobFailed
from causalcast.audit.mapping.file import FILE, LogMapping
from causalcast.audit.mapping.frames import KAFKA_FILE, has_kafka_lines
from causalcast.audit.reading import rotation
from causalcast.audit.reading.storage import canonical
from causalcast.spark import jobs
from causalcast.support.whole_files import rename

if TYPE_CHECKING:
    from pyspark.sql import DataFrame
    from pyspark.sql.streaming.query import StreamingQuery

TRACE: Final = "trace"
"""The folder of the files, within that of the feed."""
LINES: Final = "stream"
"""The name of the one file of a stream whose rows have no files of their own."""
SEGMENT_BYTES: Final = 64 * 2**20
"""The size from which a file is rotated. Only rotated files are deleted."""
TRIMMED: Final = "trimmed"
"""A file in the feed's folder that says that rows were deleted."""
_FIRST_SEGMENT: Final = 10**7
"""Added to the number in a rotated name. The readers then take it for a date, which rises, and not for a count."""
TRIGGER: Final = "1 second"
_AS_JSON: Final = """to_json(struct(*), map('timestampFormat', "yyyy-MM-dd'T'HH:mm:ss.SSSSSSXXX"))"""
_NOT_SHARED: Final = "give a state directory that Spark's driver sees under the same path"


class StreamFeed:
    """The streaming query that writes a stream's rows to `folder`. The query is started again when Spark fails it."""

    def __init__(
        self, frame: DataFrame, folder: Path, checkpoint: str, attempts: Attempts, mapping: LogMapping | None
    ) -> None:
        self._lines = as_lines(frame, mapping)
        self._folder = folder
        self._checkpoint = checkpoint
        self._attempts = attempts
        self._query: StreamingQuery | None = None
        self._busy = time.monotonic()

    def quiet(self) -> float:
        """Return the seconds for which the stream has had no rows.

        Call this often: it also starts and restarts the query.

        Raises:
            EnvironmentUnusable: Spark failed the query too often in a row, or cannot write to the folder.
        """
        try:
            with jobs.named_failures():
                if self._is_busy():
                    self._busy = time.monotonic()
        except JobFailed as error:
            self.stop()
            if _NOT_SHARED in str(error):
                raise EnvironmentUnusable(str(error).rpartition("Error: ")[2]) from error
            self._attempts.failed(error)
            self._busy = time.monotonic()
        return time.monotonic() - self._busy

    def stop(self) -> None:
        """Stop the query, if it runs."""
        query = self._query
        self._query = None
        if query is not None:
            with contextlib.suppress(JobFailed), jobs.named_failures():
                query.stop()

    def _is_busy(self) -> bool:
        """Start the query if that is due. Return false only if the query runs and has no rows to process."""
        if self._query is None:
            if self._attempts.due:
                writer = self._lines.writeStream.foreachBatch(partial(append, self._folder))
                self._query = writer.trigger(processingTime=TRIGGER).start(checkpointLocation=self._checkpoint)
            return True
        if not self._query.isActive:
            raise self._query.exception() or JobFailed("the streaming query was stopped from outside")
        status = self._query.status
        if status["isDataAvailable"]:
            return True
        if self._query.lastProgress is None and not status["message"].startswith("Waiting for"):
            return True
        self._attempts.succeeded()
        return False


def for_copy(mapping: LogMapping) -> LogMapping:
    """Return a mapping for the files of a stream. A record's key is there the name of its file."""
    fields = {name: tuple(each.replace("$key", FILE) for each in some) for name, some in mapping.fields.items()}
    return replace(mapping, fields=fields)


def as_lines(frame: DataFrame, mapping: LogMapping | None) -> DataFrame:
    """Return the file and the line of each row. The line is a `value` of text or bytes, or else the row as JSON.

    Under a mapping, only the order of its lines tells that of a process. So each partition of Kafka gets a folder, in
    which each key gets a file if the mapping needs `$file`.
    """
    if not frame.isStreaming:
        raise InputUnusable("the DataFrame is no stream: give one of spark.readStream, or call audit_in_session")
    kinds = dict(frame.dtypes)
    has_text_value = kinds.get("value") in ("string", "binary")
    is_text_or_kafka = len(kinds) == 1 or {"partition", "offset"} <= kinds.keys()
    line = "value" if has_text_value and is_text_or_kafka else _AS_JSON
    folder = "''"
    name = f"'{LINES}'"
    if mapping is not None and has_kafka_lines(frame):
        folder = KAFKA_FILE
        if FILE in mapping.paths() and "process" not in mapping.fields["process"] and "key" in kinds:
            name = "coalesce(cast(key as string), cast(`partition` as string))"
    return frame.selectExpr(f"{folder} as folder", f"{name} as name", f"cast({line} as binary) as line")


def append(folder: Path, batch: DataFrame, number: int) -> None:
    """Add the lines of a batch to the files in `folder`. A repeated call adds nothing. Runs on Spark's driver."""
    if not os.access(folder, os.W_OK):
        raise OSError(f"{socket.gethostname()} cannot write to {folder}: {_NOT_SHARED}")
    staged = folder / f".{number}.batch"
    if not staged.exists():
        _stage(folder, batch, number, staged)
    for part in staged.iterdir():
        offset, _, name = part.name.partition("-")
        file = folder / TRACE / unquote(name)
        file.parent.mkdir(exist_ok=True)
        file.touch()
        with part.open("rb") as source, file.open("r+b") as target:
            target.seek(int(offset))
            shutil.copyfileobj(source, target)
            target.flush()
            os.fsync(target.fileno())
    for earlier in set(folder.glob(".*.batch")) - {staged}:
        (shutil.rmtree if earlier.is_dir() else os.unlink)(earlier)


def _stage(folder: Path, batch: DataFrame, number: int, staged: Path) -> None:
    """Write the folder `staged` whole, with a part for each file. Files that are full are rotated first."""
    unfinished = folder / ".unfinished"
    shutil.rmtree(unfinished, ignore_errors=True)
    unfinished.mkdir()
    parts: dict[tuple[str, str], IO[bytes]] = {}
    with contextlib.ExitStack() as stack:
        for partition, name, line in batch.toLocalIterator():
            if not line:  # a tombstone of Kafka
                continue
            if (partition, name) not in parts:
                file = folder / TRACE / _plain(partition) / f"{_plain(name)}.jsonl"
                if file.exists() and file.stat().st_size >= SEGMENT_BYTES:
                    rename(file, file.with_name(f"{file.name}-{_FIRST_SEGMENT + number}"))
                offset = file.stat().st_size if file.exists() else 0
                part = unfinished / f"{offset}-{quote(str(file.relative_to(folder / TRACE)), safe='')}"
                parts[partition, name] = stack.enter_context(part.open("wb"))
            parts[partition, name].write(bytes(line).strip().replace(b"\r", b" ").replace(b"\n", b" ") + b"\n")
        for out in parts.values():
            out.flush()
            os.fsync(out.fileno())
    rename(unfinished, staged)


def _plain(name: str) -> str:
    """Return a name of Kafka as that of a file which is not hidden."""
    quoted = quote(name, safe="")
    return f"%{ord(quoted[0]):02X}{quoted[1:]}" if quoted.startswith((".", "_")) else quoted


def trim(folder: Path, offsets: str, retention: int) -> None:
    """Delete the oldest rotated files that were read up to `offsets`, until the copy has at most `retention` bytes."""
    sizes = {}
    for file in (folder / TRACE).rglob("*.jsonl*"):
        with contextlib.suppress(FileNotFoundError):  # it was rotated just now
            sizes[file] = file.stat().st_size
    excess = sum(sizes.values()) - retention
    finished = finished_files(offsets) if excess > 0 else set()
    old = (file for file in sizes if rotation.is_rotated(str(file)) and canonical(str(file)) in finished)
    for file in sorted(old, key=lambda each: int(each.name.rpartition("-")[2])):
        if excess > 0:
            (folder / TRIMMED).touch()
            file.unlink()
            excess -= sizes[file]
