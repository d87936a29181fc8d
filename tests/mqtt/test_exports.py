"""Retained values go where the present filters and prefix say, whatever those were at their publication."""

import asyncio

import pytest
from msgspec.structs import replace

from causalcast.mqtt.exporter import RetainedExporter
from causalcast.mqtt.messages import ALL, HERE, UP
from causalcast.mqtt.retained import RetainedMessages
from tests.mqtt.virtual import simulate

TREE = ("hq", "hq.hub", "hq.hub.a", "hq.hub.b")
VALUES = {b"set/%d" % number: b"21" for number in range(10)}


async def retain(node, values):
    writer = await node.client("writer", clean=True)
    for topic, payload in values.items():
        await writer.publish(topic, payload, retain=True)
    await asyncio.sleep(3)


async def change(node, **settings):
    await node.stop()
    node.settings = node.settings._replace(**settings)
    await node.start()
    await asyncio.sleep(10)


@pytest.mark.sampled(5)
@pytest.mark.parametrize("event", ["none", "it is killed before it sends", "0.8.0 has stored them"])
@pytest.mark.parametrize(("old", "new"), [(HERE, UP), (HERE, ALL), (UP, ALL), (UP, HERE), (UP, UP)])
def test_values_go_as_far_as_a_changed_filter_says(tmp_path, monkeypatch, old, new, event):
    async def scene(network, root, hub, site, other):
        with monkeypatch.context() as patch:
            if "0.8.0" in event:
                put = RetainedMessages.put
                patch.setattr(RetainedMessages, "put", lambda self, value: put(self, replace(value, is_own=None)))
            await retain(site, VALUES)
            await site.stop()
        site.settings = site.settings._replace(reaches=[(b"#", new)])
        if "killed" in event:
            with monkeypatch.context() as patch:
                patch.setattr(RetainedExporter, "tick", lambda _: None)
                await site.start()
                await asyncio.sleep(3)
                await site.stop(kill=True)
        await site.start()
        await asyncio.sleep(5)
        assert await root.retained() == VALUES
        assert await other.retained() == (VALUES if new == ALL else {})
        assert await root.retained(b"$SYS/broker/connection/hq/#") == {}
        await change(site)
        assert [*await site.retained()] == [*VALUES]
        await site.stop()
        await other.replace()
        await asyncio.sleep(20)
        assert await other.retained() == (VALUES if new == ALL else {})

    simulate(scene, tmp_path, TREE, settings={"hq.hub.a": {"reaches": [(b"#", old)]}})


def test_a_node_exports_no_value_of_another_node(tmp_path):
    async def scene(network, root, hub, site, other):
        await retain(site, {b"up/meter": b"1"})
        await retain(hub, {b"up/own": b"2"})
        await change(hub, reaches=[])
        assert await other.retained() == {b"up/own": b"2"}

    simulate(scene, tmp_path, TREE)


def test_a_changed_prefix_takes_own_values_along_and_gets_those_under_the_new_one(tmp_path):
    async def scene(network, root, hub, site, other):
        theirs = {b"new/setting": b"older", b"old/setting": b"newer", b"old/other": b"theirs"}
        await retain(hub, theirs)
        await retain(site, {b"door": b"ours"})
        await change(site, prefix=b"new/")
        assert await site.retained() == {b"setting": b"older", b"other": b"theirs", b"door": b"ours"}
        assert await hub.retained() == theirs | {b"old/door": b"ours", b"new/door": b"ours"}

    simulate(scene, tmp_path, TREE, settings={"hq.hub.a": {"prefix": b"old/"}})
