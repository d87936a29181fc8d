"""The days of `make fleets`, and the faults of release 0.6.0 that they must find."""

import subprocess
import sys

import pytest

from harness.processes import ROOT
from tests.conftest import environment_or_skip
from tests.groups.runs import CASES


def play(stack, day, environment=None):
    line = [sys.executable, "-m", "chaos.fleets", "--stack", stack, "--day", day]
    return subprocess.run(line, cwd=ROOT, env=environment, capture_output=True, text=True, check=False)


@pytest.mark.sampled(16)
@pytest.mark.timeout(600)
@pytest.mark.parametrize(("stack", "day"), CASES)
def test_a_fleet_lives_through_an_ordinary_day(stack, day):
    done = play(stack, day)
    assert done.returncode == 0, done.stdout + done.stderr
    assert " 0 deliveries" not in done.stdout


@pytest.mark.timeout(600)
@pytest.mark.sampled(3)
@pytest.mark.parametrize(
    ("stack", "day", "kind"),
    [
        ("tcb-dynamic", "deploy-with-journals", "status"),
        ("vcube-ps", "replace-a-third", "start"),
        ("vcube-ps", "restart-without-journals", "evicted"),
        ("vcube-ps", "costs", "growth"),
        ("vcube-ps", "spare-names", "backlog"),
        ("vcube-ps", "quiet-topics", "growth"),
        ("locamu", "sensors-behind-gateways", "status"),
        ("locamu", "sleeping-site", "lost"),  # the new root founds a second tree
        ("cptcast", "a-year-of-members", "growth"),
    ],
)
def test_the_faults_of_0_6_0_are_found(stack, day, kind):
    done = play(stack, day, environment_or_skip("0.6.0"))
    assert done.returncode == 1
    assert f"  {kind}: " in done.stdout, done.stdout + done.stderr
