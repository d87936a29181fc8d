"""With `echo`, a member's own messages come among its events, so that one loop can write its database."""

import asyncio
import errno
import random
from unittest import mock

import pytest

import causalcast
from causalcast import Delivered, Message
from causalcast.runtime.journal import tail, writer
from causalcast.testing import Cluster
from tests.clock import until
from tests.effort import SEED

STACKS = ["tcb-dynamic", "tcb", "vcube-ps", "locamu", "locamu(routed=true)"]
NAMES = ["london", "paris", "tokyo"]


async def delivered(group):
    while not isinstance(event := await anext(group), Delivered):
        pass
    return event


class Site:
    """The manual's site, with an asynchronous driver. Each comment answers the last one in its author's database."""

    def __init__(self, cluster, name, chance):
        self.cluster = cluster
        self.name = name
        self.chance = chance
        self.database = {}
        self.confirmed = {}
        self.orphans = []
        self.tasks = []

    async def start(self, *, posts):
        group = self.cluster[self.name]
        self.tasks = [asyncio.create_task(self.store(group))]
        if posts:
            self.tasks += [asyncio.create_task(self.post(group)) for _ in range(2)]

    async def kill(self):
        self.cluster.kill(self.name)
        await self.cancel(self.tasks)

    async def cancel(self, tasks):
        for task in tasks:
            assert task.cancel(), task.exception()

    async def store(self, group):
        async for event in group:
            if isinstance(event, Delivered):
                await asyncio.sleep(self.chance.random() / 100)
                if (parent := event.message.payload.decode()) and parent not in self.database:
                    self.orphans.append(event.message.id)
                self.database.setdefault(event.message.id, parent)
            group.done()

    async def post(self, group):
        while True:
            await asyncio.sleep(self.chance.random() / 5)
            parent = next(reversed(self.database), "")
            tag = await group.broadcast(parent.encode())
            await group.commit()
            self.confirmed[Message(b"", tag).id] = parent


@pytest.mark.sampled(4)
@pytest.mark.parametrize("stable", [True, False])
@pytest.mark.parametrize("stack", STACKS)
def test_sites_that_are_killed_while_they_write_end_with_equal_databases(stack, stable):
    chance = random.Random(SEED)
    with Cluster(seed=SEED) as cluster:
        for name in NAMES:
            cluster.group(name, stack=stack, redeliver=True, echo=True, stable=stable)
        sites = [Site(cluster, name, chance) for name in NAMES]
        for site in sites:
            cluster.run(site.start(posts=True))
        for site in 2 * sites:
            cluster.advance(0.5 + chance.random())
            cluster.run(site.kill())
            cluster.restart(site.name)
            cluster.run(site.start(posts=True))
        for site in sites:
            cluster.run(site.cancel(site.tasks[1:]))
        cluster.advance(30)
    for site in sites:
        assert len(site.confirmed) > 30
        assert site.confirmed.items() <= site.database.items()
        assert (site.database, site.orphans) == (sites[0].database, [])


@pytest.mark.parametrize("stack", STACKS)
def test_an_own_message_comes_in_its_causal_place_and_is_marked_only_when_it_comes_again(stack):
    with Cluster(seed=1) as cluster:
        other = cluster.group("london", stack=stack, send_only=True)
        site = cluster.group("paris", stack=stack, redeliver=True, echo=True)

        async def read(count):
            return [(event.message.payload, event.again) for event in [await delivered(site) for _ in range(count)]]

        async def scene():
            for text in (b"question", b"concurrent"):
                await other.broadcast(text)
            await asyncio.sleep(5)
            assert await read(1) == [(b"question", False)]
            for text in (b"answer", b"postscript"):
                await site.broadcast(text)
            site.done()
            assert await read(1) == [(b"answer", False)]
            aiter(site)
            assert await read(3) == [(b"answer", True), (b"postscript", False), (b"concurrent", False)]

        cluster.run(scene())


@pytest.mark.parametrize("durability", ["every-message", "interval"])
def test_an_own_message_comes_only_once_it_is_on_the_disk(durability, tmp_path, limits):
    limits(writer, RETRY_S=0.001)
    options = {"journal": tmp_path / "a", "redeliver": True, "echo": True, "durability": durability}

    async def main():
        async with causalcast.open("a", listen="127.0.0.1:0", **options) as site:
            reading = asyncio.create_task(delivered(site))
            with mock.patch.object(tail, "sync_data", side_effect=OSError(errno.EIO, "the disk fails")):
                site.send(b"own")
                await until(lambda: site.status().obstacle_kind == "disk")
                assert not reading.done()
            event = await reading
            assert (event.message.payload, event.again) == (b"own", False)

    asyncio.run(main())


def test_a_threaded_program_gets_its_own_message(tmp_path):
    group = causalcast.open("a", listen="127.0.0.1:0", journal=tmp_path / "a", redeliver=True, echo=True)
    with causalcast.SyncGroup(group) as member:
        tag = member.broadcast(b"own")
        event = next(each for each in member if isinstance(each, Delivered))
        assert (event.message.payload, event.message.tag, event.again) == (b"own", tag, False)
        member.done(event)


def test_echo_needs_redeliver(tmp_path):
    with pytest.raises(ValueError, match="give redeliver=True too"):
        causalcast.open("a", listen="127.0.0.1:0", journal=tmp_path / "a", echo=True)
