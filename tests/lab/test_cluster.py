"""A sweep on a standalone cluster of several processes on loopback."""

from __future__ import annotations

import subprocess
from typing import TYPE_CHECKING

from benchmarks.spark_cluster import cluster
from causalcast.lab import grid, summary
from causalcast.lab.experiment import load
from causalcast.lab.task import measure
from tests.cli.command import COMMAND
from tests.lab.tiny import write_tiny

if TYPE_CHECKING:
    from pathlib import Path


def test_a_cluster_measures_what_this_process_measures(tmp_path: Path) -> None:
    path = write_tiny(tmp_path, ("repetitions = 2", "repetitions = 1"))
    with cluster(tmp_path) as (master, environment):
        command = [COMMAND, "lab", "run", path, "--master", master, "--out", str(tmp_path / "out")]
        subprocess.run(command, env=environment, check=True, timeout=250)
    records = map(measure, grid.runs(load(path), path))
    here = summary.summarize(load(path), records, (1,), name="tiny", command="", version="")
    there = summary.read(tmp_path / "out", "tiny")
    assert there is not None
    assert there.cells == here.cells
    assert any(tmp_path.glob("*/app-*"))
