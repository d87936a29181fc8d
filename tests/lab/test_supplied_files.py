"""An experiment on delays from a file that the user supplies, and on the authors' own file where that is at hand."""

import hashlib
import shutil
import statistics

import pytest
from msgspec.structs import replace

from causalcast.lab.errors import ExperimentInvalidError
from causalcast.lab.experiment import load, parse
from causalcast.lab.sweeps import grid, summary, task
from causalcast.simulation import NS_PER_MS, Constant, InvalidModelError, Link, read_links
from tests.lab.miniatures import BUNDLED, SUPPLIED
from tests.outside import PUBLIC_DATA

NAME = "causal-aggregation-measured"
FILE = "ping_matrix.properties"


def test_without_the_file_the_error_says_where_it_is_published(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with pytest.raises(ExperimentInvalidError, match=rf"needs {tmp_path / FILE} .* https://github.com/vcube-ps/"):
        grid.runs(load(NAME), NAME, quick=True)
    assert grid.runs(load("causal-aggregation"), "causal-aggregation", quick=True)


def test_the_file_is_all_that_differs_from_the_stated_network(monkeypatch):
    monkeypatch.chdir(SUPPLIED)
    measured, stated = (grid.runs(load(name), name, quick=True)[0].spec for name in (NAME, "causal-aggregation"))
    assert Link("p1", "p0", Constant(250 * NS_PER_MS)) in measured.network.links
    assert replace(measured.network, links=()) == stated.network
    assert [each.checks for each in load(NAME).answers] == [each.checks for each in load("causal-aggregation").answers]


@pytest.mark.parametrize("text", ["0;1;12.9\n\n5;0;1\n", "\ufeff0;1;12.9\r\n", " 0 ; 1 ; 12"])
def test_links_are_read_as_editors_save_them_and_only_among_the_members(tmp_path, text):
    (tmp_path / FILE).write_text(text, encoding="utf-8", newline="")
    links = read_links(tmp_path / FILE, ("a", "b"), fractions="drop")
    assert links == (Link("a", "b", Constant(12 * NS_PER_MS)),)


@pytest.mark.parametrize("text", ["0;1", "0;1;-3", "0;1;nan", "<!DOCTYPE html>", ""])
def test_another_kind_of_file_is_refused(tmp_path, text):
    (tmp_path / FILE).write_text(text, encoding="utf-8")
    with pytest.raises(InvalidModelError, match=r":1: .* is not FROM;TO;MILLISECONDS|is empty"):
        read_links(tmp_path / FILE, ("a", "b"))


@pytest.mark.parametrize("base", ["nothing", NAME])
def test_only_a_whole_bundled_experiment_can_be_extended(base):
    with pytest.raises(ExperimentInvalidError, match="extends: "):
        parse(f'extends = "{base}"'.encode(), "mine.toml")


@pytest.mark.outside
def test_the_authors_file_gives_the_bundled_results_and_the_printed_saving(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    shutil.copy(PUBLIC_DATA / f"vcube_{FILE}", FILE)
    kept = summary.read(BUNDLED, NAME)
    assert kept.inputs == {FILE: hashlib.sha256((tmp_path / FILE).read_bytes()).hexdigest()}
    experiment = load(NAME)
    runs = grid.runs(experiment, NAME, quick=True, seeds=kept.seeds)
    records = [task.measure(run) for run in runs if (run.spec.nodes, run.spec.stack) == (32, "causal-aggregation")]
    found = summary.summarize(experiment, records, kept.seeds, name=NAME, command="", version="")
    assert not summary.repeat(experiment, kept, found).different
    saved = 100 * (1 - statistics.fmean(each.measured["packets"] for each in records) / (32 * 31))
    assert saved == pytest.approx(7.36, rel=0.2)


def test_a_file_of_0_5_that_extends_the_five_systems_has_the_cells_that_it_had():
    with pytest.warns(UserWarning, match="form of 0.5.0"):
        cells = grid.cells(parse(b'extends = "five-systems"\nparameters = { nodes = 20 }', "mine.toml"))
    assert len(cells) == 10
    assert {(cell["nodes"], cell["payload_bytes"]) for cell in cells} == {(20, 100), (20, 100_000)}
