"""The contract between stages and engines, and the engine that runs them in this process.

A *stage* is a generator function of one task. The values that it yields go to the driver, except those wrapped in
`Keep`: these remain with the engine, and all of one key, as a list, are one task of a later stage.
"""

from __future__ import annotations

import zlib
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Any, Literal, Protocol, TypeAlias

from causalcast.spark.progress import step

if TYPE_CHECKING:
    import pyarrow as pa
    from pyspark.sql import DataFrame


EngineName: TypeAlias = Literal["spark", "local"]
Tasks: TypeAlias = Any
"""A list of tasks, or `Output.kept` of the same engine."""
Order: TypeAlias = tuple[int, ...]
"""Natural numbers by which the results of all tasks are sorted."""
type Unpack = Callable[[Iterable[pa.RecordBatch]], Iterator[tuple[Order, Any]]]


@dataclass(frozen=True, slots=True)
class FrameTasks:
    """Tasks that Spark's executors make from the rows of each partition of a DataFrame."""

    frame: DataFrame
    unpack: Unpack


@dataclass(frozen=True, slots=True)
class Numbered:
    """Tasks for Spark of which some are listed and others come from rows, all in one order."""

    listed: list[tuple[Order, Any]]
    rows: list[FrameTasks]


@dataclass(frozen=True, slots=True)
class Keep:
    """A value for a later stage. All values with one `key` become one task."""

    key: int | str
    value: Any


@dataclass(frozen=True)
class Output[T]:
    """What a stage yielded: `results` for the driver, and `kept` tasks. Their order does not depend on the engine."""

    results: list[T]
    kept: Tasks


class StageEngine(Protocol):
    """What runs stages: `LocalEngine` or `SparkEngine`."""

    say: Callable[[str], None] | None
    folder: Path | None
    """The folder for values between stages, where executors share one with the driver."""
    cores: int

    @property
    def shared(self) -> bool:
        """Whether stages see the driver's files."""

    def run[T](self, name: str, stage: Callable[[Any], Iterable[T | Keep]], tasks: Tasks) -> Output[T]:
        """Run a stage on each task; `name` is shown as progress."""

    def fetch(self, kept: Tasks) -> Iterator[list[Any]]:
        """Yield the values of each kept task in this process, one task after the other."""

    def close(self) -> None:
        """Free the values that the stages so far have kept. The engine can still be used."""


@dataclass
class LocalEngine:
    """Runs one task after the other in this process, and keeps all values in memory."""

    say: Callable[[str], None] | None = None
    folder: Path | None = None
    cores: int = 1
    shared: bool = True

    def run[T](self, name: str, stage: Callable[[Any], Iterable[T | Keep]], tasks: Tasks) -> Output[T]:
        done: list[list[T | Keep]] = []
        with step(self.say if tasks else None, name, lambda: f"{len(done)} of {len(tasks)} tasks"):
            for task in tasks:
                done.append(list(stage(task)))
        return routed(value for values in done for value in values)

    def fetch(self, kept: Tasks) -> Iterator[list[Any]]:
        yield from kept

    def close(self) -> None:
        pass


def routed[T](values: Iterable[T | Keep]) -> Output[T]:
    """Separate results from kept values, and group these by key."""
    results: list[T] = []
    kept: dict[int | str, list[Any]] = {}
    for value in values:
        if isinstance(value, Keep):
            kept.setdefault(value.key, []).append(value.value)
        else:
            results.append(value)
    return Output(results, [kept[key] for key in sorted(kept)])


def partition_of(name: str, partitions: int) -> int:
    """Return the partition of a name, the same in every process."""
    return zlib.crc32(name.encode("utf-8", "surrogatepass")) % partitions
