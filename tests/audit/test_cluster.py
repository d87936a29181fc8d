"""The audit on a standalone cluster on loopback: a master, two workers, their executors and a driver."""

from __future__ import annotations

import subprocess
import sys
from typing import TYPE_CHECKING

import pytest

from benchmarks.audit_traces import write_relay
from benchmarks.spark_cluster import cluster

if TYPE_CHECKING:
    from pathlib import Path

DRIVER = """
import sys
from pathlib import Path
from causalcast.audit import run_audit
from causalcast.audit.causality import blocks
from causalcast.audit.engine.session import spark_session

whole = run_audit("trace", engine="local")
assert whole.counts == {"causal-order": 1, "fifo-order": 2}
blocks.LARGE, blocks.BLOCK = 0, 33 * whole.messages
steps = []
with spark_session(sys.argv[1]) as session:
    assert session.sparkContext.getConf().get("spark.executor.memory") == "512m"
    assert run_audit("trace") == whole
    assert run_audit("trace", out="out", progress=steps.append) == whole
    Path("trace/late.jsonl").write_text('{"process": "late", "seq": 1, "event": "join"}')
    assert run_audit("trace", out="out", progress=steps.append) == run_audit("trace", engine="local")
print(steps)
"""


@pytest.mark.timeout(600)
def test_a_cluster_with_its_own_configuration_says_in_blocks_what_one_process_says(tmp_path: Path) -> None:
    (tmp_path / "trace").mkdir()
    write_relay(tmp_path / "trace", 130, 5)
    python = tmp_path / "python"
    python.write_text(f'#!/bin/sh\npwd >> "{tmp_path}/started"\nexec "{sys.executable}" "$@"\n')
    python.chmod(0o755)

    with cluster(tmp_path) as (master, environment):
        environment["PYSPARK_PYTHON"] = str(python)
        steps = subprocess.check_output(
            [sys.executable, "-c", DRIVER, master], env=environment, cwd=tmp_path, text=True
        )

    assert "Computing the clock in 4 blocks" in steps
    assert "Reading what is new (1 of 132 pieces)" in steps
    assert all(f"/{worker}/" in (tmp_path / "started").read_text() for worker in ("first", "second"))
