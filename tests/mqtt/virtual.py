"""Trees of MQTT nodes with real journals and session files, on the network and in the time of a `Cluster`."""

import asyncio
import contextlib
import random

from causalcast.mqtt.auth.access import MqttAccess
from causalcast.mqtt.directory import interest_of
from causalcast.mqtt.messages import HERE, UP
from causalcast.mqtt.server import MqttServer
from causalcast.mqtt.settings import MqttPort, MqttSettings
from causalcast.runtime.api.internals import GroupInternals
from causalcast.runtime.api.opening import open_member
from causalcast.testing import Cluster
from causalcast.virtual.disk import Disk
from causalcast.virtual.network import Wire
from causalcast.virtual.process import VirtualMachine, VirtualProcess
from harness.mqtt_packets import connect, framed
from tests.mqtt.nodes import RawClient, parse_publish

SETTINGS = MqttSettings([MqttPort("", 1883)], [(b"up/#", UP), (b"local/#", HERE)])


class PoweredDisk(Disk):
    sync_count = 0

    def sync(self, descriptor, now_s):
        """No machine loses power here, and following what is durable would take a third of the time."""
        self.sync_count += 1


class VirtualNode:
    """A machine whose host name is the node's name."""

    stack = "locamu"
    port = 7400

    def __init__(self, name, folder, network, files):
        self.name = name
        self.network = network
        self.machine = VirtualMachine(name, PoweredDisk(folder / name, random.Random(name)))
        self.contact = name.rpartition(".")[0]
        self.files = files
        self.settings = SETTINGS
        self.process = None
        self.clients = []
        network.site_hosts.add(name)

    async def serve(self):
        journal = self.machine.disk.folder / "journal"
        options = {"join": [f"{self.contact}:7400"] if self.contact else [], "journal": journal, "redeliver": True}
        while True:
            interest = interest_of(self.settings.prefix)
            group = open_member(
                self.name, listen=f"{self.name}:{self.port}", stack=self.stack, interest=interest, **options
            )
            async with group:
                self.group = group
                self.server = MqttServer(group, self.settings, MqttAccess(*self.files), journal)
                await self.server.run()
            if not self.server.must_rejoin:
                return
            self.server = None
            options["join"] = GroupInternals(group).set_journal_aside()

    def launch(self):
        self.server = None
        self.process = VirtualProcess(self.machine)
        self.task = asyncio.create_task(self.serve(), context=self.process.context())

    async def start(self):
        self.launch()
        while not (self.server and self.server.is_serving.is_set()):
            assert not self.task.done(), self.task.result()
            await asyncio.sleep(0.01)
        return self

    async def stop(self, *, kill=False):
        assert not self.task.done(), self.task.result()
        self.task.cancel()
        if not kill:
            await asyncio.wait([self.task])
        self.end()

    def end(self):
        self.process.alive = False
        self.network.end_process(self.process, Wire.reset)
        self.machine.disk.remount()
        self.process = None

    async def replace(self):
        await self.stop(kill=True)
        self.machine.disk.restore({})
        self.contact = self.contact or "hq.hub"
        await self.start()

    async def dial(self):
        self.clients.append(RawClient(*await asyncio.open_connection(self.name, 1883)))
        return self.clients[-1]

    async def client(self, name, *patterns, **options):
        """Raises `OSError` if the node does not answer."""
        client = await self.dial()
        if (answer := await client.ask(connect(name, **options))) is None:
            raise ConnectionResetError
        client.connack = answer[1]
        if patterns:
            await client.subscribe(*patterns, options=1)
        return client

    async def retained(self, pattern=b"#", **options):
        """What a new subscriber gets."""
        client = await self.client("", clean=True, **options)
        await client.subscribe(pattern, options=0)
        client.send(framed(0xC0))
        values = {}
        while (packet := await client.read())[0] != 0xD0:
            got = parse_publish(*packet)
            values[got.topic] = got.payload
        client.writer.close()
        return values


def simulate(scene, folder, names, seed=1, files=(), settings=None):
    """Run `scene` with the network and the started nodes, and return its result.

    `files` are those of `MqttAccess`. `settings` has, by name of a node, what it has beside `SETTINGS`.
    """

    async def main():
        try:
            for node in nodes:
                await node.start()
            await asyncio.sleep(3)
            return await scene(cluster.network, *nodes)
        finally:
            for node in nodes:
                for client in node.clients:
                    client.writer.close()
                if node.process is not None:
                    await node.stop()
            await asyncio.sleep(10)

    with contextlib.ExitStack() as exits, Cluster(seed, time_of_day=1_800_000_000) as cluster:
        nodes = [VirtualNode(name, folder, cluster.network, files) for name in names]
        for node in nodes:
            node.settings = SETTINGS._replace(**(settings or {}).get(node.name, {}))
            exits.callback(node.machine.disk.close)
        return cluster.run(main(), 3600)
