"""Audits, the monitor and a sweep on a standalone cluster under `spark-submit`: one test, as JVMs start slowly."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from benchmarks.audit_traces import write_relay
from benchmarks.spark_cluster import SPARK, cluster
from causalcast.lab.experiment import load
from causalcast.lab.sweeps import grid, summary
from causalcast.lab.sweeps.task import judged
from harness.processes import ROOT
from tests.lab.tiny import write_tiny

DRIVER = """
import sys
from pathlib import Path
from causalcast.audit import monitor_queue, run_audit
from causalcast.audit.broadcasts.causality import blocks
from causalcast.spark.session import spark_session
from causalcast.audit.queues import stages
from causalcast.cli import main

whole = run_audit("trace", engine="local")
assert whole.counts == {"causal-order": 1, "fifo-order": 2}
blocks.LARGE, blocks.BLOCK = 0, 33 * whole.messages
steps = []
assert run_audit("trace") == whole
with spark_session(None) as session:
    assert session.sparkContext.master == sys.argv[1]
    assert session.sparkContext.getConf().get("spark.executor.memory") == "600m"
assert run_audit("trace", out="out", progress=steps.append) == whole
Path("trace/late.jsonl").write_text('{"process": "late", "seq": 1, "event": "join"}')
assert run_audit("trace", out="out", progress=steps.append) == run_audit("trace", engine="local")
print(steps)
stages.BUCKET_ROWS = 200
queue = run_audit("queue/logs", mapping="queue/mapping.toml")
assert queue == run_audit("queue/logs", mapping="queue/mapping.toml", engine="local")
assert queue.counts == {"lost": 24}
with spark_session(None) as session:
    session.conf.set("spark.sql.shuffle.partitions", 2)
    findings = monitor_queue(session.readStream.text("queue/logs"), "queue/mapping.toml", grace=5)
    writer = findings.writeStream.trigger(availableNow=True)
    writer.start("found", "json", checkpointLocation="checkpoint").awaitTermination()
    assert session.read.json("found").where("kind = 'lost'").count() == 24
sys.argv[1:] = ["lab", "run", sys.argv[2], "--out", "sweep"]
main()
"""


@pytest.mark.timeout(600)
@pytest.mark.long
@pytest.mark.thorough
@pytest.mark.spark
def test_a_cluster_with_its_own_configuration_says_what_one_process_says(tmp_path: Path) -> None:
    (tmp_path / "trace").mkdir()
    write_relay(tmp_path / "trace", 130, 5)
    queue = shutil.copytree(ROOT / "examples" / "audit" / "incident", tmp_path / "queue")
    with (queue / "logs" / "billing-2.log").open("a") as log:  # the monitor waits for the log of every pod
        log.write("2026-03-02 09:13:00.000 INFO Billed order 1002 orders-2@0\n")
    experiment = write_tiny(tmp_path, ("repetitions = 2", "repetitions = 1"))
    python = tmp_path / "python"
    # Without Spark's PYTHONPATH the workers take the installed PySpark, which has bytecode.
    path = os.environ.get("PYTHONPATH", "")
    python.write_text(
        f'#!/bin/sh\nexport PYTHONPATH="{path}"\npwd >> "{tmp_path}/started"\nexec "{sys.executable}" "$@"\n'
    )
    python.chmod(0o755)

    with cluster(tmp_path) as (master, environment):
        environment["PYSPARK_PYTHON"] = str(python)
        (tmp_path / "job.py").write_text(DRIVER)
        submit = [SPARK / "bin" / "spark-submit", "--master", master, "--executor-memory", "600m", "job.py"]
        done = subprocess.run(
            [*submit, master, experiment], env=environment, cwd=tmp_path, text=True, capture_output=True, check=False
        )

    steps = done.stdout
    assert done.returncode == 0, done.stdout + done.stderr
    assert "Computing the clock in 4 blocks" in steps
    assert "Reading what is new (1 of 132 pieces)" in steps
    assert len({line for line in (tmp_path / "started").read_text().splitlines() if "/work/" in line}) == 2
    records = map(judged, grid.runs(load(experiment), experiment))
    here = summary.summarize(load(experiment), records, (1,), name="tiny", command="", version="")
    assert summary.read(tmp_path / "sweep", "tiny").cells == here.cells
