"""Members of `vcube-ps` with journals, in virtual time. It runs on release 0.6.0 too."""

import asyncio
import itertools
import shutil

import causalcast
from causalcast import EvictedError
from causalcast.testing import Cluster
from tests.runtime.contract.scene import until


class Cube(dict):
    """The running groups by name. All subscribe to the topic `t`."""

    def __init__(self, names, folder, network):
        self.names = names
        self.network = network
        self.new_disks = (folder / str(number) for number in itertools.count())
        self.disks = {}
        self.events = {}
        self.readers = {}

    def open(self, name, host, **options):
        peers = {peer: f"{peer}:7400" for peer in self.names if peer != name}
        return causalcast.open(name, listen=f"{host}:7400", peers=peers, stack="vcube-ps", **options)

    async def start(self, names):
        for name in names:
            disk = self.disks.setdefault(name, next(self.new_disks))
            disk.mkdir(exist_ok=True)
            self[name] = await self.open(name, name, journal=disk / "journal").__aenter__()
            self.events[name] = []
            self.readers[name] = asyncio.create_task(self._read(self[name], self.events[name]))
        for name in names:
            await self[name].topic("t").subscribe()

    async def start_together(self, names):
        await asyncio.gather(*map(self.start, names))

    async def _read(self, group, events):
        try:
            async for event in group:
                events.append(event)
        except EvictedError as error:
            return error

    async def kill(self, name, *, wipe):
        self.network.divide({name: 1})
        disk = self.disks.pop(name)
        if not wipe:
            self.disks[name] = shutil.copytree(disk, next(self.new_disks))
        await self.pop(name).close(0)
        self.network.divide({})

    async def publish(self, name, numbers):
        for number in numbers:
            await self[name].topic("t").publish(b"%d" % number)
            await asyncio.sleep(0.3)

    async def agree_on_members(self):
        identities = {group.identity for group in self.values()}
        await until(lambda: all(set(group.members) == identities for group in self.values()))


def play_in(folder, scene, names, spare=""):
    async def main():
        cube = Cube(names + spare, folder, cluster.network)
        try:
            await cube.start(names)
            await asyncio.sleep(3)
            return await scene(cube)
        finally:
            await asyncio.gather(*(group.close(0) for group in cube.values()))

    with Cluster(1) as cluster:
        return cluster.run(main(), 1000)
