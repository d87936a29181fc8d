"""What a member does with dots whose past it lacks, or has in another version."""

import pytest

from causalcast.protocols.tcb.delivery.repair import REPAIR_TIMER
from causalcast.protocols.tcb.protocol import TCBProtocol
from causalcast.protocols.tcb.wire.messages import Carried, DottedMessage, EvictDot, Lacking
from causalcast.simulation.world.steps import Fire, JoinStep, Receive, Suspect, Take
from tests.protocols.tcb.worlds import crash_having_told, judged, kinds, others, through, world


def take_all(run, name):
    while Take(name) in run.enabled(fifo=True):
        run.do(Take(name))


def receive_report(run, sender, receiver, member):
    """Let the report on `member` overtake all else on its link."""
    items = run.in_flight[sender, receiver]
    [position] = [n for n, item in enumerate(items) if isinstance(item, EvictDot) and item.member == member]
    run.do(Receive(sender, receiver, position))


def test_an_eviction_waits_for_a_cause_that_the_report_on_another_member_may_bring():
    run = world("ann bob cat dan eve")
    # The members dan and eve suspect each other. Only bob gets the message that follows eve's report.
    run.do(Suspect("dan", "eve"))
    run.do(Suspect("eve", "dan"))
    run.broadcast("eve")
    dots_of_eve = tuple(run.in_flight["eve", "bob"])
    through(run, "eve", "bob")
    receive_report(run, "eve", "cat", "dan")
    crash_having_told(run, "eve", {})
    run.do(Suspect("bob", "eve"))
    run.do(Suspect("cat", "eve"))
    # The test passes that message on to dan, as a leaver would. The answer reaches only ann.
    run.processes["dan"].receive("bob", Carried(dots_of_eve))
    take_all(run, "dan")
    assert "deliver eve:1" in kinds(run, "dan")
    run.broadcast("dan")
    through(run, "dan", "ann")
    crash_having_told(run, "dan", {})
    # Now ann gets or fetches all reports on dan, but not yet the report that carries the cause.
    through(run, "cat", "ann")
    run.do(Fire("ann", REPAIR_TIMER))
    through(run, "ann", "cat")
    through(run, "cat", "ann")
    receive_report(run, "bob", "ann", "dan")
    run.settle()
    for name in ("ann", "bob", "cat"):
        assert [each for each in kinds(run, name) if each.startswith("deliver")] == ["deliver eve:1", "deliver dan:1"]
    judged(run)


def test_a_dropped_message_of_a_process_that_never_joined_awaits_no_cause():
    run = world("ann bob")
    ann = TCBProtocol(run.processes["ann"], None, {})
    run.broadcast("bob")
    run.processes["ann"].receive("bob", Carried((DottedMessage("eve", 1, (("bob", 1),), b""),)))
    assert ann.awaits_causes
    run.settle()
    assert not ann.awaits_causes
    assert ann.standstill() is None
    assert "deliver eve:1" not in kinds(run, "ann")


@pytest.mark.parametrize(("joiner", "is_delivered"), [("cat", True), ("dan", False)])
def test_a_message_that_follows_another_version_of_a_stable_join_is_refused(joiner, is_delivered):
    here, elsewhere = world("ann bob", "cat"), world("ann bob", joiner)
    for run, name in ((here, "cat"), (elsewhere, joiner)):
        run.do(JoinStep(name, "ann"))
        run.settle()
    elsewhere.broadcast("bob")
    [message] = elsewhere.in_flight["bob", "ann"]
    here.processes["ann"].receive("bob", message)
    take_all(here, "ann")
    assert ("deliver bob:1" in kinds(here, "ann")) == is_delivered
    assert bool(TCBProtocol(here.processes["ann"], None, {}).mismatches) != is_delivered


def test_a_member_that_supplies_an_unknown_member_fetches_its_join_in_return():
    run = world("ann bob", "cat")
    run.do(JoinStep("cat", "bob"))
    through(run, "cat", "bob")
    through(run, "bob", "cat")
    crash_having_told(run, "bob", {})
    run.in_flight["cat", "ann"].insert(0, Lacking(()))
    run.do(Receive("cat", "ann"))
    assert "cat" not in others(run, "ann")
    through(run, "ann", "cat")
    through(run, "cat", "ann")
    assert "cat" in others(run, "ann")
