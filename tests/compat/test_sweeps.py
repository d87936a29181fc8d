"""Folders of `lab run --events` open whole. Release 0.4.0 wrote `sweeps/index-1`, and 0.5.0 `sweeps/index-2`.

Each has one run of `cbcast` and one of `tcb`, in which three processes broadcast twice.
"""

from __future__ import annotations

import json
import shutil
from pathlib import Path

import pytest

from causalcast import lab
from causalcast.lab import frames, reading
from causalcast.lab.errors import ResultsUnusableError
from tests.audit.conftest import spark

__all__ = ["spark"]

SWEEPS = Path(__file__).with_name("sweeps")


@pytest.mark.parametrize("name", ["index-1", "index-2"])
def test_results_and_events_give_the_figures_of_their_release(spark, name):
    results = lab.results(spark, SWEEPS / name).where("metric = 'latency_ns'").select("stack", "seed", "value")
    latency = frames.latency(lab.events(spark, SWEEPS / name), ["stack", "seed"]).select("stack", "seed", "mean")
    for found in (results, latency):
        assert sorted(found.collect()) == [("cbcast", 1, 10_444_750), ("tcb", 1, 10_444_750)]


def test_a_missing_file_of_0_4_0_is_named(spark, tmp_path):
    copy = shutil.copytree(SWEEPS / "index-1", tmp_path / "copy")
    next(copy.glob("events/*/events.parquet")).unlink()
    with pytest.raises(ResultsUnusableError, match=r"events\.parquet is missing"):
        lab.events(spark, copy)


def test_a_later_index_is_refused(tmp_path):
    (tmp_path / "events.json").write_text(json.dumps({"version": 3}))
    with pytest.raises(ResultsUnusableError, match=r"version 3.*upgrade"):
        reading.find_events([tmp_path])
