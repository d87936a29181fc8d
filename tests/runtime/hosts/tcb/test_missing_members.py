"""A member keeps looking for a missing member at its seeds, since a seed's name may stand for several machines."""

import asyncio
from itertools import pairwise

import causalcast
from causalcast.runtime.limits import SEARCH_S
from causalcast.testing import Cluster
from tests.runtime.internals import dialling_host


def member(name):
    return causalcast.open(name, listen=f"{name}:7400", join=["a:7400"], apply=lambda message: None, grace_period=None)


def test_a_connected_seed_is_asked_again_with_growing_pauses_while_a_member_is_missing(monkeypatch):
    dials = []

    async def story(network):
        connect = network.connect

        def recording(dialling, address):
            if (dialling_host(dialling), address[0]) == ("b", "a"):
                dials.append(network.loop.time())
            return connect(dialling, address)

        async with member("a") as a, member("b") as b, member("c") as c:
            await asyncio.sleep(3 * SEARCH_S)
            monkeypatch.setattr(network, "connect", recording)
            await asyncio.sleep(3 * SEARCH_S)
            assert not dials
            network.divide({"c": 0})
            await asyncio.sleep(40 * SEARCH_S)
            assert c.identity in b.members
            await asyncio.gather(*(group.close(0) for group in (a, b, c)))

    with Cluster(1) as cluster:
        cluster.run(story(cluster.network), 1000)
    pauses = [later - earlier for earlier, later in pairwise(dials)]
    assert 3 <= len(pauses) <= 10
    assert pauses[-1] > 4 * pauses[0]
