"""This module reads the sweeps of releases up to 0.4, which wrote one file for each run, and no index of results.

`reading` and the command `lab export` turn to it when a sweep's directory has no index. It writes nothing.
"""

from pathlib import Path

import msgspec
import pyarrow.parquet as pq
from pyspark.sql import DataFrame, SparkSession

from causalcast.audit.reading import storage
from causalcast.lab.errors import ResultsUnusableError
from causalcast.lab.experiment import Experiment
from causalcast.lab.histogram import Histogram
from causalcast.lab.metrics import Measured, Metrics, metrics_of
from causalcast.lab.sweeps import gather, records, summary
from causalcast.lab.sweeps.folder import KeptRun, SweepFolder
from causalcast.lab.sweeps.stored import RunDetails, numbers_of
from causalcast.lab.sweeps.summary import Number, Summary


def results_of_0_4(there: SweepFolder, spark: SparkSession) -> DataFrame:
    """Return the rows of all probes in `runs/`. No index names the runs, so each must be there in one version."""
    if not any(file.below[:1] == ("runs",) for file in storage.listing(there.path)):
        raise ResultsUnusableError(f"{there.path} has no finished sweep: give a directory NAME of `lab run --out`")
    rows = there.read(spark, "runs", f"key string, parameters string, seed long, {records.PROBE_COLUMNS}")
    found = rows.select("key", "parameters", "seed").distinct().collect()
    if len({(run.parameters, run.seed) for run in found}) < len(found):
        raise ResultsUnusableError(f"{there.path} has runs of several versions of its experiment: repeat `lab run`")
    runs = [KeptRun(run.key, msgspec.json.decode(run.parameters), run.seed) for run in found]
    rows = rows.where("metric != ''").withColumnRenamed("key", "run")
    return there.described(rows, runs)


def details_of_0_4(path: Path, experiment: Experiment, found: Summary) -> RunDetails | None:
    """Do what `sweeps.stored.details` does, for a local directory of such a release."""
    wanted = numbers_of(found)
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
            KeptRun(run.key, run.parameters, run.seed), metric, [*each.counts], [*each.counts.values()]
        )
        for run in runs
        for metric, each in sorted(run.measured.items())
        if isinstance(each, Histogram)
    ]
    return RunDetails(summary.cells_of(experiment, runs, found.seeds, everything=True), distributions)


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
