"""This module gathers the cells of a summary, and the distributions of an export, from the DataFrame of results."""

from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from functools import partial
from typing import NamedTuple

import msgspec
import pyarrow as pa
from pyspark.sql import DataFrame
from pyspark.sql import functions as sql

from causalcast.audit.engine.spark import as_frame
from causalcast.lab.experiment import Experiment
from causalcast.lab.sweeps import records, summary
from causalcast.lab.sweeps.folder import KeptRun


class RunDistribution(NamedTuple):
    """How often each value of a metric occurred in one run."""

    run: KeptRun
    metric: str
    values: list[float]
    counts: list[int]


def cells(
    results: DataFrame, runs: Sequence[KeptRun], experiment: Experiment, seeds: Sequence[int], *, everything: bool
) -> tuple[summary.SummaryCell, ...]:
    """Return the cells of the summary, in the order of `runs`. See `summary.statistics_of` for `everything`.

    Executors take the statistics of each run and group them by cell. The driver gets no more than the summary has.
    """
    places = [summary.place_of(run.parameters) for run in runs]
    place_of_run = as_frame(results.sparkSession, pa.table({"run": [run.key for run in runs], "cell": places}))
    rows = results.selectExpr("run", "seed", "metric", "value as number", "text", "values", "counts", "sum")
    statistics = rows.join(place_of_run.hint("broadcast"), "run").mapInArrow(
        partial(_statistics, experiment.statistics, everything),
        "cell binary, seed long, metric string, statistic string, value binary",
    )
    grouped = statistics.groupBy("cell", "metric", "statistic").agg(sql.collect_list(sql.struct("seed", "value")))
    found: dict[bytes, summary.BySeed] = {place: {} for place in places}
    for place, metric, statistic, values in grouped.collect():
        found[bytes(place)][metric, statistic] = {seed: msgspec.json.decode(value) for seed, value in values}
    parameters = {place: run.parameters for place, run in zip(places, runs, strict=True)}
    made = summary.arranged(experiment, ((parameters[place], each) for place, each in found.items()), seeds)
    return summary.with_verdicts(made, runs)


def distributions(results: DataFrame, runs: Sequence[KeptRun]) -> list[RunDistribution]:
    """Return the distributions among the results, in the order of `runs`."""
    position = {run.key: number for number, run in enumerate(runs)}
    rows = results.where("values is not null").select("run", "metric", "values", "counts").collect()
    rows.sort(key=lambda row: (position[row.run], row.metric))
    return [RunDistribution(runs[position[key]], *rest) for key, *rest in rows]


def _statistics(
    asked: Mapping[str, Collection[str]], everything: bool, batches: Iterable[pa.RecordBatch]
) -> Iterator[pa.RecordBatch]:
    """A row for each statistic of each run. Its `value` is JSON, since it may be a number, a text or nothing."""
    for batch in batches:
        found = []
        for row in batch.to_pylist():
            measured = records.measured_of(row)
            about = {name: row[name] for name in ("cell", "seed", "metric")}
            for statistic, value in summary.statistics_of(asked, row["metric"], measured, everything=everything):
                found.append(about | {"statistic": statistic, "value": msgspec.json.encode(value)})
        if found:
            yield pa.RecordBatch.from_pylist(found)
