"""What members of VCube-PS make up for when a link ends or reopens, and whom they count on meanwhile."""

import asyncio
from unittest import mock

import causalcast
from causalcast.runtime.api.internals import GroupInternals
from causalcast.runtime.envelope import SINGLE
from causalcast.runtime.hosts.durable.host import DurableHost
from causalcast.runtime.hosts.vcube.host import VCubeHost
from causalcast.runtime.hosts.vcube.messages import FramesLost
from causalcast.testing import Cluster
from tests.runtime.cubes import play_in
from tests.runtime.internals import group_of, host_of, pubsub_topics, send_envelope


def test_a_repair_asks_no_evicted_member(tmp_path):
    async def scene(cube):
        await cube.publish("a", [1])
        await cube.kill("a", wipe=True)
        cube["c"].evict("a")
        topic = pubsub_topics(cube["c"])["t"]
        host = host_of(cube["c"])
        host.pubsub.repairer.ask_all_members(topic)
        assert topic.repair.due == [host.roster.slot("b")]

    play_in(tmp_path, scene, "abc")


def test_a_successor_inherits_no_subscription(tmp_path):
    async def scene(cube):
        inventory = host_of(cube["a"]).pubsub.inventory
        assert "b" in inventory.subscribers("t")
        await cube.kill("b", wipe=True)
        cube["b"] = await cube.open("b", "b").__aenter__()
        await cube.agree_on_members()
        assert "b" not in inventory.subscribers("t")

    play_in(tmp_path, scene, "ab")


def test_a_restarted_member_closes_a_used_name_before_its_first_greeting(tmp_path, monkeypatch):
    """Otherwise its news of the eviction could end the founder that has this name in another group."""
    start = DurableHost.start
    entries = []

    async def listen(host):
        entries.append(host.succession.founders.at(host.roster.slot("w")))
        await start(host)

    async def scene(cube):
        cube["a"].evict("w")
        await cube["a"].commit()
        await cube.kill("a", wipe=False)
        monkeypatch.setattr(DurableHost, "start", listen)
        cube["a"] = await cube.open("a", "a", journal=cube.disks["a"] / "journal").__aenter__()
        assert [*map(bool, entries)] == [True]

    play_in(tmp_path, scene, "ab", spare="w")


def test_a_member_that_was_never_met_acknowledges_nothing():
    async def main():
        peers = {name: f"{name}:7400" for name in "bcd"}
        group = await causalcast.open("a", listen="a:7400", peers=peers, stack="vcube-ps").__aenter__()
        await group.broadcast(b"1")
        has_unacknowledged = host_of(group).departure.has_unacknowledged
        await group.close(0)
        return has_unacknowledged

    with Cluster(1) as cluster:
        assert cluster.run(main())


def test_a_flush_takes_every_member_for_a_subscriber_until_a_repair_has_ended(monkeypatch):
    """The lost frames may have had a subscription."""

    async def main(bus):
        host = host_of(group_of(bus))
        with monkeypatch.context() as patch:
            patch.setattr(type(host.pubsub.inventory), "repairing", lambda _, among=("t",): [*among])
            await bus.publish("t", b"1")
            flushing = asyncio.create_task(bus.flush())
            await asyncio.sleep(1)
            assert (flushing.done(), set(host.departure.recipients)) == (False, {"b"})
        await flushing

    with Cluster(1) as cluster:
        for name in "ab":
            cluster.bus(name, stack="vcube-ps")
        cluster.run(main(cluster["a"]))


def test_the_holder_of_an_evicted_name_is_told_of_lost_frames_although_its_link_has_carried_none(tmp_path):
    async def scene(cube):
        cube["a"].evict("w")
        with mock.patch.object(VCubeHost, "send", autospec=True, side_effect=VCubeHost.send) as send:
            await cube.start("w")
        assert mock.call(host_of(cube["a"]), ("w",), FramesLost()) in send.call_args_list

    play_in(tmp_path, scene, "ab", spare="w")


def test_a_publication_in_an_open_batch_counts_as_unacknowledged():
    async def main(bus):
        group = group_of(bus)
        departure = host_of(group).departure
        assert not departure.has_unacknowledged
        batch = mock.Mock(end=lambda: send_envelope(bus, "t", SINGLE, 1, b"1"))
        assert GroupInternals(group).open_grant(batch, None)
        assert departure.has_unacknowledged

    with Cluster(1) as cluster:
        for name in "ab":
            cluster.bus(name, stack="vcube-ps")
        cluster.run(main(cluster["a"]))
