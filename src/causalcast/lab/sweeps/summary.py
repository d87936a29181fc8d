"""The summary of an experiment's results: a small file that says what was measured and how it came about."""

from __future__ import annotations

import os
import platform
from typing import TYPE_CHECKING, Any, Final, TypeAlias

import msgspec

from causalcast.lab.errors import ResultsUnusableError
from causalcast.lab.experiment import Experiment, Scalar
from causalcast.lab.histogram import Histogram
from causalcast.lab.metrics import metrics_of
from causalcast.lab.model.aliases import current_name, first_name
from causalcast.whole_files import put_in_place

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping, Sequence
    from pathlib import Path

    from causalcast.lab.metrics import Measured
    from causalcast.lab.sweeps.records import RunRecord

DIGITS: Final = 6
"""Significant ones that a summary keeps of a number that is not whole."""

USUAL: Final = ("count", "mean", "min", "median", "p90", "p99", "max")
"""The statistics of a distribution that are given without being asked for."""

Number: TypeAlias = int | float | str | None


class MeasuringMachine(msgspec.Struct, frozen=True):
    """The machine on which the runs were made."""

    system: str
    processor: str
    cores: int
    python: str


class SummaryCell(msgspec.Struct, frozen=True):
    """The results of one cell of the grid: for each metric and statistic, a value for each seed.

    A cell with fewer repetitions has values for the first seeds only.
    """

    parameters: dict[str, Scalar]
    measured: dict[str, dict[str, tuple[Number, ...]]]


class Summary(msgspec.Struct, frozen=True):
    """The results of one experiment."""

    experiment: str
    command: str
    version: str
    """The version of causalcast, and a digest of the code that decides what a run yields."""
    machine: MeasuringMachine
    seeds: tuple[int, ...]
    cpu_seconds: float
    """The CPU time of all runs together."""
    cells: tuple[SummaryCell, ...]
    digest: str = ""
    """See `grid.experiment_digest`; empty in summaries of 0.1.0."""
    failed: int = 0
    """Runs that failed, and are missing from the cells."""
    older: str = ""
    """What has changed since, if today's code would give other results."""


class Difference(msgspec.Struct, frozen=True):
    """A point in which a repetition differs from a kept summary."""

    parameters: dict[str, Scalar]
    metric: str
    statistic: str
    seed: int
    was: Number
    found: Number


class Repetition(msgspec.Struct, frozen=True):
    """How a repeated part of the grid compares with a summary, where figures must repeat."""

    same: int
    different: tuple[Difference, ...]


def this_machine() -> MeasuringMachine:
    """Return a description of the machine that runs this process."""
    return MeasuringMachine(platform.system(), platform.machine(), os.cpu_count() or 1, platform.python_version())


def summarize(
    experiment: Experiment,
    records: Iterable[RunRecord],
    seeds: Sequence[int],
    *,
    name: str,
    command: str,
    version: str,
    digest: str = "",
    everything: bool = False,
) -> Summary:
    """What the plots and answers of `experiment` ask of its results. Cells come in the order of the records.

    With `everything`, or if they ask nothing, the usual statistics of all that was measured are there too.
    """
    asked = {metric: set(statistics) for metric, statistics in experiment.statistics.items()}
    cells: dict[bytes, tuple[dict[str, Scalar], dict[int, Mapping[str, Measured]]]] = {}
    seconds = 0.0
    for record in records:
        cell_key = msgspec.json.encode(record.parameters, order="sorted")
        cells.setdefault(cell_key, (record.parameters, {}))[1][record.seed] = record.measured
        seconds += record.seconds
        for metric, found in record.measured.items() if everything or not experiment.statistics else ():
            if found is not None:
                asked.setdefault(metric, set()).update(USUAL if isinstance(found, Histogram) else ("value",))
    return Summary(
        name,
        command,
        version,
        this_machine(),
        tuple(seeds),
        round(seconds, 1),
        tuple(
            SummaryCell(
                parameters,
                {
                    metric: {
                        statistic: tuple(
                            _number(by_seed.get(seed, {}).get(metric), statistic)
                            for seed in seeds[: experiment.repetitions_of(parameters)]
                        )
                        for statistic in sorted(statistics)
                    }
                    for metric, statistics in sorted(asked.items())
                },
            )
            for parameters, by_seed in cells.values()
        ),
        digest,
    )


def _number(measured: Measured, statistic: str) -> Number:
    found: float | str | None
    found = measured.statistic(statistic) if isinstance(measured, Histogram) else measured
    if not isinstance(found, float):
        return found
    return int(found) if found.is_integer() and abs(found) < 1e15 else float(f"{found:.{DIGITS}g}")


def file_of(folder: Path, name: str) -> Path:
    """Return the file that has the summary of an experiment."""
    return folder / f"{name}.json"


def write(summary: Summary, folder: Path) -> Path:
    """One cell a line, so that versions of the file can be compared."""
    folder.mkdir(parents=True, exist_ok=True)
    head = msgspec.json.encode({name: getattr(summary, name) for name in Summary.__struct_fields__ if name != "cells"})
    cells = ",\n".join(msgspec.json.encode(cell).decode() for cell in summary.cells)
    path = file_of(folder, summary.experiment)
    hidden = folder / f".{path.name}"
    hidden.write_text(f'{head.decode()[:-1]},"cells":[\n{cells}\n]}}\n', encoding="utf-8")
    put_in_place(hidden, path)
    return path


def read(folder: Path, name: str) -> Summary | None:
    """The summary of an experiment under either of its names, if there is one. Raises `ResultsUnusableError`."""
    if (found := _read(file_of(folder, name))) is not None:
        return found
    for alias in {current_name(name), first_name(name)} - {name}:
        if (found := _read(file_of(folder, alias))) is not None:
            return msgspec.structs.replace(found, experiment=name)
    return None


def _read(path: Path) -> Summary | None:
    try:
        return msgspec.json.decode(path.read_bytes(), type=Summary)
    except FileNotFoundError:
        return None
    except (msgspec.DecodeError, UnicodeDecodeError) as error:
        raise ResultsUnusableError(f"{path}: {error}") from error


def repeat(experiment: Experiment, kept: Summary, found: Summary) -> Repetition:
    """Compare figures that the same seed must give again: all but CPU times."""
    same = 0
    different = []
    cells = {_place(cell.parameters): cell for cell in kept.cells}
    metrics = metrics_of(experiment.probes, experiment.calculate)
    for cell in found.cells:
        before = cells.get(_place(cell.parameters))
        if before is None:
            continue
        for metric, statistics in cell.measured.items():
            known = metrics.find(metric)
            if known is not None and not known.repeats:
                continue
            for statistic, values in statistics.items():
                was = dict(zip(kept.seeds, before.measured.get(metric, {}).get(statistic, ()), strict=False))
                for seed, value in zip(found.seeds, values, strict=False):
                    if seed not in was:
                        continue
                    if was[seed] == value:
                        same += 1
                    else:
                        different.append(Difference(cell.parameters, metric, statistic, seed, was[seed], value))
    return Repetition(same, tuple(different))


def _place(parameters: Mapping[str, Any]) -> bytes:
    return msgspec.json.encode(parameters, order="sorted")
