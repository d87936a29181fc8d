"""Members of `vcube-ps` or `locamu` in virtual time, whose events the test takes itself."""

import asyncio
import shutil

import causalcast
from causalcast.testing import Cluster

BOTH = ["vcube-ps", "locamu", "locamu(routed=true)"]


class TopicScene:
    """The members `r`, `r.a` and `r.b`, each with a journal."""

    names = ("r", "r.a", "r.b")

    def __init__(self, stack, folder, network):
        self.stack = stack
        self.folder = folder
        self.network = network
        self.addresses = {name: f"n{number}:7400" for number, name in enumerate(self.names)}
        self.groups = {}
        self.disks = {name: folder / name for name in self.names}

    async def start(self, name, **options):
        way = {"peers": {peer: at for peer, at in self.addresses.items() if peer != name}}
        if "locamu" in self.stack:
            way = {"join": [] if name == "r" else [self.addresses["r"]]}
        self.disks[name].mkdir(exist_ok=True)
        way |= {"stack": self.stack, "journal": self.disks[name] / "journal"}
        self.groups[name] = await causalcast.open(name, listen=self.addresses[name], **way | options).__aenter__()
        return self.groups[name]

    async def start_all(self, *topics, **options):
        groups = [await self.start(name, **options) for name in self.names]
        for group in groups:
            for topic in topics:
                await group.topic(topic).subscribe()
        return groups

    async def kill(self, name):
        """Keep the member's disk as it is now, so that the next start must replay the journal."""
        self.network.divide({self.addresses[name].partition(":")[0]: 1})
        self.disks[name] = shutil.copytree(self.disks[name], self.folder / f"{self.disks[name].name}+")
        await self.groups.pop(name).close(0)
        self.network.divide({})


def play(scene, stack, folder):
    async def main():
        members = TopicScene(stack, folder, cluster.network)
        try:
            await scene(members)
        finally:
            await asyncio.gather(*(group.close(0) for group in members.groups.values()))

    with Cluster(1) as cluster:
        cluster.run(main(), 3600)


async def numbers(topic, count):
    """Take messages until `count` have come or were named by gaps. Returns the counters of each kind."""
    got = []
    missed = []
    while len(got) + len(missed) < count:
        try:
            got.append((await anext(topic)).tag.counter)
        except causalcast.GapError as error:
            missed += [counter for gap in error.gaps for counter in range(gap.first, gap.last + 1)]
    return got, missed


async def drain(group):
    async for _ in group:
        pass
