"""A retained value stays deleted, although the nodes remember only so many deletions."""

import asyncio

import pytest

from causalcast.mqtt import retained
from causalcast.mqtt.deletions import DeletionRepeater
from tests.mqtt.virtual import simulate

NAMES = ("hq", "hq.site", "hq.other")
DELETIONS = 5


@pytest.mark.parametrize("history", ["plain", "replaced before the deletion", "site restarts"])
def test_a_partition_with_many_deletions_brings_no_value_back_and_loses_none(tmp_path, monkeypatch, history):
    monkeypatch.setattr(retained, "DELETIONS", DELETIONS)

    async def scene(network, root, site, other):
        network.divide({"hq": 0, "hq.other": 0, "hq.site": 1})
        device = await site.client("device")
        await device.publish(b"deleted", b"old", retain=True)
        await device.publish(b"kept", b"as old", retain=True)
        await asyncio.sleep(2)
        if history == "site restarts":
            await site.stop(kill=True)
            await site.start()
        elif history == "replaced before the deletion":
            await (await other.client("device")).publish(b"deleted", b"newer", retain=True)
            await asyncio.sleep(2)
        cleaner = await root.client("cleaner")
        for topic in (b"deleted", *(b"%d" % number for number in range(2 * DELETIONS))):
            await cleaner.publish(topic, b"", retain=True)
        network.divide({})
        await asyncio.sleep(30)
        for node in (root, site, other):
            assert await node.retained() == {b"kept": b"as old"}

    simulate(scene, tmp_path, NAMES)


@pytest.mark.parametrize("prefix", [b"bergen/", b""])
def test_a_deletion_that_could_not_be_repeated_hits_no_topic_of_a_new_prefix(tmp_path, monkeypatch, prefix):
    flush = DeletionRepeater.flush

    async def scene(network, root, site):
        office = await root.client("office")
        await office.publish(prefix + b"door", b"another door", retain=True)
        await (await site.client("device")).publish(b"door", b"open", retain=True)
        await asyncio.sleep(15)
        # As on a full disk, the site can send no repetition, until it has changed its prefix.
        monkeypatch.setattr(
            DeletionRepeater, "flush", lambda self: site.server.broker.node.prefix == prefix and flush(self)
        )
        await office.publish(b"oslo/door", b"", retain=True)
        await asyncio.sleep(0.05)
        await site.group.commit()
        await site.stop(kill=True)
        site.settings = site.settings._replace(prefix=prefix)
        await site.start()
        await asyncio.sleep(15)
        assert await root.retained() == {prefix + b"door": b"another door"}

    simulate(scene, tmp_path, NAMES[:2], settings={"hq.site": {"prefix": b"oslo/"}})
