"""Members of a simulated cluster that take all their events."""

import asyncio
import random

from causalcast import Delivered, MembershipChanged

noise = random.Random(1).randbytes


class Takers:
    """Members that take all their events, and note when."""

    def __init__(self, cluster, names="abc", **options):
        self.cluster = cluster
        self.now = cluster.network.loop.time
        self.got = {name: {} for name in names}
        self.silent = set()
        for name in names:
            cluster.group(name, **options)
            self.follow(name)
        cluster.settle()

    def follow(self, name):
        async def take(group):
            async for event in group:
                if isinstance(event, Delivered):
                    self.got[name][event.message.tag.origin, event.message.tag.counter] = self.now()
                elif isinstance(event, MembershipChanged):
                    self.silent.update(event.silent)

        task = self.cluster.network.loop.create_task(take(self.cluster[name]))
        task.add_done_callback(lambda done: done.cancelled() or done.exception())

    def restart(self, name):
        self.cluster.restart(name)
        self.follow(name)

    def cut(self, one, other):
        self.cluster.cut(one, other)
        self.cluster.cut(other, one)

    def send(self, senders, count, size=10, every_s=0.1):
        """Return the time at which each message was sent."""

        async def sending():
            sent = {}
            for _ in range(count):
                for name in senders:
                    sent[name, (await self.cluster[name].broadcast(noise(size))).counter] = self.now()
                await asyncio.sleep(every_s)
            return sent

        return self.cluster.run(sending())

    def longest_delay(self, sent, receiver):
        return max(self.got[receiver].get(dot, float("inf")) - at for dot, at in sent.items() if dot[0] != receiver)
