"""`causalcast measure` beside a hand-written PySpark job, and what link rows add to a run.

Each job has a process and a JVM of its own, with the command's settings. CPU time is that of both, from start to end.
The events are those of the five systems with three seeds; the large sweep is ten copies of them. The hand-written job
knows that no member comes or goes, checks nothing, has no intervals, and writes no files.
"""

import argparse
import json
import math
import os
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from typing import Any, Final

import pyarrow.parquet as pq
from msgspec.structs import replace

from benchmarks import report
from causalcast import lab
from causalcast.lab.experiment import load
from causalcast.lab.sweeps import folder as folders
from causalcast.lab.sweeps import grid, task
from causalcast.spark.session import compile_plans, spark_session
from causalcast.trace import ParquetWriter

SIMULATED: Final = ("tcb-checker", "pc-broadcast-causal-order", "vcube-ps-one-publisher")
COPIES: Final = 10
FIVE_SYSTEMS: Final = """
title = "The five systems"
source = "ours"
shows = "What measuring costs."
repetitions = 3
parameters = { nodes = 16 }
grid = { stack = ["tcb-dynamic", "pc", "cptcast", "vcube-ps", "locamu"] }
probes = { latency = {} }

[run]
stack = "$stack"
nodes = "$nodes"
workload = { workload = "broadcasts", messages = 24, interval = "exponential:300", begin_ns = 30_000_000_000 }
network = { delay = "uniform:5:80" }
until_ns = 60_000_000_000
"""
_AT_PROCESSES: Final = """
select run, stack, nodes, origin, counter, process, count_if(event = 'send') as copies,
    min(if(event = 'broadcast', time_ns, null)) as sent, min(if(event = 'receive', time_ns, null)) as arrived,
    min(if(event = 'deliver', time_ns, null)) as delivered, min(if(event = 'stable', time_ns, null)) as stable
from events where origin is not null group by all
"""
_VALUES: Final = {
    "latency_ns": "delivered - min(sent) over message",
    "stability_delay_ns": "stable - min(sent) over message",
    "cause_wait_ns": "delivered - arrived",
    "reach_percent": "if(sent is null, null, 100 * count(delivered) over message / (nodes - 1))",
    "rmr": "if(sent is null, null, sum(copies) over message / count(delivered) over message - 1)",
}


def write_sweeps(out: Path) -> list[Path]:
    """Write the small sweep and the large one, and return their folders."""
    (out / "small.toml").write_text(FIVE_SYSTEMS, encoding="utf-8")
    with spark_session(None) as spark, folders.using(spark):
        compile_plans(spark)
        lab.run(spark, out / "small.toml", out, events=True)
        index = folders.SweepFolder(out / "small").index(folders.EVENTS)
        assert index is not None
        large = folders.SweepFolder(out / "large")
        rows = spark.read.parquet(str(out / "small" / "rows")).drop("batch").coalesce(1)
        runs = []
        for copy in range(COPIES):
            batch = large.commit(rows.withColumn("run", rows.run.substr(copy + 1, 12)))[0].batch
            runs += [
                replace(run, key=run.key[copy : copy + 12], seed=run.seed + 3 * copy, batch=batch) for run in index.runs
            ]
        kinds = {kind: COPIES * count for kind, count in index.kinds.items()}
        large.write_index(folders.EVENTS, replace(index, runs=tuple(runs), kinds=kinds))
    return [out / "small", out / "large"]


def by_hand(sweep: str) -> dict[str, dict[str, float | None]]:
    """All metrics, as somebody would write them down for these events alone. Returns the means, by metric and stack."""

    def statistics(value: str) -> str:
        others = ", ".join(f"{function}({value})" for function in ("count", "min", "max", "sum"))
        return f"avg({value}) as {value}, {others}, percentile_approx({value}, array(0.5, 0.9, 0.99), 10000)"

    with spark_session(None) as spark:
        compile_plans(spark)
        there = folders.SweepFolder(sweep)
        index = there.index(folders.EVENTS)
        assert index is not None
        there.events(spark, index.runs).createTempView("events")
        columns = ", ".join(f"{text} as {name}" for name, text in _VALUES.items())
        values = f"select stack, {columns} from ({_AT_PROCESSES}) window message as (partition by run, origin, counter)"
        rows = spark.sql(f"select stack, {', '.join(map(statistics, _VALUES))} from ({values}) group by all").collect()
        sends = "from events where event = 'send'"
        spark.sql(f"select stack, {statistics('overhead_bytes')} {sends} and origin is not null group by all").collect()
        spark.sql(
            f"select run, process, peer, count(*), sum(payload_bytes + overhead_bytes) {sends} group by all"
        ).collect()
    return {name: {row.stack: row[name] for row in rows} for name in _VALUES}


def _in_a_process(*arguments: object) -> tuple[Any, float]:
    """Return what a module prints as JSON, and the CPU seconds of its process and its JVM."""
    before = sum(os.times()[2:4])
    done = subprocess.run([sys.executable, "-m", *map(str, arguments)], check=True, stdout=subprocess.PIPE)
    return json.loads(done.stdout), sum(os.times()[2:4]) - before


def beside_a_hand_written_job(sweep: Path) -> report.Case:
    """The CPU time of the command over that of `by_hand`, which must find the same means."""
    ours, seconds = _in_a_process("causalcast", "measure", sweep, "--out", f"{sweep}-measured", "--json")
    theirs, peer = _in_a_process(__spec__.name, "--by-hand", sweep)
    for name, means in theirs.items():
        if not all(math.isclose(row["mean"], means[row["stack"]], abs_tol=1e-9) for row in ours["metrics"][name]):
            raise SystemExit(f"the two jobs differ: {ours['metrics'][name]} and {means}")
    rows = sum(json.loads((sweep / folders.EVENTS).read_bytes())["kinds"].values())
    figures = {"rows": rows, "cpu_seconds": seconds, "peer_cpu_seconds": peer, "ratio_to_peer": seconds / peer}
    return report.Case("`measure`, beside a hand-written job", figures)


def link_rows(name: str, folder: Path) -> report.Case:
    """The CPU time of an experiment's quick runs with events, over that without."""
    runs = grid.runs(load(name), name, quick=True, seeds=[1])
    seconds: dict[bool, list[float]] = {False: [], True: []}
    for has_events in (False, True) * 3:
        began = time.process_time()
        with ParquetWriter(folder / "events.parquet") as writer:
            for run in runs:
                task.measure(run, events=writer if has_events else None)
        seconds[has_events].append(time.process_time() - began)
    rows = pq.read_metadata(folder / "events.parquet").num_rows
    plain, kept = min(seconds[False]), min(seconds[True])
    figures = {"rows": rows, "cpu_seconds": kept, "peer_cpu_seconds": plain, "ratio_to_peer": kept / plain}
    return report.Case(f"`{name}` with events, beside none", figures)


def main() -> None:
    """Measure, print, and keep the figures."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--by-hand", help=argparse.SUPPRESS)
    options = parser.parse_args()
    if options.by_hand:
        print(json.dumps(by_hand(options.by_hand)))
        return
    with tempfile.TemporaryDirectory() as scratch:
        cases = [beside_a_hand_written_job(sweep) for sweep in write_sweeps(Path(scratch))]
        cases += [link_rows(name, Path(scratch)) for name in SIMULATED]
    report.write("measure", cases)


if __name__ == "__main__":
    main()
