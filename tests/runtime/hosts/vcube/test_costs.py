"""On `vcube-ps`, a topic's work goes only to its subscribers, and yet a repair finds every last publication."""

import asyncio
import string

import pytest

from causalcast import Gap
from causalcast.protocols.vcube.messages import Missed, Notice, Since
from causalcast.protocols.vcube.recovery import expiry
from causalcast.protocols.vcube.recovery.repair import Repair
from causalcast.runtime.hosts.vcube.host import VCubeHost
from causalcast.testing import Cluster
from tests.runtime.contract.scene import got, named, until
from tests.runtime.cubes import play_in


def record_calls(monkeypatch, owner, name):
    """Return a list that gets the arguments of each later call."""
    calls = []
    original = getattr(owner, name)

    def recording(*arguments):
        calls.append(arguments)
        return original(*arguments)

    monkeypatch.setattr(owner, name, recording)
    return calls


def test_a_replacement_is_repaired_only_in_its_topics_and_among_neighbours(tmp_path, monkeypatch):
    async def scene(cube):
        for name in "ad":
            await cube[name].topic("other").subscribe()
        await cube.publish("a", [0])
        calls = record_calls(monkeypatch, VCubeHost, "send")
        await cube.kill("h", wipe=True)
        await cube.start("h")
        await asyncio.sleep(20)
        questions = [(peers, each) for host, peers, each in calls if host.name == "a" and type(each) is Since]
        asked = {(each.topic, peer) for peers, each in questions for peer in peers}
        assert asked == {(topic, neighbour) for topic in ("", "t") for neighbour in "bce"}

    play_in(tmp_path, scene, "abcdefgh")


def test_a_spare_name_is_owed_only_plain_broadcasts_and_its_start_repeats_no_subscription(tmp_path, monkeypatch):
    async def scene(cube):
        await cube["a"].topic("other").subscribe()
        await cube.publish("a", range(5))
        await cube["a"].broadcast(b"9")
        await asyncio.sleep(5)
        await cube.kill("a", wipe=False)
        await cube.start("a")
        await asyncio.sleep(5)
        assert sum(link.unacknowledged for group in cube.values() for link in group.links() if link.peer == "z") == 1
        calls = record_calls(monkeypatch, VCubeHost, "send")
        await cube.start("z")
        await asyncio.sleep(15)
        await cube.publish("a", [5])
        assert got(cube.events["z"])[0] == 9
        assert got(cube.events["z"])[-1] == 5
        assert {each.topic for _, _, each in calls if type(each) is Notice} == {"t"}

    play_in(tmp_path, scene, "abcd", spare="z")


def test_a_spare_name_that_starts_with_a_suffix_causes_no_repair_among_the_others(tmp_path, monkeypatch):
    async def scene(cube):
        await cube.kill("b", wipe=True)
        await cube.start("b")
        await asyncio.sleep(20)
        calls = record_calls(monkeypatch, VCubeHost, "send")
        await cube.start("z")
        await asyncio.sleep(20)
        await cube.publish("a", [1])
        assert cube["z"].identity != "z"
        assert got(cube.events["z"]) == [1]
        assert all("z" in (host.name, *peers) for host, peers, each in calls if type(each) is Since)

    play_in(tmp_path, scene, "abcd", spare="z")


def test_a_founder_that_starts_late_gets_a_broadcast_whose_forwarder_has_died(tmp_path):
    async def scene(cube):
        await cube["a"].broadcast(b"1")
        await asyncio.sleep(1)
        await cube.kill("c", wipe=True)
        await cube.start("d")
        await until(lambda: got(cube.events["d"]) == [1])

    play_in(tmp_path, scene, "abc", spare="d")


@pytest.mark.sampled(3)
@pytest.mark.parametrize("names", ["ab", "abcde"])
@pytest.mark.parametrize("expired", [0, 3])
@pytest.mark.parametrize("later", [0, 40])
def test_a_first_start_behind_a_partition_misses_only_what_has_expired(
    tmp_path, monkeypatch, limits, names, expired, later
):
    limits(RETAINED=4, PENDING_MESSAGES=8)
    monkeypatch.setattr(expiry, "AGE_PERIODS", 12)

    async def scene(cube):
        cube.network.divide({"z": 1})
        await cube.start("z")
        await cube.publish("a", range(expired))
        await asyncio.sleep(70 if expired else 0)
        for number in range(expired, 30):
            await cube.publish("ab"[number % 2], [number])
        await cube.kill("a", wipe=False)  # This also ends the partition.
        calls = record_calls(monkeypatch, VCubeHost, "send")
        await cube.start("a")
        await cube.publish("b", range(30, 30 + later))
        await until(lambda: 29 + later in got(cube.events["z"]), 60)
        assert got(cube.events["z"]) == list(range(expired, 30 + later))
        assert named(cube.events["z"], "missed") == ([Gap("a", 1, expired, "t")] if expired else [])
        copies = [int(each.publication.payload) for _, _, each in calls if type(each) is Missed]
        assert sorted(number for number in copies if number < 30) == list(range(expired, 30))

    play_in(tmp_path, scene, names, spare="z")


@pytest.mark.parametrize("names", ["ab", "abcde"])
def test_broadcasts_for_spare_names_are_bounded_and_hold_nobody_up(tmp_path, limits, names):
    limits(RESEND_FRAMES=20, RETAINED=4)

    async def scene(cube):
        for number in range(60):
            async with asyncio.timeout(0.1):
                await cube["a"].broadcast(b"%d" % number)
                await asyncio.sleep(0.05)
        await asyncio.sleep(5)
        assert got(cube.events["b"]) == list(range(60))
        assert not any(group.status().resend_bytes for group in cube.values())
        await cube.start("z")
        await until(lambda: got(cube.events["z"]) == [56, 57, 58, 59])
        assert named(cube.events["z"], "missed") == [Gap("a", 1, 56, "")]

    play_in(tmp_path, scene, names, spare="yz")


def test_spare_names_are_dialled_in_turn_and_a_far_one_is_found_at_once(tmp_path, monkeypatch):
    async def scene(cube):
        await asyncio.sleep(5)
        dials = record_calls(monkeypatch, cube.network, "connect")
        await asyncio.sleep(10)
        assert 0 < len(dials) / len(cube) / 10 < 6
        starting = asyncio.create_task(cube.start("z"))
        await until(lambda: "z" in cube["0"].reachable(), 4)
        await starting

    play_in(tmp_path, scene, "01", spare=string.digits[2:] + string.ascii_lowercase)


def test_the_end_of_a_period_passes_idle_topics_by(tmp_path, monkeypatch):
    async def scene(cube):
        await cube["a"].topic("idle").subscribe()
        await cube.publish("a", [0])
        calls = record_calls(monkeypatch, expiry, "age")
        await asyncio.sleep(10)
        assert {topic.name for topic, *_ in calls} == {"t"}

    play_in(tmp_path, scene, "ab")


def test_a_flush_examines_only_the_topics_with_unacknowledged_messages(monkeypatch):
    async def publish(bus, topics):
        for topic in topics:
            await bus.publish(topic, b"")
        await bus.flush()

    with Cluster(1) as cluster:
        buses = [cluster.bus(name, stack="vcube-ps") for name in "ab"]
        cluster.run(publish(buses[0], [f"t{number}" for number in range(200)]))
        calls = record_calls(monkeypatch, Repair, "is_under_way")
        cluster.run(publish(buses[0], ["new"]))
        assert 0 < len(calls) < 20


@pytest.mark.parametrize("publisher_then", ["stays", "unsubscribes", "is replaced"])
@pytest.mark.parametrize("is_forwarder_known", [False, True])
def test_a_last_publication_that_has_died_with_its_forwarder_arrives(tmp_path, is_forwarder_known, publisher_then):
    async def scene(cube):
        for name in "abd" + "c" * is_forwarder_known:
            await cube[name].topic("u").subscribe()
        await cube.kill("d", wipe=False)
        await asyncio.sleep(8)
        await cube["c"].topic("u").subscribe()
        await cube["a"].topic("u").publish(b"1")
        await asyncio.sleep(1)
        if publisher_then == "unsubscribes":
            for name in "ab":
                await cube[name].topic("u").unsubscribe()
            await asyncio.sleep(1)
        replaced = "ac" if publisher_then == "is replaced" else "c"
        for name in replaced:
            await cube.kill(name, wipe=True)
        await cube.start(replaced)
        await cube.start("d")
        await asyncio.sleep(30)
        assert (got(cube.events["d"]), named(cube.events["d"], "missed")) == ([1], [])

    # A topic that was left is retained only while some name is suspected.
    play_in(tmp_path, scene, "abcd", spare="z")
