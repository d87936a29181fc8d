"""This module finds the single runs behind a summary, for an export, whichever release has stored them.

A run's key has a digest of the code that made it, so today's code cannot compute it. Runs are found by their parameters
and seeds instead. They count only if they give the summary's numbers, since a folder also keeps runs of other code.
"""

from __future__ import annotations

import hashlib
from typing import TYPE_CHECKING, NamedTuple

import msgspec
import pyarrow.parquet as pq

from causalcast.lab.errors import ResultsUnusableError
from causalcast.lab.histogram import Histogram
from causalcast.lab.metrics import metrics_of
from causalcast.lab.sweeps import folder, gather, records, summary

if TYPE_CHECKING:
    from pathlib import Path

    from pyspark.sql import SparkSession

    from causalcast.lab.experiment import Experiment
    from causalcast.lab.metrics import Measured, Metrics
    from causalcast.lab.sweeps.summary import Number, Summary, SummaryCell


class RunDetails(NamedTuple):
    """All usual statistics and all distributions of the runs of a summary."""

    cells: tuple[SummaryCell, ...]
    distributions: list[gather.RunDistribution]


def index_of(found: Summary) -> str:
    """Return the name of the index that has the runs of a summary."""
    digest = hashlib.sha256(msgspec.json.encode((found.version, found.digest, found.seeds)))
    return f"indices/{digest.hexdigest()[:24]}.json"


def details(spark: SparkSession, path: str, experiment: Experiment, found: Summary) -> RunDetails | None:
    """Return the details from the folder of a sweep, if an index there has all runs. Raises `ResultsUnusableError`.

    The cells of `found.reused` stay as they are, since the sweep has not run them.
    """
    swept = tuple(cell for cell in found.cells if cell.parameters.get("stack") not in found.reused)
    wanted = _numbers(msgspec.structs.replace(found, cells=swept))
    with folder.using(spark):
        there = folder.SweepFolder(path)
        for index in filter(None, map(there.index, (index_of(found), folder.RESULTS, folder.EVENTS))):
            named = {(summary.place_of(run.parameters), run.seed): run for run in index.runs if run.batch}
            if not wanted.keys() <= named.keys():
                continue
            runs = [named[each] for each in wanted]
            there.check(spark, runs)
            results = there.results(spark, runs)
            cells = gather.cells(results, runs, experiment, found.seeds, everything=True)
            if not summary.repeat(experiment, found, msgspec.structs.replace(found, cells=cells)).different:
                detailed = {summary.place_of(cell.parameters): cell for cell in cells}
                cells = tuple(detailed.get(summary.place_of(cell.parameters), cell) for cell in found.cells)
                return RunDetails(cells, gather.distributions(results, runs))
    return None


def details_of_0_4(path: Path, experiment: Experiment, found: Summary) -> RunDetails | None:
    """Do what `details` does for the releases up to 0.4, which wrote a local file for each run, and no index."""
    wanted = _numbers(found)
    metrics = metrics_of(experiment.probes, experiment.calculate)
    named = {}
    for file in sorted(path.glob("runs/[!.]*.parquet"), key=lambda file: file.stat().st_mtime):
        record = _record_in(file)
        name = summary.place_of(record.parameters), record.seed
        if name in wanted and (measured := _agreeing(record, wanted[name], metrics)) is not None:
            named[name] = msgspec.structs.replace(record, measured=measured, by_probe={})
    if named.keys() != wanted.keys():
        return None
    runs = [named[each] for each in wanted]
    distributions = [
        gather.RunDistribution(
            folder.KeptRun(run.key, run.parameters, run.seed), metric, [*each.counts], [*each.counts.values()]
        )
        for run in runs
        for metric, each in sorted(run.measured.items())
        if isinstance(each, Histogram)
    ]
    return RunDetails(summary.cells_of(experiment, runs, found.seeds, everything=True), distributions)


def _numbers(found: Summary) -> dict[tuple[bytes, int], dict[str, dict[str, Number]]]:
    """Return what a summary has of each run, by the run's cell and seed, and then by metric and statistic."""
    runs: dict[tuple[bytes, int], dict[str, dict[str, Number]]] = {}
    for cell in found.cells:
        place = summary.place_of(cell.parameters)
        for metric, statistics in cell.measured.items():
            for statistic, values in statistics.items():
                for seed, value in zip(found.seeds, values, strict=False):
                    numbers = runs.setdefault((place, seed), {})
                    if value is not None:
                        numbers.setdefault(metric, {})[statistic] = value
    return runs


def _record_in(file: Path) -> records.RunRecord:
    try:
        rows = pq.read_table(file).to_pylist()
        by_probe: dict[str, dict[str, Measured]] = {}
        for row in rows:
            if row["metric"]:
                by_probe.setdefault(row.get("probe", ""), {})[row["metric"]] = records.measured_of(row)
        first = rows[0]
        return records.RunRecord(first["key"], msgspec.json.decode(first["parameters"]), first["seed"], {}, 0, by_probe)
    except (OSError, ValueError, LookupError) as error:
        raise ResultsUnusableError(f"{file} is no record of a run ({error}): remove it") from error


def _agreeing(
    record: records.RunRecord, numbers: dict[str, dict[str, Number]], metrics: Metrics
) -> dict[str, Measured] | None:
    """Return what the experiment's probes have measured, or `None` if the record does not give all `numbers`.

    A record also has spare probes, and may have the same probe with other options.
    """
    measured: dict[str, Measured] = {}
    for found in record.by_probe.values():
        shared = found.keys() & numbers.keys()
        given = {name: dict(summary.statistics_of(numbers, name, found[name], everything=False)) for name in shared}
        if all(given[name] == numbers[name] for name in shared) and (shared or all(map(metrics.find, found))):
            measured = found | measured
    return measured if numbers.keys() <= measured.keys() else None
