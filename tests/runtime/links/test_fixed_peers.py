"""With which peers a member of a fixed group connects, and at which address."""

import asyncio

import pytest

import causalcast
from causalcast.testing import Cluster
from tests.runtime.cluster import Application


def play(scene, **rosters):
    """Run `scene` with the network and an application for each member. A roster has one letter for each name."""

    async def main():
        groups = []
        for name, roster in rosters.items():
            peers = {peer: f"{peer}:7400" for peer in roster if peer != name}
            groups.append(await causalcast.open(name, listen=f"{name}:7400", peers=peers, stack="tcb").__aenter__())
        try:
            await scene(cluster.network, *map(Application, groups))
        finally:
            await asyncio.gather(*(group.close(0) for group in groups))

    with Cluster(1) as cluster:
        cluster.run(main(), 1000)


@pytest.mark.parametrize("roster", ["abc", "abd", "ab", "abcd"])
def test_only_members_with_the_same_roster_exchange_messages(roster, caplog):
    async def scene(_, a, b):
        await a.group.broadcast(b"1")
        await asyncio.sleep(5)
        is_same = roster == "abc"
        assert b.payloads() == ([b"1"] if is_same else [])
        assert ("were given different members" in caplog.text) != is_same

    play(scene, a="abc", b=roster)


def test_a_peer_is_dialled_where_it_was_last_connected_while_dns_gives_an_outdated_address():
    async def scene(network, a, b):
        await asyncio.sleep(5)
        for name in "ab":
            network.outdate_name(name, 500)
        await asyncio.sleep(100)
        for payload in (b"1", b"2"):  # the first reconnection may still use the last good answer
            network.reset("a", "b")
            await a.group.broadcast(payload)
            await asyncio.sleep(30)
        assert b.payloads() == [b"1", b"2"]

    play(scene, a="ab", b="ab")
