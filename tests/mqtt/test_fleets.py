"""Many devices at one node: they share retained messages, and absent ones give way to present ones."""

from __future__ import annotations

import asyncio
import random

import pytest

from causalcast.mqtt import limits as bounds
from harness.mqtt_packets import framed
from tests.mqtt.nodes import play


async def visit(node, name, *patterns):
    """Leave a persistent session behind."""
    assert await (await node.client(name, *patterns)).ask(framed(0xE0)) is None


def test_a_retained_message_is_kept_once_for_all_subscribers_also_across_a_crash(tmp_path):
    old, new = random.randbytes(200_000), random.randbytes(200_000)

    async def scene(start):
        node = await start()
        await visit(node, "0", b"firmware")
        await (await node.client("office")).publish(b"firmware", old, retain=True)
        for number in range(1, 10):
            await node.client(str(number), b"firmware")
            if number == 5:
                await node.crash()
        assert node.server.broker.ledger.size < 1.1 * len(old)
        await node.stop()
        assert (node.folder / "journal.mqtt").stat().st_size < 3 * len(old)
        await node.start()
        await (await node.client("office")).publish(b"firmware", new, retain=True)
        assert await (await node.client("late", b"firmware")).payloads(1) == [new]
        for number in range(10):
            assert await (await node.client(str(number))).payloads(2) == [old, new]
        await asyncio.sleep(2)
        assert node.server.broker.ledger.size == 0
        await node.client("last", b"firmware")
        await node.crash()
        assert await (await node.client("last")).payloads(1) == [new]

    play(scene, tmp_path)


@pytest.mark.parametrize("restarts", [False, True])
@pytest.mark.parametrize("limit", [{"SESSIONS": 4}, {"SUBSCRIPTIONS": 3}, {"BACKLOG_BYTES": 48_000}], ids=str)
def test_at_each_limit_the_session_ends_that_has_been_absent_longest(tmp_path, limits, caplog, limit, restarts):
    limits(bounds, **limit)

    async def scene(start):
        node = await start()
        for name in "abca":
            await visit(node, name, name.encode())
        if restarts:
            await node.crash()
        writer = await node.client("writer")
        for topic in (b"a", b"b", b"c"):
            await writer.publish(topic, bytes(10_000))
        present = await node.client("present", b"t")
        await writer.publish(b"t", bytes(20_000))
        assert await present.payloads(1) == [bytes(20_000)]
        assert node.server.incidents["sessions_ended"] == 1
        assert {each.name for each in node.server.broker.sessions} == {"a", "c", "writer", "present"}

    play(scene, tmp_path)
    assert "ends the session of 'b': the node is at its limit of" in caplog.text


def test_a_connected_client_that_fills_the_backlog_costs_a_sleeping_device_nothing(tmp_path, limits):
    limits(bounds, BACKLOG_BYTES=48_000)

    async def scene(start):
        node = await start()
        await visit(node, "sleeper", b"command")
        await node.client("stalled", b"t")
        writer = await node.client("writer")
        await writer.publish(b"command", b"wake")
        await writer.publish(b"t", bytes(50_000))
        assert (await node.client("stalled")).connack == b"\0\0"
        assert await (await node.client("sleeper")).payloads(1) == [b"wake"]

    play(scene, tmp_path)
