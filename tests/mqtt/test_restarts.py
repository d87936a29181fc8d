"""What the clients of a tree see when a node is killed, and when it starts from a backup of its disk."""

import asyncio

import pytest

from causalcast.mqtt.limits import SAVE_TICKS
from causalcast.mqtt.server import FIRST_CONTACT_S
from causalcast.mqtt.storage import MqttStorage
from causalcast.mqtt.wills import UNANSWERED_TICKS, CleanWills
from causalcast.runtime.api.address_pin import AddressPin
from harness.mqtt_packets import framed
from tests.mqtt.virtual import simulate

NAMES = ("hq", "hq.site")
DISCONNECT = framed(0xE0)
SESSIONS = {"clean": {"clean": True}, "persistent": {}, "MQTT 5 without expiry": {"properties": b""}}


@pytest.mark.parametrize("retain", [True, False])
@pytest.mark.parametrize("session", SESSIONS)
def test_a_killed_node_publishes_the_wills_of_its_connections_once_and_no_others(tmp_path, session, retain):
    async def scene(_, root, site):
        def sensor(name):
            return site.client(name, will=(b"will", name.encode()), will_retain=retain, **SESSIONS[session])

        reader = await root.client("reader", b"will")
        (await sensor("polite")).send(DISCONNECT)
        (await sensor("dropped")).writer.close()
        assert await reader.payloads(1) == [b"dropped"]
        await asyncio.sleep(2)
        await sensor("connected")
        for wills in ([b"connected"], []):
            await site.stop(kill=True)
            await site.start()
            assert await reader.payloads(len(wills)) == wills
            await asyncio.sleep(10)
            assert await reader.is_idle()
        assert await root.retained(b"will") == ({b"will": b"connected"} if retain else {})

    simulate(scene, tmp_path, NAMES)


def test_a_sensor_that_outlives_its_node_ends_online_and_without_a_session(tmp_path):
    async def scene(_, root, site):
        for _ in range(2):
            sensor = await site.client("sensor", will=(b"state", b"offline"), clean=True)
            await sensor.publish(b"state", b"online", retain=True)
            await sensor.subscribe(b"orders")
            await asyncio.sleep(3)
            assert await root.retained(b"state") == {b"state": b"online"}
            await site.stop(kill=True)
            await site.start()
        assert (await site.client("sensor")).connack == b"\0\0"

    simulate(scene, tmp_path, NAMES)


@pytest.mark.parametrize("kill", [True, False])
@pytest.mark.parametrize("retain", [True, False])
def test_a_sensor_that_has_moved_to_another_node_stays_online_when_its_first_node_restarts(tmp_path, retain, kill):
    async def scene(_, root, site):
        async def go_online(node):
            sensor = await node.client("sensor", will=(b"state", b"offline"), will_retain=retain, clean=True)
            await sensor.publish(b"state", b"online", retain=retain)
            await asyncio.sleep(3)

        reader = await root.client("reader", b"state")
        await go_online(site)
        await site.stop(kill=kill)
        await go_online(root)
        await site.start()
        await asyncio.sleep(5)
        await (await root.client("writer")).publish(b"state", b"end")
        seen = []
        while b"end" not in seen:
            seen += await reader.payloads(1)
        assert seen[-2] == b"online"
        assert await reader.is_idle()
        for node in (root, site):
            assert await node.retained(b"state") == ({b"state": b"online"} if retain else {})

    simulate(scene, tmp_path, NAMES)


def test_the_messages_of_a_clean_session_with_a_will_cause_no_saves(tmp_path):
    async def scene(_, node):
        sensor = await node.client("sensor", will=(b"state", b"offline"), clean=True)
        await sensor.publish(b"first", b"1")
        await asyncio.sleep(2)  # the first periodic save
        saves = node.server.broker.node.saves
        await sensor.subscribe(b"echo")
        for _ in range(5):
            await sensor.publish(b"echo", b"1")
            await sensor.message()
            await asyncio.sleep(1)
        assert node.server.broker.node.saves == saves

    simulate(scene, tmp_path, NAMES[:1])


TREE = ("hq", "hq.hub", "hq.hub.site", "hq.hub.other")


async def restore_from_backup(node):
    """Leave a stopped node with a disk that lacks its last run. The backup has a message that was still to be sent."""
    node.network.divide({name: int(name == node.name) for name in TREE})
    await (await node.client("writer")).publish(b"t", b"before the backup")
    backup = node.machine.disk.snapshot()
    node.network.divide({})
    await asyncio.sleep(20)
    await (await node.client("writer")).publish(b"t", b"after the backup")
    await asyncio.sleep(2)
    await node.stop(kill=True)
    node.machine.disk.restore(backup)


@pytest.mark.parametrize("is_cut_off", [True, False])
@pytest.mark.parametrize("name", TREE[:3])
def test_a_restored_node_rejoins_and_delivers_what_it_has_accepted_since_its_start(tmp_path, name, is_cut_off):
    async def scene(network, *nodes):
        node = nodes[TREE.index(name)]
        reader = await nodes[3].client("reader", b"t")
        await restore_from_backup(node)
        assert await reader.payloads(2) == [b"before the backup", b"after the backup"]
        network.divide({each: int(is_cut_off and each == name) for each in TREE})
        await node.start()
        writer = await node.client("writer")
        readings = [b"%d" % number for number in range(10)]
        for reading in readings:
            await writer.publish(b"t", reading, retain=True)
        network.divide({})
        await asyncio.sleep(90)
        assert await reader.payloads(10) == readings
        await node.stop(kill=True)
        await node.start()
        assert await reader.is_idle()
        for each in nodes:
            assert await each.retained(b"t") == {b"t": b"9"}

    simulate(scene, tmp_path, TREE)


def test_a_restored_node_that_is_killed_while_it_publishes_again_repeats_nothing(tmp_path, monkeypatch):
    async def scene(network, root, site):
        await restore_from_backup(site)
        reader = await root.client("reader", b"t", b"up/t")
        network.divide({"hq": 0, "hq.site": 1})
        await site.start()
        writer = await site.client("writer")
        await writer.publish(b"t", b"1")
        await writer.publish(b"up/t", b"2")
        former = site.group.identity
        write = MqttStorage.write

        async def hang_after_rejoin(storage):
            if site.group.identity != former and storage is not root.server._storage:  # noqa: SLF001
                await asyncio.Event().wait()
            await write(storage)

        with monkeypatch.context() as patch:
            patch.setattr(MqttStorage, "write", hang_after_rejoin)
            network.divide({})
            assert await reader.payloads(2) == [b"1", b"2"]
            await site.stop(kill=True)
        await site.start()
        assert await reader.is_idle()

    simulate(scene, tmp_path, NAMES)


def test_a_restored_node_that_was_evicted_meanwhile_delivers_after_its_next_start(tmp_path):
    async def scene(network, root, site):
        backup = site.machine.disk.snapshot()
        await site.replace()
        await asyncio.sleep(90)
        await site.stop(kill=True)
        site.machine.disk.restore(backup)
        reader = await root.client("reader", b"t")
        network.divide({"hq": 0, "hq.site": 1})
        await site.start()
        await (await site.client("writer")).publish(b"t", b"reading")
        network.divide({})
        await asyncio.wait_for(site.task, 90)
        site.end()
        await site.start()
        assert await reader.payloads(1) == [b"reading"]
        assert await reader.is_idle()

    simulate(scene, tmp_path, NAMES)


def test_a_restored_disk_at_another_address_stays_out_at_every_start(tmp_path, monkeypatch):
    monkeypatch.setattr(AddressPin, "refuse_copy", lambda *_: None)  # as for the snapshot of a disk

    async def scene(network, root, site):
        await restore_from_backup(site)
        reader = await root.client("reader", b"t")
        site.port = 7401
        network.divide({"hq": 0, "hq.site": 1})
        await site.start()
        await site.stop(kill=True)
        for _ in range(2):
            network.divide({"hq": 0, "hq.site": 1})
            await site.start()
            await (await site.client("writer")).publish(b"t", b"staging")
            network.divide({})
            await asyncio.wait_for(site.task, 90)
            assert "stays out" in site.server.rejoin_advice
            site.end()
        assert await reader.is_idle()

    simulate(scene, tmp_path, NAMES)


CLEAN = {"will": (b"state", b"offline"), "will_retain": False, "clean": True}


@pytest.mark.parametrize("move", ["stays", "has left again", "has a new id", "comes after the restart"])
def test_a_killed_node_waits_for_its_tree_and_spares_a_device_that_has_moved(tmp_path, move):
    async def scene(network, _, hub, site, other):
        reader = await hub.client("reader", b"state", b"dead")
        dead = CLEAN | {"will": (b"dead", b"dead")}
        (await other.client("dead", **dead)).send(DISCONNECT)  # an earlier connection is no move
        await asyncio.sleep(1)
        await site.client("dead", **dead)
        await site.client("sensor", **CLEAN)
        await site.stop(kill=True)
        network.divide({each: int(each == site.name) for each in TREE})
        await site.start()
        if move != "comes after the restart":
            sensor = await other.client("" if move == "has a new id" else "sensor", **CLEAN)
        if move == "has left again":
            sensor.send(DISCONNECT)
        await asyncio.sleep(2 * UNANSWERED_TICKS)
        await site.stop(kill=True)
        network.divide({})
        await site.start()
        if move == "comes after the restart":
            await asyncio.sleep(2)
            await other.client("sensor", **CLEAN)
        async with asyncio.timeout(UNANSWERED_TICKS / 2):
            assert await reader.payloads(1) == [b"dead"]
        assert await reader.is_idle()

    simulate(scene, tmp_path, TREE)


@pytest.mark.parametrize("name", ["sensor", ""])
def test_a_held_will_never_follows_the_messages_of_its_device(tmp_path, name):
    async def scene(_, root, site):
        reader = await root.client("reader", b"state")
        await site.client(name, **CLEAN)
        await site.stop(kill=True)
        await site.start()
        await (await site.client(name, **CLEAN)).publish(b"state", b"online")
        await asyncio.sleep(2 * UNANSWERED_TICKS)
        assert await reader.payloads(2) == [b"offline", b"online"]
        assert await reader.is_idle()

    simulate(scene, tmp_path, NAMES)


def test_wills_are_published_although_the_tree_ignores_the_question(tmp_path, monkeypatch):
    monkeypatch.setattr(CleanWills, "receive", lambda *_: None)  # as 0.11.0 does

    async def scene(_, root, site):
        reader = await root.client("reader", b"state")
        await site.client("sensor", **CLEAN)
        await site.stop(kill=True)
        await site.start()
        await asyncio.sleep(UNANSWERED_TICKS)
        assert await reader.payloads(1) == [b"offline"]

    simulate(scene, tmp_path, NAMES)


def test_connections_with_wills_that_are_not_retained_cause_no_sync(tmp_path):
    async def scene(_, *nodes):
        def counts():
            return [(each.machine.disk.sync_count, each.server.broker.node.saves) for each in nodes]

        await asyncio.sleep(SAVE_TICKS + 5)
        before = counts()
        for number in range(10):
            sensor = await nodes[1].client(f"sensor{number}", **CLEAN)
            await asyncio.sleep(1)
            sensor.send(DISCONNECT)
        assert counts() == before

    simulate(scene, tmp_path, NAMES)


@pytest.mark.parametrize(("root_is", "limit_s"), [("running", 1), ("stopped", 1), ("silent", FIRST_CONTACT_S + 1)])
def test_a_node_that_restarts_serves_soon_whether_the_tree_answers_or_not(tmp_path, root_is, limit_s):
    async def scene(network, root, site):
        await site.stop(kill=True)
        if root_is == "stopped":
            await root.stop()
        elif root_is == "silent":
            network.divide({"hq": 0, "hq.site": 1})
        async with asyncio.timeout(limit_s):
            await site.start()
        await (await site.client("writer")).publish(b"t", b"kept", retain=True)
        network.divide({})
        if root_is == "stopped":
            await root.start()
        await asyncio.sleep(20)
        assert await root.retained(b"t") == {b"t": b"kept"}

    simulate(scene, tmp_path, NAMES)
