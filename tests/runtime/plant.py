"""Nodes of `locamu` in virtual time, each on a machine of its own, with firewalls between them.

The tests of compatibility also run this module with earlier releases.
"""

import asyncio
import itertools
import shutil

import causalcast
from causalcast.testing import Cluster

TOPIC = "t"


def host(name):
    return name.replace(".", "-")


def parent(name):
    return name.rpartition(".")[0]


class Plant:
    """Every node has a journal and subscribes to `TOPIC`. Its command is the same at each start."""

    def __init__(self, stack, folder, network):
        self.stack = stack
        self.folder = folder
        self.network = network
        self.nodes = {}
        self.got = {}
        self.errors = {}
        self.lost = []
        self.readers = {}
        self.disks = {}
        self.numbers = itertools.count()

    def cut(self, one, other):
        self.network.cut(host(one), host(other))
        self.network.cut(host(other), host(one))

    def allow_only_parents(self, names):
        for one, other in itertools.combinations(names, 2):
            if one != parent(other):
                self.cut(one, other)

    async def start(self, *names, **options):
        for name in names:
            disk = self.disks.setdefault(name, self.folder / f"disk{next(self.numbers)}")
            disk.mkdir(exist_ok=True)
            usual = {"join": [f"{host(parent(name))}:7400"] if parent(name) else [], "journal": disk / "journal"}
            node = causalcast.open(name, listen=f"{host(name)}:7400", stack=self.stack, **usual | options)
            self.nodes[name] = await node.__aenter__()
            self.got.setdefault(name, [])
            self.read(name)
            await node.topic(TOPIC).subscribe()

    def read(self, name):
        async def reading(node, got):
            try:
                async for event in node:
                    if isinstance(event, causalcast.Delivered):
                        got.append(event.message.payload)
                    elif isinstance(event, causalcast.Lost):
                        self.lost.append(event)
            except causalcast.EvictedError as error:
                self.errors[name] = str(error)

        self.readers[name] = asyncio.create_task(reading(self.nodes[name], self.got[name]))

    async def kill(self, name):
        """End a node without a goodbye. Its next start must replay the journal."""
        self.network.divide({host(name): 1})
        self.disks[name] = shutil.copytree(self.disks[name], self.folder / f"disk{next(self.numbers)}")
        await self.nodes.pop(name).close(0)
        self.network.divide({})

    async def lose(self, name):
        """End a node, and lose its disk."""
        await self.kill(name)
        del self.disks[name], self.got[name]

    async def all_publish(self):
        """Have each running node publish, and return the payloads by name."""
        said = {name: f"{name} {next(self.numbers)}".encode() for name in self.nodes}
        for name, payload in said.items():
            await self.nodes[name].broadcast(payload, TOPIC)
        return said

    def assert_got_once(self, said):
        for (sender, payload), reader in itertools.product(said.items(), said):
            assert self.got[reader].count(payload) == (reader != sender), (reader, payload)

    async def assert_whole(self):
        """Assert that all nodes hear each other, and then keep nothing and report no trouble."""
        said = await self.all_publish()
        await asyncio.sleep(60)
        assert not self.errors
        self.assert_got_once(said)
        for name, node in self.nodes.items():
            status = node.status()
            assert (status.tables["kept"], status.tables["rows"]) == (0, 0), name
            assert status.waiting + status.conflict + status.obstacle == "", name


def play(scene, stack, folder, seed=1):
    async def main():
        plant = Plant(stack, folder, cluster.network)
        try:
            await scene(plant)
        finally:
            await asyncio.gather(*(node.close(0) for node in plant.nodes.values()))

    with Cluster(seed) as cluster:
        cluster.run(main(), 3600)
