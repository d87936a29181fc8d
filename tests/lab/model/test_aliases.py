"""Experiments answer to the names that they had in 0.1.0."""

import json

from typer.testing import CliRunner

from causalcast.cli.research.lab import RESULTS, lab
from causalcast.lab.experiment import current_names, load, names
from causalcast.lab.model.aliases import current_name
from causalcast.lab.sweeps import grid, summary


def printed(*arguments):
    done = CliRunner().invoke(lab, arguments, env={"COLUMNS": "60"}, catch_exceptions=False)
    assert done.exit_code == 0
    return done.stdout


def test_every_first_name_gives_the_same_experiment_and_results():
    renamed = set(names()) - set(current_names())
    assert len(renamed) == 47
    for name in renamed:
        assert load(name) == load(current_name(name))
        assert summary.read(RESULTS[1], name).cells == summary.read(RESULTS[1], current_name(name)).cells


def test_both_names_give_the_same_runs():
    first, current = (grid.runs(load(name), name, quick=True) for name in ("004-experiment-3", "tcb-constant-rate"))
    assert [(run.key, run.marks) for run in first] == [(run.key, run.marks) for run in current]


def test_results_stored_under_a_first_name_are_found_by_both(tmp_path):
    assert summary.write(summary.read(RESULTS[1], "004-formulas"), tmp_path).endswith("/004-formulas.json")
    for name in ("004-formulas", "tcb-formulas"):
        rows = json.loads(printed("compare", name, "--results", str(tmp_path), "--json"))["rows"]
        assert (rows[0]["experiment"], rows[0]["document"], rows[0]["verdict"]) == (name, "004", "met")


def test_the_list_shows_whole_current_names_in_a_narrow_terminal():
    assert tuple(line.split()[0] for line in printed("list").splitlines()[1:]) == current_names()
