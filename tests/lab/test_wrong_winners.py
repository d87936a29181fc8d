"""A protocol that shares state outside the network, or keeps order only in gentle runs, wins no comparison."""

import sys

import pytest
from msgspec.structs import replace

from causalcast.lab.experiment import load, matches
from causalcast.lab.sweeps import task
from causalcast.lab.sweeps.importing import importable
from causalcast.lab.verdicts import delivery
from causalcast.simulation import Crash
from tests.lab.single_runs import run_of

BARRIERS = "tests.lab.barriers:"
COMPARISONS = ["five-systems", "benchmark-v1"]


def verdict_of(run):
    with importable(run.own):
        return task.judged(run).verdict


@pytest.mark.parametrize(
    ("name", "verdict"),
    [
        ("STORE_IN_THE_CLASS", "shared"),
        ("CAUSES_IN_THE_MODULE", "shared"),
        ("FILLED_AFTER_SENDING", "shared"),
        ("OWN_STORE", "pass"),
        ("COUNTS_IN_THE_CLASS", "pass"),
    ],
)
def test_state_that_members_share_is_a_verdict_if_it_changes_an_act(name, verdict):
    assert verdict_of(run_of(BARRIERS + name, nodes=25)) == verdict


def test_the_copies_of_modules_leave_the_originals_in_place():
    run = run_of(BARRIERS + "SOUND", nodes=6)
    original = sys.modules["tests.lab.barriers"]
    assert task.judged(run).verdict == "pass"
    assert sys.modules["tests.lab.barriers"] is original is sys.modules["tests.lab"].barriers


def test_a_stack_of_the_librarys_layers_shares_nothing_while_a_member_recovers():
    run = run_of("tests.lab.wrong_stacks:BARE", nodes=6)
    outage = Crash("p1", 31 * 10**9, recover_after_ns=10**9)
    assert verdict_of(run._replace(spec=replace(run.spec, faults=(outage,)))) == "pass"


def test_a_figure_says_that_members_shared_state():
    judged = delivery.JudgedRuns([(1, "pass"), (2, "shared"), (3, "lost, shared")], [])
    assert delivery.sentences({"mine": judged}) == [
        "mine † failed 2 of 3 runs without faults: "
        "messages lost (seed 3); members shared state outside the network (seed 2)."
    ]


@pytest.mark.parametrize("comparison", COMPARISONS)
@pytest.mark.parametrize(
    ("name", "verdict"), [("TWO_CAUSES", "misordered"), ("IMPATIENT", "misordered"), ("SOUND", "pass")]
)
def test_the_harsh_run_of_the_quick_form_catches_a_wrong_ordering(comparison, name, verdict):
    run = run_of(BARRIERS + name, comparison, rate=100)
    assert not run.spec.has_faults  # so that the stack is marked in every figure
    assert not any(matches(run.parameters, plot.where) for plot in load(comparison).plots)
    assert verdict_of(run) == verdict
