"""The results of one experiment on several engines, side by side. A large difference is a fault of a model."""

from collections.abc import Iterator, Mapping
from statistics import fmean
from typing import Final

import msgspec

from causalcast.lab.experiment import Scalar
from causalcast.lab.metrics.timeline import is_of_timeline
from causalcast.lab.sweeps.summary import Summary, SummaryCell, place_of

ENGINES: Final = ("simulator", "hosts", "sockets")
MOST_FACTOR: Final = 1.5
"""Engines differ if the largest of their figures is more than so many times the smallest."""


class AcrossEngines(msgspec.Struct, frozen=True):
    """One figure of one cell on each engine that has it."""

    parameters: dict[str, Scalar]
    metric: str
    statistic: str
    means: dict[str, float]
    """By engine, the mean over the seeds that all of them have. Without such a seed, each has its own seeds."""
    differs: bool


def engine_of(summary: Summary) -> str:
    """Return the engine that has made these results."""
    return next((engine for engine in ENGINES if f"--{engine}" in summary.command.split()), ENGINES[0])


def across_engines(summaries: Mapping[str, Summary]) -> list[AcrossEngines]:
    """Return each value and each mean of a distribution that at least two engines have, given their summaries."""
    places: dict[bytes, dict[str, SummaryCell]] = {}
    for engine, summary in summaries.items():
        for cell in summary.cells:
            places.setdefault(place_of(cell.parameters), {})[engine] = cell
    return [row for cells in places.values() for row in _of_cell(cells, summaries)]


def _of_cell(cells: Mapping[str, SummaryCell], summaries: Mapping[str, Summary]) -> Iterator[AcrossEngines]:
    parameters = next(iter(cells.values())).parameters
    kept = {(metric, each) for cell in cells.values() for metric, found in cell.measured.items() for each in found}
    for metric, statistic in sorted(kept):
        if statistic not in {"mean", "value"} or is_of_timeline(metric):
            continue
        by_engine = {}
        for engine, cell in cells.items():
            values = zip(summaries[engine].seeds, cell.measured.get(metric, {}).get(statistic, ()), strict=False)
            if numbers := {seed: value for seed, value in values if isinstance(value, int | float)}:
                by_engine[engine] = numbers
        if len(by_engine) > 1:
            common = set.intersection(*map(set, by_engine.values()))
            means = {engine: fmean(each[seed] for seed in common or each) for engine, each in by_engine.items()}
            low, high = min(means.values()), max(means.values())
            differs = high - low > (MOST_FACTOR - 1) * min(abs(low), abs(high))
            yield AcrossEngines(parameters, metric, statistic, means, differs)
