"""Members of `vcube-ps` that lose their disk, their backlog or their name, in virtual time."""

import asyncio
import itertools
import shutil
from types import SimpleNamespace

import pytest

import causalcast
from causalcast import EvictedError, Gap, JoinError, LastHolderError, Lost
from causalcast.protocols.pubsub import topic
from causalcast.protocols.pubsub.vcube_ps import VCubePS
from causalcast.runtime.hosts.vcube import claim
from causalcast.runtime.hosts.vcube.founders import Founders
from causalcast.runtime.hosts.vcube.messages import Holder, Holders
from causalcast.runtime.limits import HELLO_LIMIT
from causalcast.testing import Cluster
from tests.runtime.contract.scene import got, named, until
from tests.runtime.internals import host_of

SIZES = pytest.mark.parametrize("names", ["abc", "abcde"])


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


@pytest.fixture
def play(tmp_path):
    def run(scene, names, spare=""):
        async def main():
            cube = Cube(names + spare, tmp_path, cluster.network)
            try:
                await cube.start(names)
                await asyncio.sleep(3)
                await scene(cube)
            finally:
                await asyncio.gather(*(group.close(0) for group in cube.values()))

        with Cluster(1) as cluster:
            cluster.run(main(), 1000)

    return run


@SIZES
def test_a_name_is_taken_over_twice_although_the_clock_goes_back_and_all_journals_replay(play, names, monkeypatch):
    async def scene(cube):
        identities = ["b"]
        for number, now in enumerate((1e12, 0)):
            monkeypatch.setattr(claim, "time", SimpleNamespace(time=lambda now=now: now))
            await cube.kill("b", wipe=True)
            await cube.start("b")
            await cube.publish("b", [number])
            identities.append(cube["b"].identity)
            assert cube.events["b"][0].joined == (identities[-1],)
        await until(lambda: got(cube.events["c"]) == [0, 1])
        assert named(cube.events["c"], "evicted") == identities[:2]
        assert named(cube.events["c"], "joined") == identities[1:]
        for name in names:
            await cube.kill(name, wipe=False)
            await cube.start(name)
        await cube.publish("a", [2])
        await until(lambda: got(cube.events["b"]) == [2])
        await cube.agree_on_members()
        assert identities[-1] in cube["a"].reachable()

    play(scene, names)


@SIZES
def test_a_stray_process_never_evicts_the_healthy_holder_of_its_name(play, names):
    async def scene(cube):
        with pytest.raises(JoinError, match="still hears another b"):
            await cube.open("b", "stray").__aenter__()
        cube.network.divide({"stray": 1})
        async with cube.open("b", "stray") as stray:
            cube.network.divide({})
            await until(lambda: stray.evicted)
        await cube.publish("b", [1])
        await until(lambda: got(cube.events["a"]) == [1])
        assert not any(group.evicted for group in cube.values())

    play(scene, names)


@SIZES
def test_a_replacement_that_has_reached_nobody_gets_its_publications_back(play, names):
    async def scene(cube):
        await cube.kill("b", wipe=True)
        cube.network.divide({"b": 1})
        await cube.start("b")
        await cube.publish("b", range(3))
        cube.network.divide({})
        assert "any of its 3 publications" in str(await cube.readers["b"])
        assert [int(each.payload) for each in cube.events["b"] if isinstance(each, Lost)] == [0, 1, 2]
        await cube["b"].close()
        await cube.start("b")
        await cube.publish("b", [3])
        await until(lambda: got(cube.events["a"]) == [3])

    play(scene, names)


@SIZES
@pytest.mark.parametrize(("lone", "successor"), ["bc", "cb"])
def test_a_successor_that_has_not_heard_of_a_name_lets_nobody_use_it_again(play, names, lone, successor, monkeypatch):
    async def scene(cube):
        await cube.publish(lone, range(2))
        await cube.kill(lone, wipe=True)
        await cube.kill(successor, wipe=True)
        cube.network.divide({lone: 1})
        await cube.start(lone)
        new_epoch = claim.Claim.new_epoch

        def change_sides(answers):
            cube.network.divide({lone: 1, successor: 2})
            return new_epoch(answers)

        with monkeypatch.context() as patch:
            patch.setattr(claim.Claim, "new_epoch", change_sides)
            await cube.start(successor)
        await cube.publish(lone, range(2, 5))
        cube.network.divide({lone: 1, successor: 1})
        await until(cube.readers[lone].done)
        assert [int(each.payload) for each in cube.events[lone] if isinstance(each, Lost)] == [2, 3, 4]
        await cube[lone].close()
        await cube.start(lone)
        cube.network.divide({})
        await cube.agree_on_members()
        await cube.publish(lone, [5])
        await until(lambda: got(cube.events["a"]) == [0, 1, 5])

    play(scene, names)


@SIZES
@pytest.mark.parametrize("replaced", [1, 2])
@pytest.mark.parametrize("survivor", [0, -1])
def test_the_successors_in_a_second_group_never_mix_it_with_the_first(play, names, replaced, survivor):
    old = names[survivor]
    others = names.replace(old, "")

    async def scene(cube):
        await cube.publish(others[0], range(2))
        await cube.kill(old, wipe=False)
        for name in others:
            await cube.kill(name, wipe=True)
        await cube.start(others)
        await cube.publish(others[0], range(2, 6))
        for name, wipe in itertools.product(others[-replaced:], [True, False]):
            await cube.kill(name, wipe=wipe)
            await cube.start(name)
        await cube.start(old)
        for name in others:
            await until(cube.readers[name].done)
            await cube.pop(name).close()
        assert "founded twice" in str(await cube.readers[others[-1]])
        await cube.start(others)
        await cube.agree_on_members()
        await cube.publish(others[0], [6])
        await until(lambda: 6 in got(cube.events[old]))
        assert set(got(cube.events[old])) <= {0, 1, 6}

    play(scene, names)


def test_a_successor_passes_the_founders_on_to_one_that_it_had_met_before(play, monkeypatch):
    async def scene(cube):
        new_epoch = claim.Claim.new_epoch

        def part_from_the_founder(answers):
            cube.network.divide({"a": 1})
            return new_epoch(answers)

        monkeypatch.setattr(claim.Claim, "new_epoch", part_from_the_founder)
        for name in "bc":
            await cube.kill(name, wipe=True)
        await cube.start("b")
        await cube.start("c")
        await asyncio.sleep(5)
        assert cube["c"].identity in cube["b"].reachable()
        assert not any(host_of(cube["c"]).founders)
        cube.network.cut("a", "c")
        cube.network.cut("c", "a")
        cube.network.divide({})
        await until(lambda: host_of(cube["c"]).founders == host_of(cube["a"]).founders)

    play(scene, "abc")


def test_gossip_about_another_incarnation_of_the_same_epoch_is_reported(play, caplog):
    async def scene(cube):
        host_of(cube["a"]).say(("c",), Holders({"b": Holder(epoch=0, incarnation=1, fate="")}))
        await until(lambda: "members have met two incarnations of b" in caplog.text)

    play(scene, "abc")


@pytest.mark.parametrize("size", [2, 512, 513, 1_024, 2_048, 4_096])
def test_the_founders_of_any_group_fit_into_a_hello_and_the_smaller_group_yields(size):
    first = Founders.of([2**62 + slot for slot in range(size)])
    second = Founders.of([0, 2**62 + 2, *[0] * (size - 2)])
    unknown = Founders.decode(b"", size)
    assert len(first.encode()) <= HELLO_LIMIT / 2
    assert Founders.decode(first.encode(), size) == unknown.completed_by(first) == first.completed_by(second) == first
    assert (first.disputed_slot(second), first.disputed_slot(unknown)) == (1, None)
    assert (first.yields_to(second), second.yields_to(first)) == (False, True)


@SIZES
@pytest.mark.parametrize("end", ["left", "evicted"])
def test_an_end_reaches_a_member_that_was_away_and_frees_the_name(play, names, end):
    async def scene(cube):
        await cube.kill("c", wipe=False)
        if end == "left":
            await cube["b"].leave()
        else:
            cube["a"].evict("b")
            assert "was evicted" in str(await cube.readers["b"])
        await cube.pop("b").close()
        await cube.start("c")
        await cube.agree_on_members()
        await until(lambda: named(cube.events["c"], end) == ["b"])
        await cube.start("b")
        await cube.agree_on_members()
        assert cube["b"].identity != "b"

    play(scene, names)


def test_a_leave_needs_the_answer_of_a_subscriber(play):
    async def scene(cube):
        await cube["a"].topic("t").unsubscribe()
        await asyncio.sleep(1)
        await cube.kill("c", wipe=False)
        await cube.publish("b", [1])
        with pytest.raises(LastHolderError):
            await cube["b"].leave()
        await cube.start("c")
        await cube["b"].leave()
        assert got(cube.events["c"]) == [1]

    play(scene, "abc", spare="d")


def test_what_a_dead_forwarder_had_is_sent_again_once(play, monkeypatch):
    kinds = []
    receive = VCubePS.receive

    def counting(self, sender, message):
        kinds.append(type(message).__name__)
        receive(self, sender, message)

    monkeypatch.setattr(VCubePS, "receive", counting)

    async def scene(cube):
        await cube.kill("d", wipe=False)
        await asyncio.sleep(8)
        await cube.publish("a", range(3))
        await cube.kill("c", wipe=True)
        await cube.start("d")
        await cube.publish("a", [3])
        await until(lambda: got(cube.events["d"]) == [0, 1, 2, 3])
        await asyncio.sleep(20)
        assert kinds.count("Missed") == 3

    play(scene, "abcd")


@pytest.mark.parametrize("returns", [True, False])
def test_a_cause_that_only_a_silent_member_has_is_awaited_for_a_minute_and_then_named_in_a_gap(play, returns):
    async def scene(cube):
        await cube.kill("b", wipe=False)
        await asyncio.sleep(10)
        await cube.publish("a", [0])
        await asyncio.sleep(400)  # c no longer retains it, so the only copy waits on the link from a to b
        await cube.kill("a", wipe=False)
        await cube.start("b")
        await asyncio.sleep(10)
        await cube.publish("c", [1])
        await asyncio.sleep(60)
        events = cube.events["b"]
        assert (got(events), named(events, "missed")) == ([], [])
        if returns:
            await cube.start("a")
        await asyncio.sleep(30)
        assert got(events) == ([0, 1] if returns else [1])
        assert named(events, "missed") == ([] if returns else [Gap("a", 1, 1, "t")])

    play(scene, "abc")


@SIZES
def test_a_backlog_costs_messages_and_never_a_member(play, names, limits, monkeypatch):
    limits(RESEND_FRAMES=20)
    monkeypatch.setattr(topic, "RETAINED", 4)

    async def scene(cube):
        cube.network.divide({"c": 1})
        await asyncio.sleep(8)
        await cube.publish("a", range(60))
        assert "c" in cube["a"].status().silent
        cube.network.divide({})
        await until(lambda: "has missed in 't'" in cube["c"].status().waiting and cube["c"].status().pending == 4)
        await until(lambda: got(cube.events["c"]) == [56, 57, 58, 59])
        assert [(gap.first, gap.last) for gap in named(cube.events["c"], "missed")] == [(1, 56)]

    play(scene, names)


@SIZES
def test_a_spare_name_holds_nobody_up_and_can_start_later(play, names, limits):
    limits(RESEND_FRAMES=20)

    async def scene(cube):
        await cube.publish("a", range(40))
        cube.network.latency_s["a", "b"] = 0.1
        for number in range(100):
            await cube["a"].topic("t").publish(b"%d" % number)
        await until(lambda: len(got(cube.events["b"])) == 140, 2)
        await cube.start("z")
        await cube.publish("a", [-1])
        await until(lambda: got(cube.events["z"])[-1:] == [-1])

    play(scene, names, spare="z")
