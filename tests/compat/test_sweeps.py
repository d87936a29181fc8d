"""Folders of `lab run --events` open whole. Release 0.4.0 wrote `sweeps/index-1`, and 0.5.0 `sweeps/index-2`.

Each has one run of `cbcast` and one of `tcb`, in which three processes broadcast twice.
Each `sweeps/export-RELEASE.tar.xz` has an experiment, its sweep, and two tables of that release's own `lab export`.
"""

import csv
import json
import shutil
import tarfile
from pathlib import Path

import pytest
from msgspec.structs import replace

from causalcast import lab
from causalcast.lab import frames, reading
from causalcast.lab.errors import ResultsUnusableError
from causalcast.lab.experiment import forms
from causalcast.lab.sweeps import grid, summary
from tests.audit.conftest import spark
from tests.cli.in_process import invoke
from tests.lab.miniatures import BUNDLED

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


def rows_of(file):
    rows = csv.DictReader(Path(file).read_text().splitlines())
    return sorted([value for name, value in row.items() if name != "verdict"] for row in rows)


@pytest.mark.parametrize("release", ["0.1.2", "0.5.0"])
def test_a_sweep_exports_what_its_own_release_exported(spark, tmp_path, monkeypatch, release):
    monkeypatch.chdir(tmp_path)
    with tarfile.open(SWEEPS / f"export-{release}.tar.xz") as archive:
        archive.extraction_filter = getattr(tarfile, "data_filter", None)
        archive.extractall()
    command = ("lab", "export", "mine.toml", "--results", "lab", "--out", "today")
    assert invoke(*command).returncode == 0
    for table in ("runs.csv", "distributions.csv"):
        assert rows_of(f"today/{table}") == rows_of(f"paper/{table}") != []
    of_other_runs = summary.read("lab", "mine")
    of_other_runs.cells[0].measured["delivery_bytes"]["value"] = (1, 2)
    summary.write(of_other_runs, "lab")
    assert "only the statistics in the summary" in invoke(*command).stderr
    assert rows_of("today/distributions.csv") == []


@pytest.mark.parametrize(
    ("name", "released"),
    [
        (
            "five-systems",
            {
                "6fd0268e20bd886c1616d495",
                "cfcb6ad44785385ce8b4a147",
                "2b605f45b36cb2ae52bf0c69",
                "d9b3e9dad7c82591f309ab6a",
            },
        ),
        ("benchmark-v1", {"cbba383219d08f24945529bc"}),
        ("choosing", {"ef3f4919e9b856ec007d6cdc"}),
    ],
)
def test_each_released_form_of_a_comparison_is_kept(name, released, monkeypatch):
    monkeypatch.setattr(grid, "prepare", lambda *_: None)  # It would build each group, only to check it.
    _, *earlier = forms(name)
    assert {grid.experiment_digest(grid.runs(form, name, seeds=[1])) for form, _ in earlier} == released


def test_results_of_a_bundled_experiment_are_exported_after_it_has_changed(tmp_path):
    summary.write(replace(summary.read(BUNDLED, "tcb-formulas"), digest="of an earlier form"), tmp_path)
    done = invoke("lab", "export", "tcb-formulas", "--results", str(tmp_path), "--out", str(tmp_path / "paper"))
    assert (done.returncode, "had another form" in done.stderr) == (0, True)
    assert rows_of(tmp_path / "paper/runs.csv")
    assert not (tmp_path / "paper/compare.csv").exists()


@pytest.mark.parametrize(
    ("name", "digest_of_0_9_0"),
    [
        ("cptcast-latency", "7a3aedb0e22096cc847caf9a"),
        ("tcb-constant-rate", "e97e0844a3612b70f5cf5664"),
        ("tcb-slow-link", "7adf8aed077c9764dbab4994"),
        ("tcb-vectors", "f8c78cfe0e81c9c47f01c683"),
        ("vcube-ps-brokers", "977520e8edf38c72e33bad10"),
        ("vcube-ps-order", "493195bfaabcc2ab374cf8bd"),
        ("vcube-ps-topics", "8bdea69794cb99d0fa54ca9f"),
    ],
)
def test_the_results_of_a_file_are_recognized_after_its_base_has_changed(name, digest_of_0_9_0, tmp_path):
    file = tmp_path / "mine.toml"
    file.write_text(f'title = "Mine"\nextends = "{name}"\n')
    _, *earlier = forms(str(file))
    described = (grid.runs(form, name, seeds=[1], are_built=False) for form, _ in earlier)
    assert digest_of_0_9_0 in map(grid.experiment_digest, described)
