"""A process of TCB that is no member, or has lost state, does not act as a sound member does."""

import asyncio
import contextlib
from unittest import mock

import pytest

import causalcast
from causalcast import MembershipChanged
from causalcast.protocols.tcb.delivery.repair import DotRepair
from causalcast.runtime.journal.inputs import Expelled, MemberParked
from causalcast.testing import Cluster
from tests.runtime.contract.scene import next_message, until
from tests.runtime.internals import host_of


@pytest.fixture
def cluster():
    with Cluster(1) as cluster:
        yield cluster


def test_a_joiner_that_is_evicted_before_it_has_the_state_offers_none(cluster):
    async def main():
        joiner = causalcast.open("a", listen="a:7400", join=["b:7400"], apply=repr)
        starting = asyncio.create_task(joiner.__aenter__())
        await asyncio.sleep(0.1)
        host = host_of(joiner)
        host.membership.note_change(MembershipChanged(evicted=(host.name,)))
        rank = host.membership.state_rank
        starting.cancel()
        with contextlib.suppress(asyncio.CancelledError):
            await starting
        return rank

    assert cluster.run(main()) == 0


def test_an_evicted_member_that_restarts_only_to_redeliver_compares_no_histories(cluster):
    evictor = cluster.group("b", send_only=True)
    group = cluster.group("a", redeliver=True)
    evictor.send(b"1")
    cluster.run(next_message(group))
    evictor.evict("a")
    cluster.run(until(lambda: group.evicted))
    cluster.run(group.close(0))
    forks = type(host_of(group).forks)
    with mock.patch.object(forks, "check_all", autospec=True, side_effect=forks.check_all) as check_all:
        group = cluster.restart("a")
    assert cluster.run(next_message(group)).payload == b"1"
    assert check_all.call_count == 0


@pytest.mark.parametrize("is_member", [False, True])
def test_only_a_member_asks_the_peer_whose_link_shows_that_it_has_lost_state(cluster, is_member):
    peer = cluster.group("b", send_only=True)
    host = host_of(cluster.group("a"))
    mesh = type(host.mesh)

    async def main():
        if not is_member:
            host.perform(Expelled(peer.identity))
        with mock.patch.object(mesh, "ask", autospec=True, side_effect=mesh.ask) as ask:
            host.membership.outdated(peer.identity, "its link has gone back")
            await asyncio.sleep(1e-6)
        return [str(each.args[1]) for each in ask.call_args_list]

    cluster.advance(1)
    assert cluster.run(main()) == [peer.address] * is_member


def test_an_eviction_does_not_acknowledge_a_message_that_a_parked_member_was_never_sent(cluster, monkeypatch):
    cluster.group("b", journal=False, apply=repr)
    sender = cluster.group("a", journal=False, apply=repr)
    host = host_of(sender)
    monkeypatch.setattr(DotRepair, "fetch", lambda *_: None)

    async def main():
        host.perform(MemberParked("b"))
        sender.send(b"1")
        await asyncio.sleep(0.1)
        await until(lambda: not host.links["b"].unacknowledged)
        host.perform(Expelled("b"))
        return host.departure.count_acknowledged()

    cluster.advance(1)
    assert cluster.run(main()) == 0


def test_the_link_to_a_former_member_does_not_begin_to_end_at_the_event_of_another(cluster):
    """An event can wait behind a multicast, whose payload may have to come over that link."""
    leaver, group, _ = (cluster.group(name, send_only=True) for name in "bac")
    host = host_of(group)
    cluster.advance(1)
    cluster.stall("a", "c", 1)  # The leaver is not forgotten before its leave is stable.

    async def main():
        with mock.patch.object(type(host.membership), "note_change"):
            leaving = asyncio.create_task(leaver.leave())
            while "b" not in host.protocol.gone:
                await asyncio.sleep(1e-5)
        assert "b" not in host.mesh.gone
        host.membership.note_change(MembershipChanged(joined=("c",)))
        assert not host.membership.ending_links
        host.membership.note_change(MembershipChanged(left=("b",)))
        assert [*host.membership.ending_links] == ["b"]
        await leaving

    cluster.run(main(), timeout=5)
