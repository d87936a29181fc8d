"""The summary of an experiment's results: a small file that says what was measured and how it came about."""

from __future__ import annotations

import contextlib
import os
import platform
from collections import Counter
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, TypeAlias

import msgspec

from causalcast.lab.errors import ResultsUnusableError
from causalcast.lab.experiment import Experiment, Scalar
from causalcast.lab.histogram import Histogram
from causalcast.lab.metrics import CLOCK_ERROR, LATENESS, Measured, metrics_of
from causalcast.lab.metrics.timeline import is_of_timeline
from causalcast.lab.metrics.unsent import Unsent
from causalcast.lab.model.aliases import current_name, first_name
from causalcast.lab.model.looks import is_bundled_name, system_name
from causalcast.lab.sweeps.records import RunRecord
from causalcast.model import CausalcastError
from causalcast.protocols import STACKS, stack
from causalcast.protocols.parameters import split
from causalcast.support.extras import require

if TYPE_CHECKING:
    from causalcast.lab.sweeps.folder import KeptRun

DIGITS: Final = 6
"""Significant ones that a summary keeps of a number that is not whole."""

USUAL: Final = ("count", "mean", "min", "median", "p90", "p99", "max")
"""The statistics of a distribution that are given without being asked for."""
MAIN_FIGURES: Final = {
    "reach_percent": "mean",
    "response_time_ns": "mean",
    "latency_ns": "mean",
    "delivery_bytes": "value",
}
"""The metrics by which protocols are compared, each with the statistic that is kept whatever the plots ask for."""
_ALWAYS: Final = frozenset(each.name for each in (CLOCK_ERROR, LATENESS, *Unsent.metrics))
"""The metrics that say how far the others can be trusted."""

Number: TypeAlias = int | float | str | None
BySeed: TypeAlias = dict[tuple[str, str], dict[int, Number]]
"""For each metric and statistic of one cell, the value of each seed."""


class MeasuringMachine(msgspec.Struct, frozen=True):
    """The machine on which the runs were made."""

    system: str
    processor: str
    cores: int
    python: str


class SummaryCell(msgspec.Struct, frozen=True, omit_defaults=True):
    """The results of one cell of the grid: for each metric and statistic, a value for each seed.

    A cell with fewer repetitions has values for the first seeds only.
    """

    parameters: dict[str, Scalar]
    measured: dict[str, dict[str, tuple[Number, ...]]]
    verdicts: dict[int, str] = {}
    """The audit's verdict on the run of each seed, if the runs were judged. See `judge.verdict_of`."""
    has_faults: bool = False
    """Whether the judged runs have faults."""
    lacks_joins: bool = False
    """Whether the runs lack the joins of the experiment, since their stack admits nobody."""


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
    inputs: dict[str, str] = {}
    """The SHA-256 of each file that the experiment `needs`."""
    reused: tuple[str, ...] = ()
    """The stacks that the sweep has not run: their cells are from a kept summary of the same code and settings."""
    names: dict[str, str] = {}
    """What legends call the user's stacks, by the value of the parameter `stack`. See `names_of`."""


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


def statistics_of(
    asked: Mapping[str, Collection[str]], metric: str, measured: Measured, *, everything: bool
) -> Iterator[tuple[str, Number]]:
    """Yield the statistics that a summary keeps of one metric of one run. `asked` is `Experiment.statistics`.

    With `everything`, or if nothing but timelines is asked, the usual statistics are there too. Those of `_ALWAYS` are
    there in any case, as are the `MAIN_FIGURES`.
    """
    statistics = {*asked.get(metric, ()), *asked.get(f"{metric.partition('.')[0]}.*", ())}
    is_unasked = all(map(is_of_timeline, asked))
    if measured is not None and (everything or is_unasked or metric in _ALWAYS):
        statistics.update(USUAL if isinstance(measured, Histogram) else ("value",))
    if measured is not None and metric in MAIN_FIGURES:
        statistics.add(MAIN_FIGURES[metric] if isinstance(measured, Histogram) else "value")
    for statistic in statistics:
        yield statistic, _number(measured, statistic)


def arranged(
    experiment: Experiment, cells: Iterable[tuple[dict[str, Scalar], BySeed]], seeds: Sequence[int]
) -> tuple[SummaryCell, ...]:
    """Return the cells of a summary. All have the same metrics and statistics, with `None` where a run has no value."""
    cells = list(cells)
    asked = {(metric, statistic) for metric, statistics in experiment.statistics.items() for statistic in statistics}
    kept = sorted(each for each in asked.union(*(found for _, found in cells)) if not each[0].endswith(".*"))
    made = []
    for parameters, found in cells:
        measured: dict[str, dict[str, tuple[Number, ...]]] = {}
        own_seeds = seeds[: experiment.repetitions_of(parameters)]
        for metric, statistic in kept:
            measured.setdefault(metric, {})[statistic] = tuple(map(found.get((metric, statistic), {}).get, own_seeds))
        made.append(SummaryCell(parameters, measured))
    return tuple(made)


def with_verdicts(cells: Iterable[SummaryCell], runs: Iterable[KeptRun | RunRecord]) -> tuple[SummaryCell, ...]:
    """Return the cells with the verdicts on their runs, and with what those runs lack."""
    by_place: dict[bytes, list[KeptRun | RunRecord]] = {}
    for run in runs:
        by_place.setdefault(place_of(run.parameters), []).append(run)
    found = []
    for cell in cells:
        own = by_place.get(place_of(cell.parameters), [])
        verdicts = {run.seed: run.verdict for run in own if run.verdict}
        has_faults = any(run.has_faults for run in own if run.verdict)
        lacks_joins = any(run.lacks_joins for run in own)
        found.append(SummaryCell(cell.parameters, cell.measured, verdicts, has_faults, lacks_joins))
    return tuple(found)


def cells_of(
    experiment: Experiment, records: Sequence[RunRecord], seeds: Sequence[int], *, everything: bool
) -> tuple[SummaryCell, ...]:
    """Return the cells of runs that this process has at hand. See `statistics_of` for `everything`."""
    cells: dict[bytes, tuple[dict[str, Scalar], BySeed]] = {}
    for record in records:
        _, found = cells.setdefault(place_of(record.parameters), (record.parameters, {}))
        for metric, measured in record.measured.items():
            for statistic, value in statistics_of(experiment.statistics, metric, measured, everything=everything):
                found.setdefault((metric, statistic), {})[record.seed] = value
    return with_verdicts(arranged(experiment, cells.values(), seeds), records)


def summarize(
    experiment: Experiment, records: Iterable[RunRecord], seeds: Sequence[int], *, name: str, command: str, version: str
) -> Summary:
    """Return the summary of runs that this process has made, without Spark. That of a sweep comes from `gather`."""
    records = list(records)
    seconds = round(sum(record.seconds for record in records), 1)
    cells = cells_of(experiment, records, seeds, everything=False)
    names = names_of(cell.parameters for cell in cells)
    return Summary(name, command, version, this_machine(), tuple(seeds), seconds, cells, names=names)


def names_of(cells: Iterable[Mapping[str, Scalar]]) -> dict[str, str]:
    """Return the `name` of each of the user's stacks in these cells, with the parameters that it is given.

    A name is left out if it could be taken for another stack's, as that of a bundled stack whose layer was replaced.
    """
    found = {}
    for value in dict.fromkeys(str(cell.get("stack", "")) for cell in cells):
        if ":" not in value or system_name(value) != value:
            continue
        with contextlib.suppress(CausalcastError):  # The value may be a label, which `[values]` explains.
            reference = split(value)[0]
            name = stack(reference).name
            if name not in STACKS and not is_bundled_name(name):
                found[value] = f"{name} {value.removeprefix(reference)}".strip()
    counts = Counter(found.values())
    return {value: name for value, name in found.items() if name and counts[name] == 1}


def _number(measured: Measured, statistic: str) -> Number:
    found: float | str | None
    found = measured.statistic(statistic) if isinstance(measured, Histogram) else measured
    if not isinstance(found, float):
        return found
    return int(found) if found.is_integer() and abs(found) < 1e15 else float(f"{found:.{DIGITS}g}")


def file_of(folder: str | Path, name: str) -> str:
    """Return the path or URI of the file that has the summary of an experiment."""
    return os.path.join(folder, f"{name}.json")


def write(summary: Summary, folder: str | Path) -> str:
    """Write a summary, and return its file. It has one cell a line, so that its versions can be compared."""
    from causalcast.audit.reading import storage  # noqa: PLC0415 - needs pyarrow, which a reader of summaries may lack

    head = msgspec.json.encode({name: getattr(summary, name) for name in Summary.__struct_fields__ if name != "cells"})
    cells = ",\n".join(msgspec.json.encode(cell).decode() for cell in summary.cells)
    file = file_of(folder, summary.experiment)
    storage.write_whole(storage.canonical(file), f'{head.decode()[:-1]},"cells":[\n{cells}\n]}}\n'.encode())
    return file


def read(folder: str | Path, name: str) -> Summary | None:
    """The summary of an experiment under either of its names, if there is one. Raises `ResultsUnusableError`."""
    if (found := _read(file_of(folder, name))) is not None:
        return found
    for alias in (first_name(name), current_name(name), first_name(current_name(name))):
        if (found := _read(file_of(folder, alias))) is not None:
            return msgspec.structs.replace(found, experiment=name)
    return None


def _read(file: str) -> Summary | None:
    try:
        content = _fetched(file) if "://" in file else Path(file).read_bytes()
        return None if content is None else msgspec.json.decode(content, type=Summary)
    except FileNotFoundError:
        return None
    except (msgspec.DecodeError, UnicodeDecodeError) as error:
        raise ResultsUnusableError(f"{file}: {error}") from error


def _fetched(uri: str) -> bytes | None:
    require("reading results at a URI", "lab", "pyarrow")
    from causalcast.audit.errors import InputUnusable  # noqa: PLC0415 - see `write`
    from causalcast.audit.reading import storage  # noqa: PLC0415

    try:
        return storage.read_small(storage.canonical(uri))
    except InputUnusable as error:
        raise ResultsUnusableError(str(error)) from error


def repeat(experiment: Experiment, kept: Summary, found: Summary) -> Repetition:
    """Compare figures that the same seed must give again: all but CPU times."""
    same = 0
    different = []
    cells = {place_of(cell.parameters): cell for cell in kept.cells}
    metrics = metrics_of(experiment.probes, experiment.calculate)
    for cell in found.cells:
        before = cells.get(place_of(cell.parameters))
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


def place_of(parameters: Mapping[str, Any]) -> bytes:
    """Return what names the cell with these parameters."""
    return msgspec.json.encode(parameters, order="sorted")
