"""Subscriptions: their number, identifiers and window, those of a bridge, and the search for retained messages."""

import asyncio
import itertools

import pytest

from causalcast.mqtt import filters
from causalcast.mqtt.filters import FilterTree, TopicIndex, is_filter
from causalcast.mqtt.messages import ALL, HERE, UP
from causalcast.mqtt.reaches import ReachRules
from causalcast.mqtt.storage import MqttStorage
from harness.mqtt_packets import framed, publish, subscribe, unsubscribe
from tests.mqtt.nodes import play


def test_a_bridge_gets_the_retain_flag_and_not_its_own_messages(tmp_path):
    async def scene(start):
        node = await start()
        bridge = await node.client("bridge", b"#", is_bridge=True)
        await bridge.publish(b"lamp", b"toggle")
        await (await node.client("office")).publish(b"target", b"21", retain=True)
        await node.crash()
        got = await (await node.client("bridge", is_bridge=True)).message()
        assert (got.topic, got.retain) == (b"target", True)

    play(scene, tmp_path)


def test_a_session_has_thousands_of_subscriptions_and_a_save_writes_only_the_changed_ones(tmp_path, monkeypatch):
    written = []
    add = MqttStorage.add
    monkeypatch.setattr(MqttStorage, "add", lambda self, new: (written.extend(new.subscriptions), add(self, new)))

    async def scene(start):
        node = await start()
        home = await node.client("home")
        assert await home.subscribe(*(b"%d" % number for number in range(3000))) == [2] * 3000
        await home.ask(unsubscribe(b"7"))
        await node.crash()
        writer = await node.client("writer")
        for topic in (b"7", b"2999"):
            await writer.publish(topic, topic)
        assert await (await node.client("home")).payloads(1) == [b"2999"]
        assert len(written) == 3001

    play(scene, tmp_path)


def test_retained_and_queued_messages_have_the_identifiers_of_all_their_subscriptions(tmp_path):
    async def scene(start):
        node = await start()
        writer = await node.client("writer")
        await writer.publish(b"a/b", b"old", retain=True)
        reader = await node.client("reader", properties=b"\x11\0\0\1\0")
        await reader.subscribe(b"a/#", properties=b"\x0b\x81\1")
        assert await reader.payloads(1) == [b"\3\x0b\x81\1old"]
        for identifier in (b"\4", b"\5"):
            await reader.subscribe(b"+/b", options=0x20, properties=b"\x0b" + identifier)
        reader.send(framed(0xE0))
        await writer.publish(b"a/b", b"new")
        await asyncio.sleep(3)
        await node.crash()
        reader = await node.client("reader", properties=b"")
        assert await reader.payloads(1) in ([b"\5\x0b\x81\1\x0b\5new"], [b"\5\x0b\5\x0b\x81\1new"])
        assert (await reader.ask(subscribe(b"t", properties=b"\x0b\0")))[1][0] == 0x82

    play(scene, tmp_path)


def test_the_window_the_packet_size_and_the_widest_reach_are_as_set(tmp_path):
    async def scene(start):
        node = await start(window=300, packet_bytes=2**21, reaches=[(b"#", HERE), (b"a/#", UP), (b"+/b", ALL)])
        assert [*map(node.server.broker.reach_of, (b"x", b"a", b"a/b", b"$x"))] == [HERE, UP, ALL, ALL]
        reader = await node.client("reader", b"t")
        (await node.client("writer")).send(publish(b"t", bytes(1_200_000)) + publish(b"t", b"") * 300)
        got = [await reader.message(acknowledge=False) for _ in range(300)]
        assert len(got[0].payload) == 1_200_000
        assert await reader.is_idle()

    play(scene, tmp_path)


@pytest.mark.parametrize(
    ("local", "up", "everywhere", "reaches"),
    [
        ("camera/#", "#", "", {"camera": HERE, "camera/door": HERE, "tele": UP}),
        ("camera/#", "#", "+/alarm", {"camera/door": HERE, "camera/alarm": ALL}),
        ("a/b/#", "a/#", "# a/b/c", {"x": ALL, "a/x": UP, "a/b/x": HERE, "a/b/c": ALL}),
        ("# a/b", "#", "", {"x": UP, "a/b": HERE}),
        ("+/#", "#", "", {"x": UP}),
        ("a/+ b/#", "+/+", "", {"a/x": HERE, "b/x": UP}),
        ("a +/key", "a/#", "", {"a": HERE, "a/key": UP}),
    ],
)
def test_a_filter_inside_a_farther_reaching_one_is_an_exception(local, up, everywhere, reaches):
    given = {HERE: local, UP: up, ALL: everywhere}
    rules = ReachRules([(each.encode(), reach) for reach, text in given.items() for each in text.split()])
    assert {topic: rules.reach_of(topic.encode()) for topic in reaches} == reaches


def test_the_index_finds_every_topic_of_a_filter_and_none_with_another_level(limits):
    limits(filters, INDEX_BUCKETS=7)

    def names(*levels):
        return [b"/".join(each) for size in (1, 2, 3) for each in itertools.product(levels, repeat=size)]

    topics = [*names(b"a", b"b", b""), b"a/" * 20]
    index = TopicIndex()
    for topic in topics:
        index.add(topic)
    for topic in topics[1::3]:
        index.remove(topic)
        topics.remove(topic)
    index.add(topic)
    topics.append(topic)
    for pattern in filter(is_filter, [*names(b"a", b"", b"+", b"#"), b"a/" * 20]):
        tree = FilterTree()
        tree.add(pattern, None, None)
        deep_enough = {each for each in index.candidates(pattern) if each.count(b"/") >= pattern.count(b"/") - 1}
        assert deep_enough == {*filter(tree.matches, topics)}, pattern
