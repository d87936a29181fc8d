"""`follow.poll` as a source for Structured Streaming, whose own file source never looks at a file twice.

A step's offsets travel with its lines and are saved with the window, so Spark's checkpoint lasts for one run only.
"""

from __future__ import annotations

import tempfile
import threading
import time
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from pyspark.sql.datasource import DataSource, SimpleDataSourceStreamReader

from causalcast.audit.engine.jobs import said
from causalcast.audit.engine.spark import SparkEngine
from causalcast.audit.errors import AuditError, EnvironmentUnusable, InputUnusable
from causalcast.audit.live.follow import Lines, poll

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from pyspark.sql import DataFrame, SparkSession

    from causalcast.audit.engine.base import Engine

TRIGGER: Final = "1 second"


class TraceTail(DataSource):
    """New lines in the folder `path` since `offsets`: a row for each file, then one with the offsets behind them."""

    @classmethod
    def name(cls) -> str:
        return "causalcast-tail"

    def schema(self) -> str:
        return "path string, data binary, before long, offsets string"

    def simpleStreamReader(self, schema: Any) -> _Reader:  # noqa: N802 - Spark's name
        return _Reader(Path(self.options["path"]), self.options["offsets"])


class _Reader(SimpleDataSourceStreamReader):
    def __init__(self, folder: Path, offsets: str) -> None:
        self.folder = folder
        self.offsets = offsets

    def initialOffset(self) -> dict[str, str]:  # noqa: N802
        return {"offsets": self.offsets}

    def read(self, start: dict[str, str]) -> tuple[Iterator[tuple[Any, ...]], dict[str, str]]:
        found, offsets = poll(self.folder, start["offsets"])
        rows = [*((*lines, None) for lines in found), (None, None, None, offsets)]
        return iter(rows if offsets != start["offsets"] else []), {"offsets": offsets}

    def readBetweenOffsets(self, start: dict[str, str], end: dict[str, str]) -> Iterator[tuple[Any, ...]]:  # noqa: N802
        if start != end:
            raise InputUnusable("Spark lost a step: start watch again, it goes on where it was")
        return iter([])


def stream(
    session: SparkSession,
    folder: Path,
    offsets: str,
    step: Callable[[Engine, list[Lines], str], None],
    stop: Callable[[float], bool],
) -> None:
    """Call `step` with each batch of new lines, until `stop`, given the seconds without any, says so."""
    stepping, ended = threading.Lock(), threading.Event()
    errors: list[Exception] = []

    def each_batch(frame: DataFrame, _: int) -> None:
        with stepping:
            if ended.is_set() or not (rows := frame.collect()):
                return
            engine = SparkEngine(session, None)
            try:
                step(
                    engine, [Lines(row.path, bytes(row.data), row.before) for row in rows if row.path], rows[-1].offsets
                )
            except (AuditError, OSError) as error:  # Spark would hand on their text only, inside of its own
                errors.append(error)
                ended.set()
            finally:
                engine.close()

    session.dataSource.register(TraceTail)
    lines = session.readStream.format(TraceTail.name()).options(path=str(folder.resolve()), offsets=offsets).load()
    with tempfile.TemporaryDirectory(prefix="causalcast-watch-") as checkpoint:
        writer = lines.writeStream.foreachBatch(each_batch).option("checkpointLocation", f"file://{checkpoint}")
        query = writer.trigger(processingTime=TRIGGER).start()
        try:
            busy = time.monotonic()
            while query.isActive and not stop(time.monotonic() - busy) and not ended.wait(0.2):
                if query.lastProgress is None or query.status["isDataAvailable"]:
                    busy = time.monotonic()
            if (failure := query.exception()) is not None:
                _, ours, reason = said(str(failure)).rpartition("InputUnusable: ")
                if ours:
                    raise InputUnusable(f"{folder}: cannot be followed: {reason}")
                raise EnvironmentUnusable(f"Spark's stream failed ({reason}): start watch again, or use --engine local")
        finally:
            ended.set()
            with stepping:  # lets a step finish
                pass
            query.stop()
    if errors:
        raise errors[0]
