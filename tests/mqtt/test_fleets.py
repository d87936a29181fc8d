"""Many devices at one node: they share messages, log in as a crowd, and give way when they are absent."""

import asyncio
import random
import threading

import pytest

from causalcast.mqtt import limits as bounds
from causalcast.mqtt.auth.access import MqttAccess
from causalcast.mqtt.auth.passwords import PasswordHash
from harness.mqtt import password_line
from harness.mqtt_packets import connect, framed, publish
from tests.mqtt.edits import replace
from tests.mqtt.nodes import login, play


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
    assert "ends the session of 'b'" in caplog.text


@pytest.mark.sampled(2)
@pytest.mark.parametrize("consumers_are_absent", [True, False])
@pytest.mark.parametrize("firmware_bytes", [0, 60_000])
def test_at_the_limit_of_bytes_a_session_ends_whose_end_frees_bytes(
    tmp_path, limits, consumers_are_absent, firmware_bytes
):
    """With the firmware, more waits for each sleeping device than for any consumer. But they share it."""
    limits(bounds, BACKLOG_BYTES=400_000 + firmware_bytes)
    sleepers = [f"meter{number}" for number in range(60)]

    async def scene(start):
        node = await start()
        writer = await node.client("writer")
        for name in sleepers:
            await visit(node, name, name.encode(), b"firmware")
            await writer.publish(name.encode(), b"close the valve")
        await writer.publish(b"firmware", bytes(firmware_bytes))
        for number in range(8):
            arguments = (f"archive{number}", b"%d" % number)
            await (visit(node, *arguments) if consumers_are_absent else node.client(*arguments))
            await writer.publish(b"%d" % number, bytes(50_000))
        assert node.server.incidents["sessions_ended"] == 1
        for name in sleepers:
            assert await (await node.client(name)).payloads(1) == [b"close the valve"]

    play(scene, tmp_path)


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


def test_a_slow_client_holds_no_copy_of_a_large_message_and_gets_its_replies_behind_it(tmp_path):
    firmware = random.randbytes(8_000_000)

    async def scene(start):
        node = await start(packet_bytes=2**23)
        slow = await node.client("slow", b"firmware")
        [connection] = node.server.listener.clients
        await (await node.client("office")).publish(b"firmware", firmware)
        slow.send(framed(0xC0))
        await asyncio.sleep(1)
        assert 0 < connection.transport.get_write_buffer_size() < 200_000
        assert await slow.payloads(1) == [firmware]
        assert await slow.read() == (0xD0, b"")

    play(scene, tmp_path)


def test_a_client_that_has_left_with_waiting_packets_gives_way_at_the_limit_of_connections(tmp_path, limits):
    limits(bounds, CONNECTIONS=1)

    async def scene(start):
        node = await start()
        gone = await node.client("gone")
        node.server.has_room = lambda _: False
        gone.send(publish(b"t", b"x"))
        assert (await node.client("new")).connack == b"\0\3"
        gone.writer.close()
        await asyncio.sleep(1)
        assert (await node.client("new")).connack == b"\0\0"
        assert node.server.incidents["dropped"] == 1

    play(scene, tmp_path)


def test_no_client_is_dropped_for_waiting_on_hashes_and_none_is_hashed_after_it_has_left(tmp_path, limits, monkeypatch):
    limits(bounds, HANDSHAKES=8)
    replace(tmp_path / "users", password_line("ann"))
    released = threading.Event()
    hashed = []
    monkeypatch.setattr(PasswordHash, "matches", lambda *_: hashed.append(1) or released.wait(30))

    async def scene(start):
        node = await start(access=MqttAccess(tmp_path / "users"))
        crowd = [await node.dial() for _ in range(8)]
        for number, client in enumerate(crowd):
            client.send(connect(str(number), **login("ann")))
        assert await (await node.dial()).reader.read() == b""
        for _ in range(2 * bounds.HANDSHAKE_S):
            node.server.listener.tick()
        crowd[-1].writer.write_eof()
        assert await crowd.pop().read() is None
        released.set()
        assert [await each.read() for each in crowd] == [(0x20, b"\0\0")] * 7
        assert len(hashed) == 7

    play(scene, tmp_path)


def test_the_input_of_all_unfinished_handshakes_is_bounded(tmp_path, limits):
    limits(bounds, HANDSHAKE_BYTES=50_000)
    hello = connect("c", will=(b"t", bytes(40_000)))

    async def scene(start):
        node = await start()
        small, large = await node.dial(), await node.dial()
        small.send(hello[:20_000])
        assert await large.ask(hello[:-1]) is None
        assert await small.ask(hello[20_000:]) == (0x20, b"\0\0")

    play(scene, tmp_path)
