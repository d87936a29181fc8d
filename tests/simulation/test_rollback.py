"""The fault "comes back with an earlier state", in worlds, schedules, the explorer and the simulator."""

import json
from dataclasses import replace

import pytest

from causalcast.protocols import stack
from causalcast.protocols.tcb import ordering
from causalcast.simulation import (
    NS_PER_MS,
    Broadcasts,
    Constant,
    InvalidModelError,
    Rollback,
    Simulator,
    UnsupportedFaultError,
    World,
    simulate,
)
from causalcast.simulation.check import check
from causalcast.simulation.explorer import Case, Promptness, explore
from causalcast.simulation.schedule import FORMAT, Schedule, ScheduleError, load, replay
from causalcast.simulation.shrink import shrink
from causalcast.simulation.world import steps
from causalcast.simulation.world.forks import AFTER_ROLLBACKS
from causalcast.simulation.world.process import mismatches
from causalcast.simulation.world.world import ImpossibleStepError
from tests.cli.command import run

MS = NS_PER_MS

SHORTEST = {
    "same-past p1: p0:2 on another p0:1 than its origin had": (
        "backup p0; broadcast p0 old; rollback p0; broadcast p0 new; broadcast p0 next; "
        "receive p0 p1; receive p0 p1; receive p0 p1; take p1; take p1; take p1"
    ),
    "same-past p0: p1:1 concurrent with p0:1, which is stable": (
        "backup p1; broadcast p0 question; receive p0 p1; take p1; fire p1 PHANTOM; rollback p1; broadcast p1 late; "
        "receive p1 p0; receive p1 p0; take p0; take p0"
    ),
    "no-silent-fork p0: p1 holds another p0:1, and neither objects": (
        "backup p0; broadcast p0 old; rollback p0; broadcast p0 new"
    ),
}


def schedule(name: str, lines: str, breaks: str) -> Schedule:
    text = lines.replace("; ", "\n").replace("PHANTOM", f"{name}.phantom")
    return load(f"{FORMAT}\nstack {name}\nmembers p0 p1\nbreaks {breaks}\n{text}")


@pytest.mark.parametrize("breach", SHORTEST)
def test_the_shortest_forks_break_a_protocol_that_trusts_numbers(breach):
    played = replay(schedule("tcb", SHORTEST[breach], breach.split()[0]))
    assert str(played.judge(AFTER_ROLLBACKS)[0]) == breach


@pytest.mark.parametrize("breach", SHORTEST)
def test_the_default_protocol_withstands_them_by_its_checks(breach, monkeypatch):
    fork = schedule("tcb-dynamic", SHORTEST[breach], breach.split()[0])
    played = replay(fork)
    assert played.world.quiescent
    assert played.judge({*AFTER_ROLLBACKS, "error"}) == []
    assert any(map(mismatches, played.world.processes.values()))
    # Without digests it is the protocol of the last release.
    monkeypatch.setattr(ordering, "digest_of", lambda *_: 0)
    assert str(replay(fork).judge(AFTER_ROLLBACKS)[0]) == breach


@pytest.mark.parametrize(
    ("lines", "objector"),
    [
        ("take p1; fire p1 PHANTOM; receive p1 p0", "p0"),
        ("take p1; take p1; broadcast p0 new; receive p0 p1", "p1"),
    ],
    ids=["a phantom names a lost dot", "a stable dot comes again with other content"],
)
def test_the_first_sign_of_a_fork_is_a_mismatch(lines, objector):
    begun = "backup p0; broadcast p0 old; receive p0 p1; rollback p0; "
    played = replay(replace(schedule("tcb-dynamic", begun + lines, "error"), breaks=None))
    assert mismatches(played.world.processes[objector]) == 1


def test_a_rollback_restores_the_events_that_were_not_taken_and_loses_what_came_since():
    world = World(stack("tcb-dynamic"), ["ann", "bob"])
    for payload in (b"before", b"since"):
        world.broadcast("ann", payload)
        world.do(steps.Receive("ann", "bob"))
        world.do(steps.Backup("bob", len(payload)))
    world.settle()
    world.do(steps.RollbackStep("bob", len(b"before")))
    world.settle()
    assert [each.payload for each in world.logs["bob"] if each.kind == "deliver"] == [b"before", b"since", b"before"]
    assert world.ports["bob"].dissent(world.processes["bob"]).forgot == {"ann"}
    with pytest.raises(ImpossibleStepError, match="no backup 0 of 'bob'"):
        world.do(steps.RollbackStep("bob"))


def test_backups_and_rollbacks_are_written_down():
    written = Schedule(
        "tcb", ("a",), (steps.Backup("a"), steps.Backup("a", 2), steps.RollbackStep("a", 2)), "same-past"
    )
    assert written.dump().endswith("backup a\nbackup a 2\nrollback a 2\n")
    assert load(written.dump()).dump() == written.dump()
    with pytest.raises(ScheduleError, match="'rollback a last' is no step"):
        load(written.dump() + "rollback a last")


@pytest.mark.parametrize("reduce", [True, False])
def test_the_explorer_finds_a_fork_that_replays_and_shrinks(reduce):
    case = Case(stack("tcb"), ("p0", "p1"), (2, 0), fifo=True, rollbacks=(1, 0), prompt=Promptness.ALL)
    found = explore(case, reduce=reduce).found
    assert found.violation.property == "no-silent-fork"
    small = shrink(Schedule("tcb", case.names, found.schedule), "no-silent-fork")
    assert replay(load(small.dump())).judge(AFTER_ROLLBACKS) == [found.violation]
    assert explore(replace(case, broadcasts=(1, 0)), reduce=reduce).exhausted


@pytest.mark.parametrize(
    ("broadcasts", "restrictions"),
    [
        ((1, 0, 0), {"crashes": (0, 0, 1)}),
        pytest.param((2, 0, 0), {"crashes": (0, 0, 1)}, marks=pytest.mark.thorough),
        pytest.param((2, 0, 0), {}, marks=pytest.mark.thorough),
        pytest.param((3, 0, 0), {"timers": 1}, marks=pytest.mark.thorough),
        pytest.param((1, 1, 0), {"timers": 1}, marks=pytest.mark.thorough),
    ],
)
def test_three_members_with_one_rollback_and_one_absence_never_fork_in_silence(broadcasts, restrictions):
    # Every schedule includes those in which a member is away for any time. One that crashes never returns.
    case = Case(stack("tcb-dynamic"), ("p0", "p1", "p2"), broadcasts, fifo=True, rollbacks=(1, 0, 0))
    outcome = explore(replace(case, prompt=Promptness.ALL, **restrictions))
    assert (outcome.found, outcome.exhausted) == (None, True)


@pytest.mark.parametrize("thinking", [None, Constant(7 * MS)])
def test_a_simulated_rollback_is_repeated_step_by_step_and_judged(thinking):
    faults = [Rollback("a", 34 * MS, 15 * MS), Rollback("b", 50 * MS, 40 * MS)]
    verdict = check(
        lambda record: Simulator(stack("tcb"), "abc", Broadcasts(8), faults=faults, thinking=thinking, record=record)
    )
    assert verdict.violation.property == "same-past"
    assert verdict.checked >= AFTER_ROLLBACKS
    assert "rollback" in verdict.schedule.dump()


def test_rollbacks_that_cannot_be_are_refused():
    with pytest.raises(InvalidModelError, match="cannot roll back to 2 ns"):
        Rollback("p0", 1, 2)
    with pytest.raises(UnsupportedFaultError, match="persist nothing"):
        simulate("flood", nodes=2, faults=[Rollback("p0", 2, 1)])


def test_the_commands_take_rollbacks(tmp_path):
    saved, faults = tmp_path / "fork.schedule", tmp_path / "faults.json"
    case = ["--stack", "tcb", "--nodes", "2", "--broadcasts", "0", "--script", "p0: broadcast, broadcast"]
    assert run("explore", *case, "--faults", "rollback", "--prompt", "all", "--save", str(saved)).returncode == 1
    assert replay(load(saved.read_text())).judge({"no-silent-fork"})
    assert run("explore", *case, "--faults", "rollback", "--properties", "P3").returncode == 2
    faults.write_text(json.dumps([{"fault": "rollback", "process": "p0", "at_ns": 60 * MS, "to_ns": 15 * MS}]))
    done = run("simulate", "--stack", "tcb", "--nodes", "3", "--messages", "8", "--faults", str(faults), "--json")
    assert json.loads(done.stdout)["refused"] > 0
