"""A replay makes the joins and reports that the journal's release made, since the other members already have those."""

import pytest

from causalcast.protocols.releases import CURRENT
from causalcast.protocols.tcb.protocol import TCBProtocol
from causalcast.protocols.tcb.wire.messages import EvictDot
from causalcast.simulation.world.steps import JoinStep, Suspect
from causalcast.simulation.world.world import World
from tests.protocols.tcb.worlds import STACK, crash_having_told, others, state, through


@pytest.mark.parametrize(
    ("rules", "carried"), [((0, 5), []), ((0, 6), [("cat", 1)]), ((0, 8), [("cat", 1)]), (CURRENT, [("cat", 1)])]
)
def test_since_0_6_a_report_repeats_what_a_member_with_an_untaken_join_has_carried(rules, carried):
    run = World(STACK, ["ann", "bob", "cat"], ["dan"], rules=rules)
    # The application of bob does not take this message, and so bob cannot take the join that follows it.
    run.broadcast("ann")
    run.do(JoinStep("dan", "ann"))
    for link in (("dan", "ann"), ("ann", "dan"), ("ann", "bob"), ("ann", "cat"), ("bob", "dan")):
        through(run, *link)
    run.broadcast("cat")
    through(run, "cat", "dan")
    through(run, "cat", "bob")
    crash_having_told(run, "cat", {})
    run.do(Suspect("dan", "cat"))
    through(run, "dan", "bob")
    [report] = [each for each in run.in_flight["bob", "ann"] if isinstance(each, EvictDot)]
    assert [(dot.origin, dot.counter) for dot in report.carried] == carried


@pytest.mark.parametrize("rules", [(0, 5), (0, 6), CURRENT])
def test_a_report_leaves_out_what_a_member_that_all_know_has_carried(rules):
    run = World(STACK, ["ann", "bob", "cat", "dan"], rules=rules)
    run.broadcast("cat")
    through(run, "cat", "dan")
    through(run, "cat", "bob")
    crash_having_told(run, "cat", {})
    run.do(Suspect("dan", "cat"))
    through(run, "dan", "bob")
    [report] = [each for each in run.in_flight["bob", "ann"] if isinstance(each, EvictDot)]
    assert report.carried == ()


@pytest.mark.parametrize("asks_first", [True, False])
def test_a_contact_of_the_first_release_admits_joiners_once_its_application_has_rested(asks_first):
    run = World(STACK, ["ann"], ["bob"], rules=(0, 1))
    ann = TCBProtocol(run.processes["ann"], None, {})
    ann.delay_joiners()
    run.do(JoinStep("bob", "ann"))
    if asks_first:
        run.settle()
        assert state(run, "bob") == "joining"
    ann.release_joiners()
    run.settle()
    assert (state(run, "bob"), others(run, "ann")) == ("member", ["bob"])
