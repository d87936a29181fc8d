"""The digests of `chaos.same_behaviour` are repeatable, ignore names in the source, and show a change of behaviour."""

import subprocess
import sys
from collections import Counter

import pytest

from chaos.groups.mechanisms import Planted
from chaos.groups.plan import SYSTEMS
from chaos.planting import PRODUCT, environment_with, plant
from chaos.same_behaviour import all_runs
from harness.processes import ROOT
from tests.groups.runs import BUS_PLANS, PLANS

ONE_OF_EACH_SYSTEM = "*:10000[0-4]"
TREE = "groups:100004"


def command(*arguments, product=PRODUCT.parent):
    line = [sys.executable, "-m", "chaos.same_behaviour", "--workers=1", *map(str, arguments)]
    return subprocess.run(line, cwd=ROOT, env=environment_with(product), capture_output=True, text=True, check=False)


@pytest.fixture(scope="module")
def recorded(tmp_path_factory):
    file = tmp_path_factory.mktemp("digests") / "digests.jsonl"
    result = command(ONE_OF_EACH_SYSTEM, "--record", file)
    assert result.returncode == 0, result.stdout + result.stderr
    return file


def test_the_runs_are_the_kept_plans_and_ten_drawn_ones_of_each_system():
    runs = {run.name: run.plan for run in all_runs()}
    kept = {*(f"groups:{file.stem}" for file in PLANS), *(f"buses:{name}" for name in BUS_PLANS)}
    assert kept <= runs.keys()
    assert Counter(runs[name].system for name in runs.keys() - kept) == dict.fromkeys(SYSTEMS, 10)


@pytest.mark.thorough
def test_the_digests_of_every_system_are_repeatable(recorded):
    result = command(ONE_OF_EACH_SYSTEM, "--against", recorded)
    assert (result.returncode, result.stdout.count(": same (")) == (0, 10), result.stdout + result.stderr


@pytest.mark.sampled(1)
@pytest.mark.parametrize(
    ("file", "right", "wrong", "verdict"),
    [
        ("runtime/journal/inputs.py", "def one_by_one(", "Met.__name__ = 'Renamed'\ndef one_by_one(", "same ("),
        ("runtime/journal/inputs.py", "tag=1)", "tag=999)", "journal"),
        ("runtime/hosts/base.py", "(group %s)", "(in group %s)", "DIFFERS in log;"),
        ("virtual/network.py", "FIRST_PORT: Final = ", "FIRST_PORT: Final = 1 + ", "DIFFERS in network"),
    ],
    ids=["a renamed class", "another stored form", "another log line", "another port"],
)
def test_only_a_change_of_behaviour_changes_a_digest(recorded, tmp_path, file, right, wrong, verdict):
    plant(Planted("change", file, right, wrong, TREE), tmp_path)
    result = command(TREE, "--against", recorded, product=tmp_path)
    assert verdict in result.stdout, result.stdout + result.stderr
    assert result.returncode == (verdict != "same (")


def test_a_comparison_of_nothing_does_not_pass(recorded):
    assert "select no run" in command(TREE, "--system=pc", "--against", recorded).stderr
    result = command("groups:100009", "--against", recorded)
    assert (result.returncode, "NOT RECORDED" in result.stdout) == (1, True)
