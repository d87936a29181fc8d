"""The audit of a queue: its cost on DuckDB beside plain queries, and how it grows on Spark.

    python -m benchmarks.bench_queues [--only local|engines|spark] [--sizes EVENTS,...]

On Spark, a standalone cluster runs the executors, so that the driver's memory is the driver's alone: the peak resident
size of its Python process plus that of its JVM. CPU time is that of the driver, the executors and their Python workers.
"""

import argparse
import json
import resource
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any, Final

import duckdb

from benchmarks.audit_blocks import peak_mib
from benchmarks.family_cpu import family_cpu
from benchmarks.queue_logs import MAPPING, PLAIN_QUERIES, lost_among, write_logs
from benchmarks.report import Case, write
from benchmarks.spark_cluster import cluster
from causalcast.audit import run_audit
from causalcast.spark.session import spark_session
from harness.processes import SyncChild

MILLION: Final = 1_000_000
SIZES: Final = (5 * MILLION, 50 * MILLION)
SMALL: Final = 5_000
SMALL_ROUNDS: Final = 5
_AS_A_BROADCAST: Final = {
    "fields": {"process": ["grp", "process"], "event": "kind", "id": "id", "topic": "topic", "time": "time"},
    "events": {"broadcast": "publish", "deliver": "handle"},
}


def least_cpu(work: Callable[[], object], rounds: int = 1) -> float:
    """Return the least CPU seconds, of this process and its children, that some runs of `work` take."""

    def used() -> float:
        children = resource.getrusage(resource.RUSAGE_CHILDREN)
        return time.process_time() + children.ru_utime + children.ru_stime

    seconds = []
    for _ in range(rounds):
        before = used()
        work()
        seconds.append(used() - before)
    return min(seconds)


def against_plain_queries(logs: Path, form: str) -> Case:
    write_logs(logs, MILLION, form=form)
    with duckdb.connect() as connection:
        connection.sql(f"create view events as from '{logs}/*.{form}'")
        plain = least_cpu(lambda: [connection.sql(query).fetchall() for query in PLAIN_QUERIES])
    ours = least_cpu(lambda: check(run_audit(logs, mapping=MAPPING, engine="local").counts, MILLION))
    figures = {"cpu_seconds": ours, "peer_cpu_seconds": plain, "ratio_to_peer": ours / plain}
    return Case(f"1 M events in {form}, beside three plain queries", figures)


def against_a_broadcast(logs: Path) -> Case:
    write_logs(logs, SMALL, form="json")

    def command(mapping: dict[str, Any]) -> float:
        file = logs.with_suffix(".toml")
        tables = ([f"[{name}]", *(f"{k} = {json.dumps(v)}" for k, v in mapping[name].items())] for name in mapping)
        file.write_text("\n".join(line for table in tables for line in table))
        line = [sys.executable, "-m", "causalcast", "audit", str(logs), "--engine", "local", "--mapping", str(file)]
        return least_cpu(lambda: subprocess.run(line, capture_output=True, check=False), SMALL_ROUNDS)

    ours = command(MAPPING)
    peer = command(_AS_A_BROADCAST)
    figures = {"cpu_seconds": ours, "peer_cpu_seconds": peer, "ratio_to_peer": ours / peer}
    return Case(f"the command on {SMALL:,} lines, beside their audit as a broadcast", figures)


def check(counts: dict[str, int], events: int) -> None:
    if counts.get("lost") != lost_among(events):
        raise SystemExit(f"{lost_among(events)} messages were lost, and the audit found {counts}")


def against_the_local_engine(logs: Path, events: int) -> Case:
    """Compare the audit in Spark's local mode, with the start of its JVM, to that on the local engine."""
    write_logs(logs, events)
    local = least_cpu(lambda: check(run_audit(logs, mapping=MAPPING, engine="local").counts, events))
    with family_cpu() as used, spark_session(None) as session:
        session.sparkContext.setJobGroup("audit", "")
        check(run_audit(logs, mapping=MAPPING).counts, events)
        jobs = len(session.sparkContext.statusTracker().getJobIdsForGroup("audit"))
        seconds = used()
    figures = {"cpu_seconds": seconds, "peer_cpu_seconds": local, "ratio_to_peer": seconds / local, "jobs": jobs}
    return Case(f"{events / MILLION:g} M events on Spark, beside the local engine", figures)


def drive(logs: str, events: int, master: str) -> None:
    """Audit on the cluster, print the driver's memory, and wait while the executors still run."""
    with spark_session(master) as session:
        check(run_audit(logs, mapping=MAPPING).counts, events)
        gateway: Any = session.sparkContext._gateway
        print(peak_mib("self") + peak_mib(gateway.proc.pid), flush=True)
        sys.stdin.read()


def on_spark(folder: Path, name: str, events: int, **shape: Any) -> Case:
    with tempfile.TemporaryDirectory(dir=folder) as own:
        write_logs(logs := Path(own, "logs"), events, **shape)
        with cluster(Path(own)) as (master, environment), family_cpu() as used:
            line = [sys.executable, "-m", "benchmarks.bench_queues", "--drive", str(logs), str(events), master]
            with SyncChild(line, env=environment, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as driver:
                assert driver.stdout is not None
                memory = float(driver.stdout.readline())
                seconds = used()
    case = Case(f"{events / MILLION:g} M events{name}", {"spark_cpu_seconds": seconds, "driver_mib": memory})
    print(case, file=sys.stderr)
    return case


def spark_cases(folder: Path, sizes: list[int]) -> Iterator[Case]:
    for events in sizes:
        yield on_spark(folder, "", events)
    yield on_spark(folder, ", one key", sizes[0], keys=1)
    yield on_spark(folder, ", 10,000 topics", sizes[0], topics=10_000)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--only", choices=["local", "engines", "spark"])
    parser.add_argument("--sizes", type=lambda text: list(map(int, text.split(","))), default=list(SIZES))
    parser.add_argument("--drive", nargs=3, help=argparse.SUPPRESS)
    given = parser.parse_args()
    if given.drive:
        drive(given.drive[0], int(given.drive[1]), given.drive[2])
        return
    with tempfile.TemporaryDirectory(prefix="causalcast-bench-") as name:
        folder = Path(name)
        if given.only in (None, "local"):
            cases = [against_plain_queries(folder / form, form) for form in ("parquet", "json")]
            write("queues", [*cases, against_a_broadcast(folder / "small")])
        if given.only in (None, "engines"):
            write("queues_on_both_engines", [against_the_local_engine(folder / "engines", 3 * MILLION)])
        if given.only in (None, "spark"):
            write("queues_on_spark", list(spark_cases(folder, given.sizes)))


if __name__ == "__main__":
    main()
