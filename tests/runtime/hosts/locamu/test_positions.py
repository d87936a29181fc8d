"""Who gets a position in a tree, who learns that it has lost one, and what a node counts as safe when it ends."""

import asyncio

import pytest

import causalcast
from causalcast.testing import Cluster
from causalcast.virtual.bottleneck import Bottleneck
from tests.runtime.contract.scene import until
from tests.runtime.internals import group_of, host_of
from tests.runtime.plant import TOPIC, play

LINE = ("r", "r.a", "r.a.b")


def test_a_joiner_says_whose_first_report_it_waits_for(tmp_path):
    async def scene(plant):
        await plant.start(*LINE[:2])
        plant.network.stall("r", "r-a-b", 100)
        plant.network.stall("r-a", "r", 100)
        joiner = causalcast.open("r.a.b", listen="r-a-b:7400", join=["r-a:7400"], stack="locamu")
        starting = asyncio.create_task(joiner.__aenter__())
        await asyncio.sleep(0.5)
        assert joiner.status().waiting.endswith("a first report from r")
        plant.nodes["r.a.b"] = await starting

    play(scene, "locamu", tmp_path)


def test_a_second_process_does_not_get_the_position_of_a_running_node(tmp_path):
    async def scene(plant):
        await plant.start(*LINE[:2])
        with pytest.raises(causalcast.JoinError, match=r"another 'r\.a' is running"):
            await causalcast.open("r.a", listen="twin:7400", join=["r:7400"], stack="locamu").__aenter__()

    play(scene, "locamu", tmp_path)


def test_a_successor_that_has_lost_its_power_on_a_resting_link_is_replaced_in_turn(tmp_path):
    async def scene(plant):
        await plant.start(*LINE[:2])
        await plant.lose("r.a")
        await plant.start("r.a")
        await asyncio.sleep(100)
        plant.cut("r", "r.a")
        third = causalcast.open("r.a", listen="third:7400", join=["r:7400"], stack="locamu")
        plant.nodes["third"] = await third.__aenter__()
        assert plant.nodes["r"].members.names == ("r", third.identity)

    play(scene, "locamu", tmp_path)


def test_a_deep_node_that_was_evicted_while_it_was_down_learns_it(tmp_path):
    async def scene(plant):
        await plant.start(*LINE)
        await plant.kill("r.a.b")
        plant.nodes["r.a"].evict("r.a.b")
        await asyncio.sleep(10)
        journal = plant.disks["r.a.b"] / "journal"
        node = causalcast.open("r.a.b", listen="r-a-b:7400", join=["r-a:7400"], stack=plant.stack, journal=journal)
        plant.nodes["r.a.b"] = await node.__aenter__()
        await until(lambda: node.evicted, 10)

    play(scene, "locamu(f=0)", tmp_path)


@pytest.mark.parametrize("has_arrived", [False, True])
def test_the_eviction_of_the_last_near_node_acknowledges_no_message(tmp_path, has_arrived):
    async def scene(plant):
        await plant.start(*LINE[:2])
        root = plant.nodes["r"]
        if not has_arrived:
            plant.cut("r", "r.a")
        await root.broadcast(b"1", TOPIC)
        await asyncio.sleep(5)
        root.evict("r.a")
        assert host_of(root).departure.has_unacknowledged != has_arrived

    play(scene, "locamu", tmp_path)


def test_a_node_that_closes_during_a_partition_stays_in_its_tree_until_its_message_has_arrived(tmp_path):
    async def scene(plant):
        await plant.start(*LINE[:2], journal=None)
        leaf = plant.nodes.pop("r.a")
        plant.network.divide({"r": 1})
        await asyncio.sleep(1)
        await leaf.broadcast(b"last", TOPIC)
        closing = asyncio.create_task(leaf.close(60))
        await asyncio.sleep(5)
        assert not host_of(leaf).membership.left
        plant.network.divide({})
        await closing
        assert (plant.got["r"], plant.nodes["r"].members.names) == ([b"last"], ("r",))

    play(scene, "locamu", tmp_path)


def test_a_leave_counts_as_heard_only_once_a_near_node_has_it(tmp_path):
    async def scene(plant):
        await plant.start(*LINE[:2], journal=None)
        await asyncio.sleep(5)
        leaf = plant.nodes.pop("r.a")
        departure = host_of(leaf).departure
        plant.network.stall("r-a", "r", 1)
        closing = asyncio.create_task(leaf.close(60))
        await asyncio.sleep(0.5)
        assert host_of(leaf).membership.left
        assert not departure.is_leave_heard(has_finished=False)
        await closing
        assert departure.is_leave_heard(has_finished=True)

    play(scene, "locamu", tmp_path)


def test_only_a_bus_is_an_unattended_root_and_only_a_member_misses_its_root():
    with Cluster(1) as cluster:
        root, child = (host_of(group_of(cluster.bus(name, stack="locamu"))) for name in ("r", "a"))
        assert [each.membership.is_unattended_root for each in (root, child)] == [True, False]
        assert not child.membership.is_rootless_bus
        cluster.run(cluster["r"].close())
        cluster.advance(1)
        assert child.membership.is_rootless_bus
        cluster.run(cluster["a"].close())
        assert not child.membership.is_rootless_bus


def test_a_successor_in_the_same_tree_lacks_no_message_that_its_predecessor_has_dropped(tmp_path):
    async def scene(plant):
        await plant.start("r", "r.a", "r.b", "other")
        await plant.nodes["r"].broadcast(b"1", TOPIC)
        await asyncio.sleep(10)
        loss_test = host_of(plant.nodes["r.a"]).departure.loss_test
        assert [loss_test(host_of(plant.nodes[name]))("r", TOPIC, 1) for name in ("r.b", "other")] == [False, True]

    play(scene, "locamu", tmp_path)


def test_a_node_stays_if_only_a_child_without_a_way_up_has_its_message(tmp_path):
    async def scene(plant):
        await plant.start(*LINE)
        await plant.kill("r")
        node = plant.nodes["r.a"]
        await node.broadcast(b"1", TOPIC)
        await until(lambda: plant.got["r.a.b"])
        with pytest.raises(causalcast.LastHolderError):
            await node.leave()
        assert node.status().phase == "member"

    play(scene, "locamu(f=0)", tmp_path)


def test_a_replacement_evicts_a_silent_node_behind_it_that_its_contact_has_never_heard(tmp_path):
    async def scene(plant):
        await plant.start(*LINE, "r.a.b.c")
        await plant.kill("r.a.b.c")
        await plant.lose("r.a")
        await plant.start("r.a")
        contact = plant.nodes["r.a"]
        await until(lambda: "r.a.b.c" in contact.members.names)
        await plant.lose("r.a.b")
        await asyncio.sleep(10)
        await plant.start("r.a.b")
        assert contact.members.names == ("r", contact.identity, plant.nodes["r.a.b"].identity)

    play(scene, "locamu", tmp_path)


def test_a_join_lasts_for_as_long_as_the_contact_hands_down_its_backlog(tmp_path, limits):
    async def scene(plant):
        await plant.start(*LINE[:2], compression="never")
        await plant.kill("r")
        for _ in range(20):
            await plant.nodes["r.a"].broadcast(bytes(10_000), TOPIC)
        limits(JOIN_S=3)
        loop = asyncio.get_running_loop()
        plant.network.bottlenecks["r-a", "r-a-b"] = Bottleneck(loop, 20_000, 10_000)
        began = loop.time()
        await plant.start("r.a.b", compression="never")
        assert loop.time() - began > 9

    play(scene, "locamu", tmp_path)


def test_a_second_root_does_not_join_below_the_first_under_the_same_name(tmp_path):
    async def scene(plant):
        await plant.start("r")
        with pytest.raises(causalcast.JoinError, match="the root 'r' joins through one of its children"):
            await causalcast.open("r", listen="twin:7400", join=["r:7400"], stack="locamu").__aenter__()

    play(scene, "locamu", tmp_path)
