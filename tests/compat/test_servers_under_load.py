"""Stores and MQTT trees keep their command lines while they are upgraded under load, and while one member goes back.

They have their default journals.
"""

import asyncio
import contextlib
import itertools
import random
import sys
from concurrent.futures import ThreadPoolExecutor

import pytest

from chaos.upgrade_workload import Workload
from harness.mqtt import BrokerChild, PahoClient
from harness.ports import HOST, free_address, free_port
from harness.store_sites import Cluster, SiteProcess
from tests.clock import until
from tests.waiting import PATIENCE_S

pytestmark = [pytest.mark.long, pytest.mark.timeout(300)]
TREE = ("hq", "hq.hub", "hq.hub.oslo", "hq.hub.rome")


def steps(members, old):
    """Yield each member with its next environment. The second goes back once, while the releases are mixed."""
    first, second, *others = members
    yield from [(first, None), (second, None), (second, old), *((each, None) for each in others), (second, None)]


def test_a_store_loses_no_acknowledged_write(tmp_path, monkeypatch, last_release):
    monkeypatch.setattr(SiteProcess, "journal_options", lambda _: [])

    def restart(site, environment):
        site.end()
        site.environment = environment
        site.start()

    with Cluster(tmp_path, "--home=queue=paris,tokyo,lima", direct=True, journaled=False) as cluster:
        sites = [cluster.add(name, environment=last_release) for name in ("paris", "tokyo", "lima")]
        workload = Workload(sites, random.Random(1))
        cluster.converge()
        for step in steps(sites, last_release):
            workload.run(2)
            with ThreadPoolExecutor(1) as thread:
                restarting = thread.submit(restart, *step)
                while not restarting.done():
                    workload.run(0.2)
                restarting.result()
        workload.run(2)
        cluster.converge()
        assert workload.outcomes["done"] > 100
        assert [text for text, holds in workload.checks(sites[0].client).items() if not holds] == []
    assert sorted(each.stem for each in tmp_path.glob("*.journal")) == ["lima", "paris", "tokyo"]


class Plant:
    """A tree of brokers, each with one client that publishes with QoS 1 and reads everything."""

    def __init__(self, folder):
        addresses = {name: free_address() for name in TREE}
        self.nodes = {}
        self.clients = {}
        self.got = {name: set() for name in TREE}
        self.sent = []
        for name in TREE:
            port = free_port()
            line = [sys.executable, "-m", "causalcast", "node", name, "--group", "plant", "--stack", "locamu"]
            line += ["--listen", addresses[name], "--mqtt", f"{HOST}:{port}"]
            line += ["--join", addresses[name.rpartition(".")[0]]] if "." in name else []
            self.nodes[name] = BrokerChild(name, line, folder, port)
            self.clients[name] = PahoClient("c", port, "t", lambda each, name=name: self.got[name].add(each.payload))

    async def keep_publishing(self):
        for name in itertools.cycle(TREE):
            if self.clients[name].unacknowledged < 20:
                self.sent.append(f"{name} {len(self.sent)}".encode())
                self.clients[name].publish("t", self.sent[-1])
            await asyncio.sleep(0.005)

    async def wait_for_traffic(self):
        """Wait until each client has read a new message of each other, and return the number of messages so far."""
        start = len(self.sent)
        await until(
            lambda: all(
                len({each.split()[0] for each in got.intersection(self.sent[start:])}) == len(TREE)
                for got in self.got.values()
            ),
            PATIENCE_S,
        )
        return len(self.sent)


@pytest.mark.parametrize("order", [TREE, TREE[::-1]], ids=["from the root", "from the leaves"])
def test_an_mqtt_tree_loses_no_message_of_a_session(tmp_path, monkeypatch, last_release, order):
    monkeypatch.chdir(tmp_path)
    plant = Plant(tmp_path)

    async def main():
        async with contextlib.AsyncExitStack() as exits:
            for name, node in plant.nodes.items():
                node.environment = last_release
                await exits.enter_async_context(node)
                exits.callback(asyncio.create_task(plant.clients[name].run()).cancel)
            load = asyncio.create_task(plant.keep_publishing())
            exits.callback(load.cancel)
            owed_from = await plant.wait_for_traffic()
            for name, environment in steps(order, last_release):
                node = plant.nodes[name]
                await node.terminate()
                node.environment = environment
                await node.start()
                await plant.wait_for_traffic()
            load.cancel()

            def missing():
                return {name: sorted({*plant.sent[owed_from:]} - plant.got[name]) for name in TREE}

            with contextlib.suppress(TimeoutError):
                await until(lambda: not any(missing().values()), PATIENCE_S)
            assert missing() == {name: [] for name in TREE}

    asyncio.run(main())
    assert [each.sessions_begun for each in plant.clients.values()] == [1] * len(TREE)
