"""Which messages count as possibly lost when a node's successor is in the other half of a split brain."""

import asyncio

from tests.runtime.internals import host_of
from tests.runtime.plant import TOPIC, play


def test_a_successor_that_has_evicted_the_neighbours_of_its_predecessor_may_lack_their_messages(tmp_path):
    async def scene(plant):
        await plant.start("r", "r.a", "r.b")
        await plant.assert_whole()
        root, predecessor, successor = plant.nodes.values()
        plant.network.divide({"r-b": 1})
        for name in ("r", "r.a"):
            successor.evict(name)
        root.evict("r.b")
        tag = await root.broadcast(b"lost", TOPIC)
        await asyncio.sleep(10)
        assert [b"lost" in plant.got[name] for name in ("r.a", "r.b")] == [True, False]
        may_be_lost = host_of(predecessor).departure.loss_test(host_of(successor))
        assert may_be_lost(tag.origin, TOPIC, tag.counter)

    play(scene, "locamu", tmp_path)
