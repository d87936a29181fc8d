"""Buses do not wait for a killed subscriber until it is silent, and a short outage still costs nothing."""

import asyncio

import pytest

import causalcast
from causalcast.runtime.limits import UNCONNECTED_S
from causalcast.testing import Cluster
from tests.clock import until
from tests.runtime.contract.readers import GAP, ROOM, publish


class Buses:
    """Buses that all subscribe to one topic."""

    def __init__(self, cluster, size):
        self.names = [f"m{number:02}" for number in range(size)]
        self.got = {name: [] for name in self.names}
        self._readers = []
        self._cluster = cluster
        for name in self.names:
            cluster.bus(name, stack="vcube-ps")
        cluster.advance(3)
        cluster.run(self._subscribe())

    async def _subscribe(self):
        for name in self.names:
            bus = self._cluster[name]
            messages = await bus.subscribe(ROOM, on_gap=lambda _, name=name: self.got[name].append(GAP)).__aenter__()
            self._readers.append(asyncio.create_task(self._read(messages, self.got[name])))
        await publish(self._cluster[self.names[0]], [0])
        await asyncio.sleep(10)

    async def _read(self, messages, got):
        try:
            async for message in messages:
                got.append(int(message.payload))
        except causalcast.GroupClosedError:
            return


@pytest.mark.parametrize(("size", "victim"), [(4, 1), (4, 2), (5, 2), (5, 4), (16, 8), (16, 15), (32, 16), (32, 31)])
def test_the_other_subscribers_get_their_messages_before_a_killed_one_counts_as_silent(size, victim):
    async def main():
        for number in range(1, 6):
            await publish(cluster["m00"], [number])
            await asyncio.sleep(0.1)
        await until(lambda: all(buses.got[name] == [*range(6)] for name in survivors))
        assert not any(cluster[name].status().silent for name in survivors)

    with Cluster(1) as cluster:
        buses = Buses(cluster, size)
        survivors = [*buses.names]
        cluster.kill(survivors.pop(victim))
        cluster.run(main())


@pytest.mark.parametrize("size", [2, 4, 8])
@pytest.mark.parametrize("outage_s", [1.5 * UNCONNECTED_S, 4.5, 8])
@pytest.mark.parametrize("publishers", [(0,), (1,), (0, 1)], ids=["elsewhere", "behind it", "both"])
def test_a_proxy_that_restarts_costs_no_gap(size, outage_s, publishers):
    rate = 400
    numbers = range(1, 1 + int(rate * (outage_s + 3)))

    async def main():
        cluster.network.divide({"m01": 1})
        asyncio.get_running_loop().call_later(outage_s, cluster.network.divide, {})
        for number in numbers:
            await publish(cluster[buses.names[publishers[number % len(publishers)]]], [number])
            await asyncio.sleep(1 / rate)
        await asyncio.sleep(20)

    with Cluster(1) as cluster:
        buses = Buses(cluster, size)
        cluster.run(main(), 100)
        for name, got in buses.got.items():
            assert GAP not in got, name
            assert sorted(got) == [0, *numbers], name
            assert cluster[name].status().rejoins == 0


@pytest.mark.parametrize("size", [2, 4, 8])
def test_a_publisher_that_closes_while_a_proxy_restarts_loses_nothing(size):
    async def main():
        cluster.network.divide({"m01": 1})
        asyncio.get_running_loop().call_later(2.5, cluster.network.divide, {})
        await asyncio.sleep(1.5 * UNCONNECTED_S)
        await publish(cluster["m00"], range(1, 10))
        await cluster["m00"].close()
        await asyncio.sleep(20)

    with Cluster(1) as cluster:
        buses = Buses(cluster, size)
        cluster.run(main(), 100)
        assert buses.got["m01"] == [*range(10)]
