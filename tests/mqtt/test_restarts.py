"""What the clients of a tree see when a node is killed, and when it starts from a backup of its disk."""

from __future__ import annotations

import asyncio

import pytest

from causalcast.mqtt.server import FIRST_CONTACT_S
from harness.mqtt_packets import framed
from tests.mqtt.virtual import simulate

NAMES = ("hq", "hq.site")
DISCONNECT = framed(0xE0)
SESSIONS = {"clean": {"clean": True}, "persistent": {}, "MQTT 5 without expiry": {"properties": b""}}


@pytest.mark.parametrize("session", SESSIONS)
def test_a_killed_node_publishes_the_wills_of_its_connections_once_and_no_others(tmp_path, session):
    async def scene(_, root, site):
        def sensor(name):
            return site.client(name, will=(b"will", name.encode()), **SESSIONS[session])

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
            assert await reader.is_idle()
        assert await root.retained(b"will") == {b"will": b"connected"}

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


@pytest.mark.parametrize("name", TREE[:3])
def test_a_node_with_a_restored_disk_accepts_no_client_if_the_tree_answers(tmp_path, name):
    async def scene(network, *nodes):
        node = nodes[TREE.index(name)]
        backup = node.machine.disk.snapshot()
        await (await node.client("writer")).publish(b"t", b"after the backup")
        await asyncio.sleep(2)
        await node.stop(kill=True)
        network.latency_s.update({(one, other): 0.2 for one in TREE for other in TREE})
        node.machine.disk.restore(backup)
        for _ in range(2):  # a supervisor starts it again
            node.launch()
            while not node.task.done():
                with pytest.raises(ConnectionRefusedError):
                    await node.dial()
                await asyncio.sleep(0.05)
            assert node.group.evicted
            node.end()

    simulate(scene, tmp_path, TREE)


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
