"""The reports on several evictions at once stay small, and none is forgotten."""

import pytest

from causalcast.protocols.releases import CURRENT
from causalcast.protocols.tcb.evictions import REPORT_TIMER
from causalcast.protocols.tcb.protocol import TCBProtocol
from causalcast.protocols.tcb.wire.messages import EvictDot
from causalcast.simulation.world.steps import Restart, Suspect
from tests.protocols.tcb.worlds import crash_having_told, judged, through, world

NAMES = "ann bob cat dan eve"


def reports(run, sender, receiver):
    return [each for each in run.in_flight[sender, receiver] if isinstance(each, EvictDot)]


def evicted_at(run, name):
    return sorted(run.processes[name].membership.members.final_counts)


def lose_two(run):
    """Let ann evict dan and eve, and tell bob."""
    for name in ("dan", "eve"):
        crash_having_told(run, name, {})
        run.do(Suspect("ann", name))
    through(run, "ann", "bob")


@pytest.mark.parametrize("restarts", [False, True])
def test_the_answer_to_a_second_eviction_waits_for_a_timer_that_survives_a_restart(restarts):
    run = world(NAMES)
    lose_two(run)
    assert [each.member for each in reports(run, "bob", "cat")] == ["dan"]
    if restarts:
        run.do(Restart("bob"))
    assert REPORT_TIMER in run.ports["bob"].timers
    judged(run)
    assert [evicted_at(run, name) for name in ("ann", "bob", "cat")] == [["dan", "eve"]] * 3


@pytest.mark.parametrize(("rules", "at_once"), [(CURRENT, ["dan"]), ((0, 9, 0), ["dan", "eve"])])
def test_the_report_on_a_second_goodbye_waits_except_in_the_replay_of_0_9_0(rules, at_once):
    run = world(NAMES)
    bob = TCBProtocol(run.processes["bob"], None, {})
    bob.follow_rules_of(rules)
    for name in ("dan", "eve"):
        crash_having_told(run, name, {})
        bob.note_shutdown(name)
    assert [each.member for each in reports(run, "bob", "cat")] == at_once
    judged(run)
    assert [evicted_at(run, name) for name in ("ann", "bob", "cat")] == [["dan", "eve"]] * 3


def test_a_report_leaves_out_the_reports_in_its_past_and_whoever_lacks_them_fetches_them():
    run = world(NAMES)
    lose_two(run)
    crash_having_told(run, "ann", {})
    run.do(Suspect("bob", "ann"))
    sent = reports(run, "bob", "cat")
    assert [each.member for each in sent] == ["dan", "eve", "ann"]
    assert not any(isinstance(dot, EvictDot) for each in sent for dot in each.carried)
    judged(run)
    assert evicted_at(run, "bob") == evicted_at(run, "cat") == ["ann", "dan", "eve"]


@pytest.mark.parametrize("old", ["ann", "bob", "cat", "ann bob", "bob cat"])
def test_members_with_the_rules_of_0_8_0_decide_the_same(old):
    run = world(NAMES)
    for name in old.split():
        run.processes[name].follow_rules_of((0, 8))
    lose_two(run)
    crash_having_told(run, "ann", {})
    run.do(Suspect("bob", "ann"))
    judged(run)
    assert evicted_at(run, "bob") == evicted_at(run, "cat") == ["ann", "dan", "eve"]
