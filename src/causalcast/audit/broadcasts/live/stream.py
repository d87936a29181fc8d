"""A caller's streaming DataFrame as a file of lines that grows, which `watch` follows like any other.

A stream forgets its rows, and the verdict may need all of them again; the file keeps them. Spark repeats a batch that a
failure or a kill interrupted. So a batch is first written whole beside the file, under a name that has its number and
its offset in the file, and is then copied to that offset: a repetition writes the same bytes there again.
"""

from __future__ import annotations

import contextlib
import os
import shutil
import socket
import time
from functools import partial
from typing import TYPE_CHECKING, Final

from causalcast.audit.engine import jobs
from causalcast.audit.errors import EnvironmentUnusable, InputUnusable, JobFailed
from causalcast.whole_files import put_in_place

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

    from pyspark.sql import DataFrame
    from pyspark.sql.streaming.query import StreamingQuery

    from causalcast.audit.broadcasts.live.attempts import Attempts

TRACE: Final = "trace"
"""The folder of the file, within that of the feed."""
LINES: Final = "stream.jsonl"
TRIGGER: Final = "1 second"
_AS_JSON: Final = """to_json(struct(*), map('timestampFormat', "yyyy-MM-dd'T'HH:mm:ss.SSSSSSXXX"))"""
_NOT_SHARED: Final = "give a state folder that Spark's driver sees under the same path"


class StreamFeed:
    """The streaming query that writes a stream's rows to `folder`. The query is started again when Spark fails it."""

    def __init__(self, frame: DataFrame, folder: Path, checkpoint: str, attempts: Attempts) -> None:
        self._lines = as_lines(frame)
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


def as_lines(frame: DataFrame) -> DataFrame:
    """Return each row as one line: a `value` of text or bytes, as Kafka and text files have it, or else JSON."""
    if not frame.isStreaming:
        raise InputUnusable("the DataFrame is no stream: give one of spark.readStream, or call audit_in_session")
    kinds = dict(frame.dtypes)
    has_text_value = kinds.get("value") in ("string", "binary")
    is_text_or_kafka = len(kinds) == 1 or {"partition", "offset"} <= kinds.keys()
    if has_text_value and is_text_or_kafka:
        return frame.selectExpr("cast(value as binary) as line")
    return frame.selectExpr(f"cast({_AS_JSON} as binary) as line")


def append(folder: Path, batch: DataFrame, number: int) -> None:
    """Add the lines of a batch to the file in `folder`. A repeated call adds nothing. Runs on Spark's driver."""
    if not os.access(folder, os.W_OK):
        raise OSError(f"{socket.gethostname()} cannot write to {folder}: {_NOT_SHARED}")
    file = folder / TRACE / LINES
    file.touch()
    staged = next(folder.glob(f".{number}-*.batch"), None)
    if staged is None:
        with (unfinished := folder / ".unfinished.batch").open("wb") as out:
            out.writelines(_lines(batch))
        staged = folder / f".{number}-{file.stat().st_size}.batch"
        put_in_place(unfinished, staged)
    with staged.open("rb") as source, file.open("r+b") as target:
        target.seek(int(staged.stem.rpartition("-")[2]))
        shutil.copyfileobj(source, target)
        target.flush()
        os.fsync(target.fileno())
    for earlier in set(folder.glob(".*.batch")) - {staged}:
        earlier.unlink()


def _lines(batch: DataFrame) -> Iterator[bytes]:
    for (line,) in batch.toLocalIterator():
        if line:  # not a tombstone of Kafka
            yield bytes(line).strip().replace(b"\r", b" ").replace(b"\n", b" ") + b"\n"
