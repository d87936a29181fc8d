"""Sweep, `measure` and the audit on two workers that share no folder and no clock, with a bucket for all they write.

`make test-spark` runs this file, after `tools/scripts/s3_programs.py`. The gate does not collect it.
"""

import json
import os
import subprocess
import sys
from typing import Any, NamedTuple

import pytest

from benchmarks.spark_cluster import separate_machines
from causalcast.lab.experiment import load
from causalcast.lab.sweeps import grid, summary, task
from causalcast.spark import tuning
from harness import bucket as buckets
from tests.effort import examples
from tests.lab.tiny import write_tiny

pytestmark = pytest.mark.timeout(3600)

OUT = f"s3a://{buckets.NAME}"
SPECULATION = {
    "spark.speculation": "true",
    "spark.speculation.interval": "100ms",
    "spark.speculation.minTaskRuntime": "100ms",
    "spark.speculation.task.duration.threshold": "2s",
    "spark.speculation.efficiency.enabled": "false",
}
SLOW = """
import os, time
from causalcast.lab.metrics import Metric, Probe
class Slow(Probe):
    metrics = (Metric("nothing", "", ""),)
    def begin(self, simulator): self.seed = simulator.seed
    def result(self):
        if self.seed == 9: os._exit(137)
        if self.seed == 8:  # It ends only together with a second attempt.
            open(os.path.join(ATTEMPTS, str(os.getpid())), "w").close()
            for _ in range(1200): time.sleep(0.1 * (len(os.listdir(ATTEMPTS)) < 2))
        return {}
"""
FIVE_SYSTEMS = """
title = "The five systems on real processes"
source = "ours"
shows = "That each keeps its promises across machines."
grid = { stack = ["tcb-dynamic", "pc", "cptcast", "vcube-ps", "locamu"] }
probes = { latency = {}, reach = {} }

[run]
stack = "$stack"
nodes = NODES
workload = { workload = "broadcasts", messages = 2, interval = "uniform:500:6000", begin_ns = 3_000_000_000 }
network = { delay = "uniform:5:20" }
until_ns = 40_000_000_000
"""


class Cluster(NamedTuple):
    master: str
    environment: dict[str, str]
    folder: os.PathLike
    """The driver's working folder, which the workers do not see."""
    files: Any

    def command(self, *words, settings=()):
        options = " ".join(f"--conf {name}={value}" for name, value in dict(settings).items())
        line = [sys.executable, "-m", "causalcast", *words]
        environment = self.environment | {"PYSPARK_SUBMIT_ARGS": f"{options} pyspark-shell"}
        done = subprocess.run(line, env=environment, cwd=self.folder, text=True, capture_output=True, check=False)
        print(done.stdout, done.stderr[-3000:])
        return done

    def on_spark(self, *words, settings=(), status=0):
        done = self.command(*words, "--master", self.master, "--json", settings=settings)
        assert done.returncode == status
        return json.loads(done.stdout)

    def read(self, path):
        with self.files.open_input_stream(f"{buckets.NAME}/{path}") as file:
            return file.read()


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    folder = tmp_path_factory.mktemp("cluster")
    (driver := folder / "driver").mkdir()
    jars = os.pathsep.join([tuning.busiest_jars(), f"{buckets.PROGRAMS}/jars/*"])
    with buckets.bucket(folder / "s3") as bucket:
        settings = bucket.settings | {"spark.sql.shuffle.partitions": "2"}
        for role in ("driver", "executor"):
            settings |= {f"spark.{role}.extraClassPath": jars, f"spark.{role}.memory": "1g"}
        with separate_machines(folder, driver, settings, bucket.environment) as (master, environment):
            yield Cluster(master, environment, driver, bucket.files)


def test_a_sweep_its_measurement_and_an_audit_go_to_the_bucket(cluster):
    file = write_tiny(cluster.folder)
    swept = cluster.on_spark("lab", "run", file, "--events", "--traces", "--out", f"{OUT}/lab")
    assert (swept["ran"], swept["audited"], swept["violated"]) == (8, 8, [])
    runs = grid.runs(load(file), file)
    here = summary.summarize(load(file), map(task.measure, runs), (1, 2), name="", command="", version="")
    shown = json.loads(cluster.command("lab", "show", file, "--results", f"{OUT}/lab", "--json").stdout)
    assert [cell["measured"]["entries"]["max"] for cell in shown["cells"]] == [
        list(cell.measured["entries"]["max"]) for cell in here.cells
    ]
    assert cluster.on_spark("lab", "run", file, "--events", "--out", f"{OUT}/lab")["skipped"] == 8
    measured = cluster.on_spark("measure", f"{OUT}/lab/tiny", "--out", f"{OUT}/measured")
    assert sorted(row["count"] for row in measured["metrics"]["latency_ns"]) == [36, 36, 72, 72]
    assert b"Latency" in cluster.read("measured/measure.html")
    trace = f"{OUT}/lab/tiny/traces/{runs[0].key}.parquet"
    cluster.on_spark("audit", trace, "--out", f"{OUT}/audited")
    assert json.loads(cluster.read("audited/audit.json"))["verdict"] == "pass"
    assert not list(cluster.folder.glob("s3a*"))


def test_a_folder_that_the_workers_do_not_share_is_refused(cluster):
    done = cluster.command("lab", "run", write_tiny(cluster.folder), "--master", cluster.master)
    assert done.returncode == 3
    assert "do not share" in done.stderr


def test_a_killed_run_is_named_and_two_attempts_of_a_run_leave_its_events_once(cluster, tmp_path):
    (cluster.folder / "slow.py").write_text(SLOW.replace("ATTEMPTS", repr(str(tmp_path))))
    changes = (("latency = {}", '"slow.py:Slow" = {}'), ("{ nodes = [3] }", '{ nodes = [3], stack = ["tcb"] }'))
    running = ("lab", "run", write_tiny(cluster.folder, *changes), "--quick", "--events", "--out", f"{OUT}/slow")
    swept = cluster.on_spark(*running, "--seeds", "1,2,9,3", status=1)
    assert (swept["ran"], [failure["seed"] for failure in swept["failures"]]) == (3, [9])
    assert cluster.on_spark(*running, "--seeds", "8", settings=SPECULATION)["ran"] == 1
    assert len(list(tmp_path.iterdir())) == 2
    measured = cluster.on_spark("measure", f"{OUT}/slow/tiny", "--out", f"{OUT}/slow/measured")
    assert [row["count"] for row in measured["metrics"]["latency_ns"]] == [18]


def test_the_five_systems_on_real_members_across_the_workers_pass_the_audit(cluster):
    nodes = examples(gate=8, full=64)
    (cluster.folder / "five.toml").write_text(FIVE_SYSTEMS.replace("NODES", str(nodes)))
    swept = cluster.on_spark("lab", "run", "five.toml", "--sockets", "--events", "--traces", "--out", OUT)
    assert (swept["audited"], swept["violated"]) == (5, [])
    errors = [row["sockets"] for row in swept["beside"] if row["metric"] == "clock_error_ns"]
    assert len(errors) == 5
    measured = cluster.on_spark("measure", f"{OUT}/sockets/five", "--out", f"{OUT}/five")
    for row in measured["metrics"]["latency_ns"]:
        assert row["count"] == 2 * nodes * (nodes - 1)
        assert row["min"] >= 5_000_000 - max(errors), "the workers' clocks are an hour apart"
