"""Buses under random faults, and the proof that the oracle finds what it is there for."""

import json
import logging
import os
import subprocess
import sys

import pytest

from chaos import bus_deploys
from chaos.buses import with_services
from chaos.buses.plan import FAULTS, KEPT_PLANS, LATER_FAULTS, SURROUNDINGS, draw
from chaos.groups.plan import SYSTEMS, Fault, Plan, named
from harness.processes import ROOT
from tests.effort import examples
from tests.groups.internals import BUS_FAULTS
from tests.groups.runs import BUS_PLANS, BUS_SEEDS, REPEATS_A_MESSAGE
from tests.sites.simulator import simulating


@pytest.fixture(scope="module")
def outcome_of(tmp_path_factory):
    line = [sys.executable, "-m", "chaos.buses", "--workers=1"]
    with simulating(tmp_path_factory.mktemp("plans"), line) as function:
        yield function


def check(outcome):
    assert outcome["failures"] == {}
    assert outcome["counts"]["recoveries judged"] == 1
    assert outcome["counts"]["deliveries"] > 0


@pytest.mark.parametrize("seed", BUS_SEEDS, ids=lambda seed: f"{seed}-{SYSTEMS[seed % len(SYSTEMS)]}")
def test_buses_keep_their_promises_under_random_faults(outcome_of, seed):
    check(outcome_of(draw(seed)))


@pytest.mark.parametrize("seed", sorted({*range(examples(gate=20, full=200))} - {REPEATS_A_MESSAGE}))
def test_services_keep_their_guarantees_under_random_faults(outcome_of, seed):
    outcome = outcome_of(with_services.draw(seed))
    check(outcome)
    assert outcome["counts"]["requests"] > 0


@pytest.mark.thorough
@pytest.mark.parametrize("plan_of", [draw, with_services.draw], ids=["without services", "with services"])
def test_a_restarted_process_whose_neighbour_has_just_caught_up_gets_duplicates_and_nothing_worse(outcome_of, plan_of):
    assert outcome_of(plan_of(REPEATS_A_MESSAGE))["failures"].keys() == {"old message"}


@pytest.mark.parametrize("name", BUS_PLANS)
def test_a_plan_of_buses_that_once_failed(outcome_of, name):
    (plan,) = named(str(KEPT_PLANS / f"{name}.json"))
    check(outcome_of(plan))


@pytest.mark.parametrize("stack", ["locamu", "locamu(routed=true)"])
@pytest.mark.parametrize("deploy", ["rolling", "blue-green"])
def test_a_tree_is_deployed_under_new_names_without_a_gap(outcome_of, stack, deploy):
    names = ("m0", "m1", "m2", "m3")
    outcome = outcome_of(Plan(4, stack, names, (Fault(deploy, 12, 40, names, count=2),), seeds=names, one_name=True))
    check(outcome)
    assert outcome["counts"]["starts"] == 12
    assert outcome["counts"].keys().isdisjoint({"gaps", "rejoins"})


def test_a_seed_below_the_fresh_ones_keeps_its_plan():
    """The manual names this seed."""
    assert [(fault.kind, fault.at) for fault in draw(833_309_374).faults] == [
        ("blackhole", 12),
        ("jobs", 33.03),
        ("deploy", 57.13),
        ("one-way", 58.4),
        ("partition", 78.11),
    ]


def test_the_gates_seeds_have_every_fault():
    assert {fault.kind for seed in BUS_SEEDS for fault in draw(seed).faults} == {*FAULTS, *SURROUNDINGS, *LATER_FAULTS}
    assert any(draw(seed).behind_nat for seed in BUS_SEEDS)
    assert any(draw(seed).journals for seed in BUS_SEEDS)


def test_every_seed_gives_a_plan_whose_faults_strike_its_members():
    for plan in map(draw, range(1_033_000_000, 1_033_002_000)):
        assert plan.faults, plan.seed
        assert {name for fault in plan.faults for name in fault.names} <= set(plan.names), plan.seed


def test_each_planted_fault_is_found_as_what_it_is():
    line = [sys.executable, "-m", "tests.groups.internals"]
    found = json.loads(subprocess.check_output(line, cwd=ROOT, env=os.environ | {"PYTHONHASHSEED": "0"}))
    assert {name: kinds for name, kinds in found.items() if BUS_FAULTS[name].kind not in kinds} == {}
    assert found.keys() == BUS_FAULTS.keys()


@pytest.mark.sampled(2)
@pytest.mark.timeout(600)
@pytest.mark.parametrize("stack", bus_deploys.STACKS)
def test_costs_stay_level_while_every_process_is_killed_and_replaced(stack, caplog):
    caplog.set_level(logging.CRITICAL, "causalcast")  # pytest would keep every line of the log in memory
    assert bus_deploys.growing(bus_deploys.run(stack)) == []


def test_dead_members_that_pile_up_are_found(limits):
    limits(BUS_OPEN_EVICTIONS=1000)
    assert "members" in bus_deploys.growing(bus_deploys.run("tcb-dynamic", deploys=10))
