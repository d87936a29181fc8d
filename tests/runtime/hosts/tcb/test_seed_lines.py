"""The only seed restarts, and joins through a member that it cannot dial."""

import asyncio
import contextlib
import itertools
from collections import Counter

import pytest

import causalcast
from causalcast import Delivered
from causalcast.runtime.limits import STATE_CHUNK_BYTES
from causalcast.testing import Cluster
from tests.clock import until


class Deployment:
    """The seed `a`, and members behind NAT. All count the messages in a replicated state."""

    def __init__(self, network, folder):
        self.network = network
        self.groups = {}
        self.got = Counter()
        self._folder = folder
        self._readers = []

    def open(self, name):
        def apply(message):
            group.state[f"{message.tag.origin} {message.tag.counter}"] = message.payload

        journal = self._folder / name if self._folder and name != "a" else None
        group = causalcast.open(name, listen=f"{name}:7400", join=["a:7400"], apply=apply, journal=journal)
        self.groups[name] = group
        return group

    async def start(self, name):
        group = await self.open(name).__aenter__()
        self._readers.append(asyncio.create_task(self._read(group)))
        return group

    async def _read(self, group):
        with contextlib.suppress(causalcast.EvictedError):
            async for event in group:
                self.got[group.name] += isinstance(event, Delivered)

    async def outlive_the_seed(self, names, payloads=(b"old",)):
        self.network.dial_only.update(names)
        for name in ("a", *names):
            await self.start(name)
        for payload in payloads:
            await self.groups["b"].broadcast(payload)
        await asyncio.sleep(5)
        await self.groups.pop("a").close()
        await asyncio.sleep(5)

    async def check_one_group(self):
        seed = self.groups["a"]
        assert {group.id for group in self.groups.values()} == {seed.id}
        for group in self.groups.values():
            await group.broadcast(b"new")
        await asyncio.sleep(90)
        identities = {group.identity for group in self.groups.values()}
        for group in self.groups.values():
            assert dict(group.state) == dict(self.groups["b"].state)
            assert [*group.state.values()].count(b"new") == len(self.groups)
            assert set(group.members) == identities
            assert not group.status().conflict


def play(story, folder=None):
    async def main():
        deployment = Deployment(cluster.network, folder)
        try:
            return await story(deployment)
        finally:
            await asyncio.gather(*(group.close(0) for group in deployment.groups.values()))

    with Cluster(1) as cluster:
        return cluster.run(main(), 1000)


@pytest.mark.parametrize("has_journals", [False, True])
@pytest.mark.parametrize("names", ["b", "bc"])
def test_the_seed_joins_with_the_whole_state(names, has_journals, tmp_path):
    async def story(deployment):
        await deployment.outlive_the_seed(names, [bytes(STATE_CHUNK_BYTES // 2)] * 7)
        await deployment.start("a")
        await deployment.check_one_group()

    play(story, tmp_path if has_journals else None)


def play_with_a_fault_at_each_write(strike):
    """Play the seed's join once for each write between the two members, and call `strike` at that write."""

    async def story(deployment):
        await deployment.outlive_the_seed("b")
        starting = asyncio.create_task(deployment.start("a"))
        writes = itertools.count()
        struck = []

        def observe(*_):
            if next(writes) == step and not starting.done():
                struck.append(asyncio.get_running_loop().call_soon(strike, deployment, starting))

        deployment.network.observer = observe
        await asyncio.wait([starting])
        if starting.cancelled():
            deployment.network.divide({})
            await asyncio.sleep(1)
            starting = asyncio.create_task(deployment.start("a"))
        await starting
        await deployment.check_one_group()
        member = deployment.groups["b"]
        await until(lambda: all(link.connected for link in member.links()))
        return bool(struck)

    for step in itertools.count():
        if not play(story):
            assert step > 20
            return


def test_the_seed_joins_at_whichever_write_the_connections_break():
    play_with_a_fault_at_each_write(lambda deployment, _: deployment.network.reset("a", "b"))


def test_the_next_seed_joins_at_whichever_write_the_first_is_killed():
    def kill(deployment, starting):
        if starting.cancel():
            deployment.network.divide({"a": 1})

    play_with_a_fault_at_each_write(kill)
