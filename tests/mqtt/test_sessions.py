"""Sessions and retained messages: across nodes, restarts, crashes, gaps and full disks."""

import asyncio
import shutil
import sqlite3
import time
from functools import partial

import pytest

from causalcast.mqtt.storage import MqttStorage, MqttStorageError
from causalcast.protocols.locamu import locamu
from harness.mqtt_packets import framed, publish
from tests.compat.conftest import STORED
from tests.mqtt.nodes import PUBACK, PUBCOMP, PUBREC, PUBREL, play

PRESENT = b"\1\0"
NEW = b"\0\0"


@pytest.mark.parametrize("pause", [0, 3], ids=["from the journal", "from the file"])
def test_a_crash_keeps_sessions_their_messages_and_the_retained_ones(tmp_path, pause):
    async def scene(start):
        node = await start()
        (await node.client("away", b"a/#")).send(framed(0xE0))
        slow = await node.client("slow", b"a/+")
        writer = await node.client("writer", clean=True)
        await writer.publish(b"a/0", b"0")
        assert await slow.payloads(1) == [b"0"]
        await asyncio.sleep(3)
        for name in (b"1", b"2", b"3"):
            await writer.publish(b"a/" + name, name, retain=name != b"2")
        await writer.publish(b"a/1", b"", retain=True)
        first = await slow.message(acknowledge=False)
        await asyncio.sleep(pause)
        await node.crash()
        await node.crash()
        away = await node.client("away")
        assert away.connack == PRESENT
        assert await away.payloads(5) == [b"0", b"1", b"2", b"3", b""]
        slow = await node.client("slow")
        assert await slow.message() == first._replace(dup=True)
        assert await slow.payloads(3) == [b"2", b"3", b""]
        late = await node.client("late", b"#", clean=True)
        assert (await late.message())[:2] == (b"a/3", b"3")
        assert all([await each.is_idle() for each in (away, slow, late)])
        assert (await node.client("writer")).connack == NEW
        assert node.server.broker.ledger.size == 0

    play(scene, tmp_path)


def test_a_crash_between_a_save_and_done_repeats_nothing(tmp_path):
    async def scene(start):
        node = await start()
        (await node.client("away", b"t")).send(framed(0xE0))
        node.group.done = lambda _: None
        await (await node.client("writer")).publish(b"t", b"once")
        await asyncio.sleep(3)
        await node.crash()
        away = await node.client("away")
        assert await away.payloads(1) == [b"once"]
        assert await away.is_idle()

    play(scene, tmp_path)


def test_qos_2_arrives_exactly_once_with_a_crash_after_every_step(tmp_path):
    async def scene(start):
        node = await start()
        (await node.client("reader", b"t")).send(framed(0xE0))
        for _ in range(2):
            assert await (await node.client("writer")).ask(publish(b"t", b"one", 2, 7)) == (PUBREC, b"\0\7")
            await node.crash()
        assert await (await node.client("writer")).ask(framed(PUBREL, b"\0\7")) == (PUBCOMP, b"\0\7")
        await node.crash()
        reader = await node.client("reader")
        one = await reader.message()
        assert await (await node.client("writer")).ask(publish(b"t", b"two", 2, 7)) == (PUBREC, b"\0\7")
        two = await reader.message()
        assert (one.payload, two.payload) == (b"one", b"two")
        await node.crash()
        reader = await node.client("reader")
        assert [await reader.message(), await reader.message()] == [each._replace(dup=True) for each in (one, two)]
        assert await reader.ask(framed(PUBREC, one.number.to_bytes(2))) == (PUBREL, one.number.to_bytes(2))
        await node.crash()
        reader = await node.client("reader")
        assert await reader.read() == (PUBREL, one.number.to_bytes(2))
        assert (await reader.message()).payload == b"two"
        assert await reader.is_idle()

    play(scene, tmp_path)


def test_no_message_passes_one_with_qos_2_before_its_release(tmp_path):
    async def scene(start):
        node = await start()
        reader = await node.client("reader", b"#")
        (await node.client("writer")).send(publish(b"question", b"", 2) + publish(b"answer", b"", 0))
        question = await reader.message()
        assert await reader.is_idle()
        assert (await reader.ask(framed(PUBREC, question.number.to_bytes(2))))[0] == PUBREL
        assert (await reader.message()).topic == b"answer"

    play(scene, tmp_path)


def test_a_new_node_gets_the_retained_messages_in_order_and_all_agree_after_a_partition(tmp_path, monkeypatch):
    async def retained(node):
        client = await node.client("", b"#", clean=True)
        got = [(await client.message())[:2] for _ in range(2)]
        assert await client.is_idle()
        return got

    async def scene(start):
        root = await start()
        writer = await root.client("writer")
        for topic, payload in ((b"b", b"old"), (b"gone", b"x"), (b"a", bytes(300_000)), (b"b", b"new"), (b"gone", b"")):
            await writer.publish(topic, payload, retain=True)
        site = await start("hq.1")
        assert await retained(site) == [(b"a", bytes(300_000)), (b"b", b"new")]
        await site.stop()
        await writer.publish(b"a", b"of the root", retain=True)
        await root.stop()
        await site.start()
        writer = await site.client("writer")
        await writer.publish(b"a", b"of the site", retain=True)
        with monkeypatch.context() as patch:
            patch.setattr(time, "time_ns", lambda: 5)
            await writer.publish(b"b", b"with a wrong clock", retain=True)
        await root.start()
        await asyncio.sleep(20)
        for node in (root, site):
            assert await retained(node) == [(b"a", b"of the site"), (b"b", b"with a wrong clock")]
        assert not site.server.broker.node.lacks_retained

    play(scene, tmp_path)


def test_a_gap_ends_the_sessions_and_renews_the_retained_messages(tmp_path, limits, caplog):
    limits(locamu, KEPT_BYTES=20_000)

    async def scene(start):
        root = await start()
        hub = await start("hq.hub")
        site = await start("hq.hub.1")
        await site.client("reader", b"#")
        await site.client("only a writer")
        writer = await root.client("writer")
        await site.stop()
        await writer.publish(b"state", b"on", retain=True)
        for _ in range(60):
            await writer.publish(b"noise", bytes(1000))
            await asyncio.sleep(0.2)
        await site.start()
        await asyncio.sleep(10)
        reader = await site.client("reader", b"state")
        assert reader.connack == NEW
        assert await reader.payloads(1) == [b"on"]
        assert (await site.client("only a writer")).connack == PRESENT
        assert [node.server.incidents["sessions_ended"] for node in (hub, site)] == [0, 1]

    play(scene, tmp_path)
    assert "ends the session of 'reader': the node has missed messages of hq" in caplog.text


@pytest.mark.parametrize("lost", ["journal", "journal.mqtt"])
def test_files_that_do_not_fit_together_end_the_sessions(tmp_path, lost):
    async def scene(start):
        node = await start()
        await node.client("reader", b"t")
        await node.stop()
        old = shutil.copytree(node.folder, tmp_path / "old")
        await node.start()
        await (await node.client("writer")).publish(b"t", b"missed")
        await node.stop()
        if lost == "journal":
            for file in {*node.folder.iterdir()} - {node.folder / "journal.mqtt"}:
                file.unlink()
        else:
            shutil.copy(old / lost, node.folder)
        await node.start()
        assert (await node.client("reader")).connack == NEW

    play(scene, tmp_path)


def test_nothing_is_acknowledged_or_delivered_while_the_journal_or_the_file_cannot_be_written(tmp_path, monkeypatch):
    class FullDisk(sqlite3.Connection):
        is_full = False

        def execute(self, statement, *values):
            if self.is_full and "INTO sessions" in statement:
                raise sqlite3.OperationalError("database or disk is full")
            return super().execute(statement, *values)

    monkeypatch.setattr(sqlite3, "connect", partial(sqlite3.connect, factory=FullDisk))

    async def scene(start):
        node = await start()
        reader = await node.client("reader", b"t")
        writer = await node.client("writer")
        synced = asyncio.Event()
        with monkeypatch.context() as patch:
            patch.setattr(node.group, "try_commit", lambda *_, **__: False)
            patch.setattr(node.group, "commit", synced.wait)
            writer.send(publish(b"t", b"one"))
            replies = [asyncio.create_task(each.read()) for each in (writer, reader)]
            await asyncio.sleep(5)
            assert not any(each.done() for each in replies)
            synced.set()
            assert [(await each)[0] for each in replies] == [PUBACK, 0x32]
        await asyncio.sleep(3)
        FullDisk.is_full = True
        connecting = asyncio.create_task(node.client("new", b"t"))
        await asyncio.sleep(5)
        assert not connecting.done()
        assert node.server.incidents["failed_saves"]
        FullDisk.is_full = False
        await connecting
        await node.crash()
        assert (await node.client("new")).connack == PRESENT

    play(scene, tmp_path)


def test_a_backlog_that_is_on_the_disk_goes_out_without_waiting_for_further_syncs(tmp_path, monkeypatch):
    async def scene(start):
        node = await start()
        reader = await node.client("reader", b"t")
        writer = await node.client("writer")
        writer.send(publish(b"t", bytes(1000)) * 2000)
        assert [(await writer.read())[0] for _ in range(2000)] == [PUBACK] * 2000
        await asyncio.sleep(3)
        synced = asyncio.Event()
        monkeypatch.setattr(node.group, "try_commit", lambda *_, **__: False)
        monkeypatch.setattr(node.group, "commit", synced.wait)
        assert len(await reader.payloads(2000)) == 2000
        synced.set()

    play(scene, tmp_path)


def test_wills_follow_a_silence_a_takeover_and_a_shutdown_but_no_goodbye(tmp_path):
    async def scene(start):
        root = await start()
        site = await start("hq.1")
        reader = await root.client("reader", b"will")
        (await site.client("polite", will=(b"will", b"polite"))).send(framed(0xE0))
        await site.client("silent", keep_alive=4, will=(b"will", b"silent"))
        await site.client("reader", will=(b"will", b"shutdown"))
        first = await site.client("twice", will=(b"will", b"takeover"), properties=b"")
        await site.client("twice")
        assert (await first.read())[1][0] == 0x8E
        assert await reader.payloads(1) == [b"takeover"]
        assert await reader.is_idle()
        assert await reader.payloads(1) == [b"silent"]
        await site.stop()
        await site.start()
        assert await reader.payloads(1) == [b"shutdown"]
        assert await reader.is_idle()

    play(scene, tmp_path)


def test_sessions_wills_and_messages_of_mqtt_5_keep_their_times_across_a_crash(tmp_path, monkeypatch):
    async def scene(start):
        node = await start()
        minute = b"\0\0\0\x3c"
        will = {"will": (b"t", b"will"), "will_properties": b"\x18\0\0\0\x1e"}
        await node.client("brief", b"x", properties=b"\x11" + minute, **will)
        (await node.client("reader", b"t")).send(framed(0xE0))
        writer = await node.client("writer", properties=b"")
        await writer.publish(b"t", b"stale", properties=b"\x02\0\0\0\x05")
        await node.crash()
        began = time.time()
        monkeypatch.setattr(time, "time", lambda: began + 20)
        reader = await node.client("reader")
        assert await reader.is_idle()
        monkeypatch.setattr(time, "time", lambda: began + 40)
        assert await reader.payloads(1) == [b"will"]
        assert node.server.broker.sessions.find(None, "brief")
        monkeypatch.setattr(time, "time", lambda: began + 70)
        assert (await node.client("brief")).connack == NEW

    play(scene, tmp_path)


def test_a_file_of_format_1_opens_and_a_later_format_is_refused(tmp_path):
    async def scene(start):
        (tmp_path / "hq").mkdir()
        file = shutil.copy(STORED.with_name("sessions-1.mqtt"), tmp_path / "hq" / "journal.mqtt")
        node = await start()
        assert node.server.incidents["sessions_ended"] == 1  # it was read, but belongs to another journal
        assert await (await node.client("new", b"#")).payloads(1) == [b"on"]
        await node.stop()
        database = sqlite3.connect(file)
        database.execute("PRAGMA user_version = 3")
        database.close()
        with pytest.raises(MqttStorageError, match="upgrade causalcast"):
            await node.start()

    play(scene, tmp_path)


def test_a_file_with_a_prefix_opens(tmp_path):
    async def main():
        MqttStorage(shutil.copy(STORED.with_name("sessions-2-prefix.mqtt"), tmp_path), found.append).close()

    found = []
    asyncio.run(main())
    assert (found[0].node.prefix, found[0].retained[b"door"].payload) == (b"oslo/", b"open")


def test_a_file_of_format_2_opens_whole(tmp_path):
    async def main():
        MqttStorage(shutil.copy(STORED.with_name("sessions-2.mqtt"), tmp_path), found.append).close()

    found = []
    asyncio.run(main())
    [records] = found
    assert [(each.name, each.user) for each in records.sessions.values()] == [("lamp", "boss")]
    assert [(key[1], each.qos, each.identifiers) for key, each in records.subscriptions.items()] == [(b"#", 2, b"\v\7")]
    [delivery] = records.deliveries.values()
    assert (records.messages[delivery.message].payload, delivery.identifiers) == (b"on", b"\v\7")
    assert (records.retained[b"state"].payload, records.retained[b"state"].reach) == (b"on", "@..")
