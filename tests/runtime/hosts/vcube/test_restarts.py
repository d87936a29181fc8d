"""Members of the VCube stacks that are restarted, and the few connections of a large group."""

import asyncio
import shutil

import pytest

import causalcast
from causalcast.protocols import STACKS
from causalcast.protocols.vcube.state import CubeStack
from causalcast.protocols.vcube.vcube_ps import VCubePS
from harness.network import Network
from harness.ports import free_ports
from tests import clock
from tests.runtime.crowd import Listener

CUBES = [name for name, stack in STACKS.items() if isinstance(stack, CubeStack)]


async def until(condition):
    while not condition():
        await asyncio.sleep(0.1)


class Cube:
    def __init__(self, stack, names, folder, network):
        self.stack, self.folder, self.network = stack, folder, network
        self.ports = dict(zip(names, free_ports(len(names)), strict=True))
        self.apps = {}
        self.got = {name: [] for name in names}
        self.said = []

    async def start(self, *names, journal=True):
        for name in names:
            ports = self.network.ports or self.ports
            group = causalcast.open(
                name,
                listen=f"127.0.0.1:{self.ports[name]}",
                peers={peer: f"127.0.0.1:{port}" for peer, port in ports.items() if peer != name},
                stack=self.stack,
                journal=self.folder / name / "journal" if journal else None,
                durability="interval",
            )
            (self.folder / name).mkdir(exist_ok=True)
            self.apps[name] = app = Listener(await group.__aenter__())
            app.delivered = self.got[name]

    async def stop(self, *names):
        apps = [self.apps.pop(name) for name in names]
        await asyncio.gather(*(app.group.close() for app in apps))
        await asyncio.gather(*(app.finished() for app in apps))

    async def say(self, *names):
        for name in names:
            self.said.append((name, b"%d" % len(self.said)))
            await self.apps[name].group.broadcast(self.said[-1][1])

    async def agree(self):
        def has(name):
            return sorted((each.message.tag.origin, each.message.payload) for each in self.got[name])

        await until(
            lambda: all(has(name) == sorted(each for each in self.said if each[0] != name) for name in self.apps)
        )

    def connections(self):
        return {name: {link.peer for link in app.group.links() if link.connected} for name, app in self.apps.items()}

    async def silent(self, *names):
        await until(lambda: all({*app.group.status().silent} == {*names} for app in self.apps.values()))


@pytest.fixture
def play(tmp_path):
    async def run(scene, stack, names, proxied):
        async with asyncio.timeout(600), Network() as network:
            cube = Cube(stack, names, tmp_path, network)
            for name, port in cube.ports.items() if proxied else ():
                await network.add(name, port)
            try:
                await scene(cube)
            finally:
                await cube.stop(*cube.apps)

    return lambda scene, stack, names="abcdefgh", proxied=False: clock.run(run(scene, stack, names, proxied))


@pytest.mark.sampled(1)
@pytest.mark.parametrize("stack", CUBES)
def test_members_come_back_and_miss_nothing_and_keep_only_their_neighbours(play, stack, monkeypatch, limits):
    limits(UNUSED_S=4)

    async def scene(cube):
        await cube.start(*"abcdefgh")
        await cube.say(*"abcdefgh")
        await cube.agree()
        await asyncio.sleep(3)
        assert {len(peers) for peers in cube.connections().values()} == {3}
        await cube.say("a", "e")
        await cube.stop("e")
        await cube.say("a", "h")
        await cube.silent("e")
        await cube.say("b", "g")
        await cube.agree()
        # From here on a member comes back by replaying its inputs, as after a kill.
        monkeypatch.setattr("causalcast.runtime.hosts.recorder.Recorder.checkpoint", lambda _: None)
        await cube.stop("a")
        await cube.start("a", "e")
        await cube.say("e", "a", "f")
        await cube.agree()
        await cube.silent()
        await asyncio.sleep(10)
        assert {len(peers) for peers in cube.connections().values()} == {3}
        sizes = [entry for app in cube.apps.values() for entry in app.group.status().tables.items()]
        assert not any(size for table, size in sizes if table not in VCubePS.standing)

    play(scene, stack)


@pytest.mark.sampled(2)
@pytest.mark.parametrize("names", ["abc", "abcde"])
@pytest.mark.parametrize("disk", ["lost", "restored"])
def test_a_member_without_its_latest_journal_is_told_and_the_others_go_on(play, tmp_path, names, disk):
    async def scene(cube):
        await cube.start(*names)
        await cube.stop("c")
        if disk == "restored":
            shutil.copytree(tmp_path / "c", tmp_path / "old")
        else:
            (tmp_path / "old").mkdir()
        await cube.start("c")
        await cube.say("c")
        await cube.agree()
        await cube.stop("c")
        shutil.rmtree(tmp_path / "c")
        (tmp_path / "old").rename(tmp_path / "c")
        await cube.start("c")
        await cube.apps["c"].finished()
        assert "latest journal" in str(cube.apps["c"].eviction)
        await cube.stop("c")
        await cube.say("a", "b")
        await cube.agree()

    play(scene, "causal-aggregation", names)


def test_a_second_life_is_refused_by_members_that_never_met_the_first(play):
    async def scene(cube):
        await cube.start(*"abcdefgh")
        await asyncio.sleep(3)
        await cube.stop(*"hgfd")
        await cube.start("h", journal=False)
        await cube.apps["h"].finished()
        assert "was started again" in str(cube.apps["h"].eviction)

    play(scene, "causal-aggregation")


def test_a_job_ends_without_waiting_for_members_that_have_left(play, caplog):
    async def scene(cube):
        await cube.start(*"abcdefg", journal=False)
        await cube.say(*"abcdefg")
        await cube.agree()
        await cube.stop("a")
        await cube.say("g")
        await cube.agree()
        await cube.stop(*"bcdefg")

    play(scene, "causal-aggregation", "abcdefg")
    assert not [record.message for record in caplog.records if record.levelname == "WARNING"]


@pytest.mark.sampled(1)
@pytest.mark.parametrize("talker", "ab")
def test_after_a_long_cut_the_minority_is_out_although_it_had_missed_only_its_neighbours(play, limits, talker):
    limits(RESEND_FRAMES=40)

    async def scene(cube):
        await cube.start(*"abcdefgh")
        await asyncio.sleep(3)
        cut = [frozenset(("a", peer)) for peer in "bcdefgh"]
        cube.network.cut(cut)
        while not any("evicted" in (link.reason or "") for link in cube.apps[talker].group.links()):
            await cube.say(talker)
        await cube.stop(talker)
        await cube.start(talker)
        cube.network.heal(cut)
        await cube.apps["a"].finished()
        assert [name for name, app in cube.apps.items() if app.group.evicted] == ["a"]

    play(scene, "causal-aggregation", proxied=True)
