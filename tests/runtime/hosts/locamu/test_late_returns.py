"""A node of a tree of buses returns while its parent asks the other nodes whether they hear it."""

import asyncio
import logging

import pytest

import causalcast
from causalcast.testing import Cluster

NAMES = ("a", "b", "c")


@pytest.mark.parametrize("cut_s", [67, 68, 68.5, 69, 69.5, 71])
def test_a_node_that_is_heard_again_is_not_evicted_for_its_former_silence(cut_s, caplog):
    async def story(network):
        join = [f"{name}:7400" for name in NAMES]
        buses = [
            await causalcast.Bus(name, listen=f"{name}:7400", join=join, stack="locamu").__aenter__() for name in NAMES
        ]
        network.latency_s |= {("a", "b"): 0.7, ("b", "a"): 0.7}
        await asyncio.sleep(5)
        network.divide({"c": 1})
        await asyncio.sleep(cut_s)
        network.divide({})
        await asyncio.sleep(30)
        assert sorted(map(causalcast.member_name, buses[0].status().members)) == [*NAMES]
        rejoins = buses[2].status().rejoins
        await asyncio.gather(*(bus.close(0) for bus in buses))
        return rejoins

    caplog.set_level(logging.INFO, "causalcast")
    with Cluster(1) as cluster:
        rejoins = cluster.run(story(cluster.network), 1000)
    assert rejoins == ("a: c is back" not in caplog.text)
