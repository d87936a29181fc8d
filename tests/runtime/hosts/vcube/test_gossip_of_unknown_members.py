"""A member of VCube-PS learns by gossip that an incarnation has ended which it has never met."""

import asyncio

import pytest

import causalcast
from causalcast import MembershipChanged
from causalcast.testing import Cluster

PEERS = {name: f"{name}:7400" for name in "abc"}


@pytest.mark.parametrize("fate", ["left", "evicted"])
def test_a_late_starter_is_told_of_a_member_that_has_gone_before(fate):
    async def start(name):
        peers = {peer: address for peer, address in PEERS.items() if peer != name}
        groups[name] = causalcast.open(name, stack="vcube-ps", listen=PEERS[name], peers=peers)
        await groups[name].__aenter__()

    async def story():
        try:
            await asyncio.gather(start("a"), start("b"))
            await asyncio.sleep(1)
            if fate == "left":
                await groups["a"].leave()
            else:
                groups["b"].evict("a")
            await asyncio.sleep(1)
            await start("c")
            await asyncio.sleep(10)
            assert MembershipChanged(**{fate: ("a",)}) in [await anext(groups["c"]) for _ in range(groups["c"].untaken)]
        finally:
            await asyncio.gather(*(group.close(0) for group in groups.values()))

    groups = {}
    with Cluster(1) as cluster:
        cluster.run(story(), 1000)
