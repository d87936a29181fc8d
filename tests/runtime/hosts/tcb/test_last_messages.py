"""What a member of TCB counts as safe when it ends, and what it says that it has to lose."""

import asyncio

import pytest

from causalcast.protocols.tcb.delivery.repair import DotRepair
from causalcast.runtime.journal.inputs import MemberParked
from causalcast.testing import Cluster
from tests.runtime.contract.scene import until
from tests.runtime.internals import host_of


@pytest.fixture
def cluster():
    with Cluster(1) as cluster:
        yield cluster


def test_only_messages_that_a_member_has_got_count_as_acknowledged(cluster):
    cluster.group("b", apply=repr)
    sender = cluster.group("a", apply=repr)
    departure = host_of(sender).departure
    sender.send(b"1")
    cluster.advance(10)
    sender.send(b"2")
    assert (departure.count_acknowledged(), departure.has_unacknowledged) == (1, True)
    cluster.advance(1)
    assert (departure.count_acknowledged(), departure.has_unacknowledged) == (2, False)


def test_a_message_stays_unacknowledged_if_its_receiver_had_evicted_the_sender(cluster):
    evictor = cluster.group("b", apply=repr)
    sender = cluster.group("a", apply=repr)
    membership = host_of(sender).membership
    assert membership.state_rank == 0
    sender.send(b"dropped")
    evictor.evict("a")
    cluster.run(until(lambda: sender.evicted))
    cluster.advance(0.5)
    assert host_of(sender).departure.has_unacknowledged
    assert membership.state_rank == 2


def test_a_leaver_does_not_wait_for_an_unreachable_member_while_another_has_its_messages(cluster):
    leaver, *_ = (cluster.group(name, journal=False, send_only=True) for name in "abc")
    cluster.partition("c")
    cluster.advance(1)
    leaver.send(b"1")
    cluster.run(leaver.close(100), timeout=20)


def test_a_member_that_has_left_is_not_taken_for_one_that_still_leaves(cluster):
    cluster.group("b", send_only=True)
    leaver = cluster.group("a", send_only=True)
    leaver.send(b"1")
    cluster.run(leaver.leave())
    host = host_of(leaver)
    assert (host.membership.left, host.membership.is_leaving, host.departure.has_unacknowledged) == (True, True, False)


@pytest.mark.parametrize(
    ("has_state", "write", "has_something_to_lose"),
    [(True, "nothing", False), (True, "message", True), (True, "row", True), (False, "message", False)],
)
def test_a_lone_founder_may_yield_only_while_it_has_stored_nothing(cluster, has_state, write, has_something_to_lose):
    founder = cluster.group("a", apply=repr) if has_state else cluster.group("a", journal=False)
    if write == "message":
        founder.send(b"1")
    elif write == "row":
        founder.state["row"] = b"1"
    assert host_of(founder).forks.split_brain.standing().may_give_way != has_something_to_lose


def test_a_leaver_ends_at_once_when_a_link_says_that_it_is_evicted(cluster):
    cluster.group("b", send_only=True)
    leaver = cluster.group("a", journal=False, send_only=True)
    host = host_of(leaver)
    cluster.stall("a", "b", 100)

    async def main():
        closing = asyncio.create_task(leaver.close(50))
        await until(lambda: host.membership.is_leaving)
        assert not host.membership.has_ended
        host.membership.expelled(host.links["b"])
        assert host.membership.left
        await closing

    cluster.run(main())


@pytest.mark.parametrize("is_parked", [False, True])
def test_at_no_moment_more_messages_count_as_acknowledged_than_have_arrived(cluster, is_parked):
    arrived = []
    cluster.group("b", journal=False, apply=arrived.append)
    sender = cluster.group("a", journal=False, apply=repr)
    host = host_of(sender)
    cluster.link("a", "b", round_trip=0.02)
    cluster.advance(3)

    async def main():
        if is_parked:
            host.perform(MemberParked("b"))
        for _ in range(3):
            for _ in range(40):
                await sender.broadcast(b"x")
                assert host.departure.count_acknowledged() <= len(arrived)
            while host.departure.has_unacknowledged:
                await asyncio.sleep(0.01)
                assert host.departure.count_acknowledged() <= len(arrived)

    cluster.run(main())


def test_a_parked_member_whose_link_has_acknowledged_everything_does_not_hold_the_last_message(cluster, monkeypatch):
    cluster.group("b", journal=False, apply=repr)
    sender = cluster.group("a", journal=False, apply=repr)
    host = host_of(sender)
    cluster.advance(3)
    monkeypatch.setattr(DotRepair, "fetch", lambda *_: None)
    host.perform(MemberParked("b"))
    sender.send(b"1")
    cluster.advance(0.1)
    cluster.run(until(lambda: not host.links["b"].unacknowledged))
    assert host.departure.has_unacknowledged
