"""How an incarnation of VCube-PS ends, what it reports then, and how its successor starts."""

import asyncio

import pytest

from causalcast import EvictedError, Lost, MembershipChanged, Message
from causalcast.runtime.limits import SUSPECT_S
from causalcast.testing import Cluster
from tests.runtime.contract.scene import until
from tests.runtime.internals import group_of, host_of, open_questions


@pytest.fixture
def cluster():
    with Cluster(1) as cluster:
        yield cluster


@pytest.fixture
def pair(cluster):
    for name in "ab":
        cluster.group(name, stack="vcube-ps")
    for name in "ab":
        cluster.run(cluster[name].topic("t").subscribe())
    return cluster["a"], cluster["b"]


def test_a_restart_keeps_the_identity_unless_the_member_has_left(cluster, pair):
    cluster.run(pair[0].broadcast(b"1", "t"))
    group = cluster.restart("a")
    assert group.identity == "a"
    cluster.run(group.leave())
    assert not host_of(group).departure.is_known_to_leave("b")
    assert cluster.restart("a").identity.startswith("a+")


def test_a_leave_is_not_heard_if_the_link_stalls_just_before_it(cluster, pair):
    departure = host_of(pair[0]).departure
    cluster.run(departure.prepare_leave(5))
    cluster.stall("a", "b", 100)
    departure.leave_on_close()
    cluster.run(pair[0].close(3))
    assert not departure.is_leave_heard(has_finished=False)


def test_two_calls_may_wait_to_be_heard_at_once(cluster, pair):
    async def main():
        await asyncio.gather(*(host_of(pair[0]).departure.prepare_leave(5) for _ in range(2)))

    cluster.run(main())


def test_an_evicted_member_gets_its_unconfirmed_message_with_its_id_and_then_its_own_eviction(cluster, pair):
    sender, evictor = pair
    events = []

    async def read():
        async for event in sender:
            events.append(event)

    cluster.partition("a")
    tag = cluster.run(sender.broadcast(b"1", "t"))
    evictor.evict("a")
    cluster.heal()
    with pytest.raises(EvictedError):
        cluster.run(read())
    *_, lost, last = events
    assert (type(lost), lost.id, lost.payload) == (Lost, Message(b"1", tag, "t").id, b"1")
    assert last == MembershipChanged(evicted=("a",))


@pytest.mark.parametrize("is_bus", [False, True])
def test_only_a_bus_starts_without_waiting_until_an_absent_member_is_suspected(cluster, is_bus):
    for name in "abc":
        cluster.bus(name, stack="vcube-ps") if is_bus else cluster.group(name, stack="vcube-ps", journal=False)
    cluster.advance(3)
    for name in "ac":
        cluster.kill(name)

    async def now():
        return asyncio.get_running_loop().time()

    began = cluster.run(now())
    cluster.restart("a")
    assert (cluster.run(now()) - began < SUSPECT_S) == is_bus


def test_the_others_are_told_which_incarnation_has_left_and_which_was_evicted(cluster, pair):
    leaver, witness = pair
    cluster.run(leaver.leave())
    successor = cluster.restart("a").identity
    witness.evict(successor)
    changes = [
        event for _ in range(witness.untaken) if isinstance(event := cluster.run(anext(witness)), MembershipChanged)
    ]
    assert [each for each in changes if not (each.silent or each.back)] == [
        MembershipChanged(left=("a",)),
        MembershipChanged(joined=(successor,)),
        MembershipChanged(evicted=(successor,)),
    ]


def test_an_evicted_member_disconnects_from_those_that_do_not_know_it_yet(cluster):
    for name in "abc":
        cluster.group(name, stack="vcube-ps")
    cluster.advance(1)
    cluster.stall("b", "c", 100)
    cluster["b"].evict("a")
    cluster.run(until(lambda: cluster["a"].evicted))
    cluster.advance(0.1)
    assert not any(link.connected for link in cluster["c"].links() if link.peer == "a")


def test_a_bus_keeps_nothing_of_its_flushes(cluster):
    for name in "ab":
        cluster.bus(name, stack="vcube-ps")

    async def main(publisher, subscriber):
        async with subscriber.subscribe("t"):
            for _ in range(3):
                await publisher.publish("t", b"x")
                assert host_of(group_of(publisher)).departure.has_unacknowledged
                await publisher.flush()
                assert open_questions(group_of(publisher)) == 0

    cluster.run(main(cluster["a"], cluster["b"]))
