"""Joins, leaves and evictions that overlap, each in the one order of messages that needs a rule of its own."""

from unittest.mock import Mock

import pytest

from causalcast.model import Roster
from causalcast.protocols.tcb.votes import DepartedVoter, Electorate
from causalcast.protocols.tcb.wire.messages import (
    Carried,
    Dotted,
    Farewell,
    ForgetDot,
    Parked,
    Vote,
    Welcome,
)
from causalcast.simulation.world.steps import JoinStep, LeaveStep, Restart, Suspect, Take
from tests.protocols.recording import RecordingPort
from tests.protocols.tcb.worlds import STACK, crash_having_told, judged, kinds, others, state, through, world


def take_all(run, name):
    while Take(name) in run.enabled(fifo=True):
        run.do(Take(name))


def admit(run, joiner, contact):
    """Let `joiner` install the state of `contact`, of which no other member hears yet."""
    run.do(JoinStep(joiner, contact))
    through(run, joiner, contact)
    through(run, contact, joiner)


def under_way(run, sender, receiver, kind):
    return [each for each in run.in_flight[sender, receiver] if isinstance(each, kind)]


def test_a_joiner_stops_waiting_for_the_welcome_of_a_member_that_is_being_evicted():
    run = world("ann bob", "cat")
    crash_having_told(run, "bob", {})
    admit(run, "cat", "ann")
    assert state(run, "cat") == "installed"
    run.do(Suspect("cat", "bob"))
    assert state(run, "cat") == "member"


def test_a_welcome_brings_the_messages_that_were_concurrent_with_the_join():
    run = world("ann bob", "cat")
    run.broadcast("bob")
    admit(run, "cat", "ann")
    through(run, "ann", "bob")
    through(run, "bob", "cat")
    take_all(run, "cat")
    assert "deliver bob:1" in kinds(run, "cat")


def test_a_joiner_sends_no_dot_to_a_concurrent_joiner_that_may_not_know_it():
    run = world("ann bob", "cat dan")
    admit(run, "cat", "ann")
    admit(run, "dan", "bob")
    for link in (("ann", "bob"), ("bob", "cat")):
        through(run, *link)
    assert "dan" in others(run, "cat")
    run.broadcast("cat")
    assert run.in_flight["cat", "dan"] == [Welcome()]
    judged(run)


def test_each_member_learns_the_address_of_a_joiner_from_its_join():
    run = world("ann bob", "cat")
    directories = {name: Mock(where=lambda name: f"{name}:7400") for name in ("ann", "bob")}
    for name, directory in directories.items():
        run.processes[name].membership.joins.directory = directory
    admit(run, "cat", "ann")
    through(run, "ann", "bob")
    directories["bob"].learn.assert_called_once_with("cat", "cat:7400")


def test_only_a_full_member_introduces_itself():
    run = world("ann bob", "cat")
    admit(run, "cat", "ann")
    for name in ("ann", "cat"):
        run.processes[name].membership.joins.introduce_to("bob", "")
    assert (under_way(run, "ann", "bob", Parked), under_way(run, "cat", "bob", Parked)) == ([Parked()], [])


def test_only_an_incomplete_join_is_sent_on_when_its_contact_is_suspected():
    run = world("ann bob cat dan", "eve")
    admit(run, "eve", "ann")
    for name in ("bob", "cat"):
        through(run, "ann", name)
        through(run, name, "eve")
    assert state(run, "eve") == "member"
    run.do(Suspect("eve", "ann"))
    assert run.in_flight["eve", "dan"] == [Parked()]


@pytest.mark.parametrize("has_joiner", [False, True])
def test_a_leaver_passes_on_the_dots_of_a_crashed_member_that_precede_its_leave(has_joiner):
    run = world("ann bob cat", "dan")
    run.broadcast("cat")
    crash_having_told(run, "cat", {"ann": 1})
    through(run, "cat", "ann")
    take_all(run, "ann")
    run.do(LeaveStep("ann"))
    run.do(Suspect("ann", "cat"))
    receiver = "dan" if has_joiner else "bob"
    if has_joiner:
        admit(run, "dan", "bob")
        through(run, "bob", "ann")
        assert under_way(run, "ann", "dan", Welcome)
    [carried] = under_way(run, "ann", receiver, Carried)
    assert [(dot.origin, dot.counter) for dot in carried.dots] == [("cat", 1)]


def test_a_leaver_that_is_being_evicted_gets_no_farewell():
    run = world("ann bob cat dan")
    run.broadcast("cat")
    run.do(LeaveStep("cat"))
    through(run, "cat", "bob")
    run.do(Suspect("ann", "cat"))
    through(run, "ann", "bob")
    take_all(run, "bob")
    assert not under_way(run, "bob", "cat", Farewell)


def test_a_member_that_went_back_in_time_takes_no_own_dot_from_a_leaver():
    later = world("ann bob")
    later.broadcast("ann")
    [dot] = under_way(later, "ann", "bob", Dotted)
    run = world("ann bob")
    run.processes["ann"].receive("bob", Carried((dot,)))
    take_all(run, "ann")
    assert (kinds(run, "ann"), run.broadcast("ann").counter) == ([], 1)


def test_a_forgetting_may_name_a_member_that_is_forgotten_already():
    run = world("ann bob")
    run.processes["bob"].receive("ann", ForgetDot("ann", 1, (), ("old",), 1))
    assert others(run, "bob") == ["ann"]


def test_a_joiner_that_has_given_up_leaves_nothing_in_the_state_of_its_contact():
    run = world("ann")
    contact = run.processes["ann"]
    contact.membership.joins.is_delayed = True
    before = contact.snapshot()
    run.processes["ann"].membership.joins.request("bob")
    contact.membership.joins.withdraw("bob")
    assert contact.snapshot() == before


def test_a_revived_member_evicts_all_others_and_goes_on_alone():
    port = RecordingPort("ann")
    process = STACK.process(port, Roster(["ann", "bob", "cat"]))
    process.start()
    process.membership.expelled("bob")
    process.membership.revive()
    assert {name for event in port.events[1:] for name in event.evicted} == {"bob", "cat"}
    assert process.broadcast(b"").counter == 1


def test_a_restarted_member_sends_to_the_present_members_and_not_to_the_founders():
    run = world("ann bob", "cat")
    for step in (JoinStep("cat", "ann"), LeaveStep("bob"), Restart("ann")):
        run.do(step)
        run.settle()
    assert run.processes["ann"].membership.neighbours == ("cat",)


def test_a_vote_is_sent_only_when_it_changes():
    run = world("ann bob cat")
    for against in (["cat"], ["cat"], []):
        run.processes["ann"].membership.vote(against)
    assert under_way(run, "ann", "bob", Vote) == [Vote(1, ("cat",)), Vote(2, ())]


@pytest.mark.parametrize("may_vote", [False, True])
def test_a_leaver_counts_against_an_absent_member_only_while_it_has_its_vote(may_vote):
    electorate = Electorate(frozenset("az"), {"b": DepartedVoter({"z"}, may_vote)}, frozenset())
    assert electorate.is_majority({"a"}, "z", {"z"}) == may_vote


@pytest.mark.parametrize("is_joiner", [False, True])
def test_evictions_that_wait_for_each_other_in_a_chain_are_decided_together(is_joiner):
    """That of `x` waits only for `y`, since `z` has reported on `x` or is excused. That of `y` waits for `z`."""
    run = world("ann x y", "z") if is_joiner else world("ann x y z")
    if is_joiner:
        run.do(Suspect("ann", "x"))
        take_all(run, "ann")
        admit(run, "z", "ann")
    else:
        run.do(Suspect("z", "x"))
        through(run, "z", "ann")
    take_all(run, "ann")
    for name in "yz":
        run.do(Suspect("ann", name))
    assert run.do(Take("ann")).evicted == ("x", "y", "z")
