"""A permanent crash is detected on every stack that relies on detection, so that the survivors agree."""

import json
from dataclasses import replace

import pytest

from causalcast.protocols import STACKS
from causalcast.simulation import NS_PER_MS, Broadcasts, Crash, Join, Pause, Publications, Simulator, process_names
from causalcast.simulation.check import check
from causalcast.simulation.world.steps import Suspect
from tests.cli.in_process import invoke

MS = NS_PER_MS
S = 1_000 * MS
NAMES = process_names(6)
DETECTING = [name for name, stack in STACKS.items() if stack.relies_on_detection]


def checked(stack, faults, until_ns=None):
    """The verdict on a run in which all speak around 2 s, when joins and subscriptions are complete."""
    is_pubsub = stack.topics and not stack.dynamic and stack.topic_message is None
    workload = Publications(1, 3, begin_ns=2 * S) if is_pubsub else Broadcasts(3, begin_ns=2 * S)
    return check(
        lambda record: Simulator(stack, NAMES, workload, seed=1, faults=faults, record=record), until_ns=until_ns
    )


def suspicions(name, faults):
    steps = []
    Simulator(STACKS[name], NAMES, Broadcasts(0), faults=faults, record=steps.append).run(until_ns=20 * S)
    return {(step.process, step.peer) for step in steps if isinstance(step, Suspect)}


@pytest.mark.parametrize("name", STACKS)
def test_every_survivor_is_told_if_and_only_if_the_stack_relies_on_it(name):
    told = {(survivor, "p2") for survivor in NAMES if survivor != "p2"}
    found = suspicions(name, [Crash("p2", S), Pause("p0", S, 3 * S)])
    assert found == (told if name in DETECTING else set())


@pytest.mark.parametrize("name", [name for name in DETECTING if STACKS[name].dynamic])
def test_a_later_joiner_is_told_too(name):
    assert ("q", "p5") in suspicions(name, [Crash("p5", S), Join("q", 5 * S, "p0")])


@pytest.mark.sampled(11)
@pytest.mark.parametrize("name", STACKS)
@pytest.mark.parametrize("reaches", [None, ("p0",)], ids=["plain", "in mid-broadcast"])
def test_the_check_passes_after_a_crash_unless_the_stack_repairs_nothing(name, reaches):
    verdict = checked(STACKS[name], [Crash("p2", 2 * S + 15 * MS, reaches=reaches)])
    if STACKS[name].survives_crashes and name != "flood":
        assert verdict.violation is None
    else:
        assert verdict.violation is None or verdict.violation.property == "P2"


def test_without_detection_the_check_finds_the_loss():
    verdict = checked(replace(STACKS["causal-aggregation"], suspects=False), [Crash("p2", 2 * S + 15 * MS)])
    assert verdict.violation.property == "P2"


def test_a_run_that_stops_before_the_detection_leaves_agreement_open():
    verdict = checked(STACKS["causal-aggregation"], [Crash("p2", 2 * S + 15 * MS)], until_ns=2 * S + 900 * MS)
    assert (verdict.violation, verdict.left_open) == (None, {"P2"})


@pytest.mark.parametrize(
    ("name", "status", "warns"), [("causal-aggregation", 0, False), ("causal-aggregation-off", 1, True)]
)
def test_the_command_warns_of_a_crash_that_the_stack_does_not_repair(name, status, warns, tmp_path):
    faults = tmp_path / "faults.json"
    faults.write_text(json.dumps([{"fault": "crash", "process": "p2", "at_ns": 5 * MS}]))
    options = ("--nodes", "4", "--messages", "2", "--faults", str(faults), "--check", str(tmp_path / "found.schedule"))
    done = invoke("simulate", "--stack", name, *options)
    assert (done.returncode, "repairs nothing after a crash" in done.stderr) == (status, warns)
