"""What the clients of a tree see when a node is killed, and when it starts from a backup of its disk."""

from __future__ import annotations

import asyncio

import pytest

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
