"""Members of an overlay in virtual time, each a process that can be frozen or killed."""

import asyncio

import causalcast
from causalcast.testing import Cluster
from causalcast.virtual.network import Wire
from causalcast.virtual.process import VirtualMachine, VirtualProcess


class Peer:
    """One run of a member. It keeps the messages that it gets, and the gaps that it is told of."""

    def __init__(self, host):
        self.host = host
        self.process = VirtualProcess(VirtualMachine(host, None))
        self.messages = []
        self.gaps = []
        self.is_reading = asyncio.Event()
        self.is_reading.set()

    @property
    def payloads(self):
        return [message.payload for message in self.messages]

    def do(self, work):
        return asyncio.get_running_loop().create_task(work, context=self.process.context())

    def send(self, payload):
        return self.process.call(lambda: self.group.send(payload))

    async def read(self):
        try:
            async for event in self.group:
                if isinstance(event, causalcast.Delivered):
                    self.messages.append(event.message)
                self.gaps += getattr(event, "missed", ())
                await self.is_reading.wait()
        except causalcast.ApplyError as error:
            self.error = error


class Fleet:
    def __init__(self, cluster, stack):
        self.network = cluster.network
        self.stack = stack
        self.peers = []

    async def start(self, name, join=("seed",), host=None, with_options=lambda peer: {}, **options):
        peer = Peer(host or name)
        options = {"stack": self.stack, "join": [f"{each}:7400" for each in join]} | options | with_options(peer)
        peer.group = peer.process.call(lambda: causalcast.open(name, listen=f"{peer.host}:7400", **options))
        await peer.do(peer.group.__aenter__())
        peer.reader = peer.do(peer.read())
        self.peers.append(peer)
        return peer

    async def begin(self, *names, **options):
        peers = [await self.start(name, **options) for name in ("seed", *names)]
        await asyncio.sleep(2)
        return peers

    def apart(self, *hosts):
        """Cut these hosts off from the rest; without any, heal."""
        self.network.divide(dict.fromkeys(hosts, 1))

    def kill(self, peer):
        peer.process.alive = False
        self.network.end_process(peer.process, Wire.reset)
        peer.reader.cancel()
        peer.do(peer.group.close(0))


def play(story, stack, seed=1):
    async def whole(fleet):
        try:
            return await story(fleet)
        finally:
            for peer in fleet.peers:
                fleet.kill(peer)

    with Cluster(seed) as cluster:
        return cluster.run(whole(Fleet(cluster, stack)), timeout=10**5)
