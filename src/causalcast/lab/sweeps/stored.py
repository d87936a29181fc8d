"""This module finds the single runs behind a summary, for an export.

A run's key has a digest of the code that made it, so today's code cannot compute it. Runs are found by their parameters
and seeds instead. They count only if they give the summary's numbers, since a folder also keeps runs of other code.
"""

import hashlib
from typing import NamedTuple

import msgspec
from pyspark.sql import SparkSession

from causalcast.lab.experiment import Experiment
from causalcast.lab.sweeps import folder, gather, summary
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
    wanted = numbers_of(msgspec.structs.replace(found, cells=swept))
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


def numbers_of(found: Summary) -> dict[tuple[bytes, int], dict[str, dict[str, Number]]]:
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
