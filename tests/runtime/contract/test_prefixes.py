"""Subscriptions by prefix, `stop`, and the names of senders. Each guarantee holds on all five protocols."""

import asyncio

import pytest

import causalcast
from causalcast import Prefix
from causalcast.protocols import stack as stack_named
from causalcast.runtime.envelope import LOSS_NOTICE
from tests.runtime.contract.buses import start
from tests.runtime.contract.readers import GAP, publish, rest
from tests.runtime.contract.scene import promise
from tests.runtime.contract.services import outcome, respond
from tests.runtime.internals import send_envelope


async def is_refused(scene, bus):
    """Return whether the protocol has no prefixes, after checking its error."""
    if stack_named(scene.stack).orders_plain_topics:
        return False
    with pytest.raises(causalcast.UnsupportedByStackError, match="list the topics"):
        await bus.subscribe("t", Prefix("orders.")).__aenter__()
    assert bus.status().subscriptions == bus.status().topics == 0
    return True


@promise()
async def test_a_prefix_gets_each_matching_message_once_with_its_topic(scene):
    a, b = await start(scene, "ab")
    if await is_refused(scene, b):
        return
    topics = ["a@b%.1", "a@b%.", "a@b", "a@b%.2", "a@b%.*", "x"]
    entries = Prefix("a@b%."), Prefix("a@b%.1"), "a@b%.1"
    async with b.subscribe(*entries) as remote, a.subscribe(*entries) as own, b.subscribe("a@b%.*") as literal:
        await asyncio.sleep(5)
        for pause_s in (None, 1):
            for number, topic in enumerate(topics):
                await a.publish(topic, b"%d" % number)
                if pause_s:
                    await asyncio.sleep(pause_s)
            for messages in (remote, own):
                assert [(await anext(messages)).topic for _ in range(4)] == [topics[each] for each in (0, 1, 3, 4)]
                assert await rest(messages, 1) == []
            assert await rest(literal, 1) == [4]


@promise()
async def test_a_prefix_is_added_and_removed_and_never_matches_a_service(scene):
    a, b = await start(scene, "ab")
    if await is_refused(scene, b):
        return
    await respond(scene, a)
    async with b.subscribe("x") as messages:
        for change, expected in ((None, [2]), (messages.add, [1, 2]), (messages.remove, [2]), (messages.add, [1, 2])):
            if change is not None and (waiting := change(Prefix(""))) is not None:
                await waiting
            await asyncio.sleep(5)
            assert await outcome(b) == b"a"
            await publish(a, [1], "y")
            await publish(a, [2], "x")
            assert await rest(messages, 2) == expected


@promise()
async def test_a_loss_in_a_matching_topic_that_was_never_seen_is_a_gap(scene):
    a, b = await start(scene, "ab")
    if await is_refused(scene, b):
        return
    async with b.subscribe(Prefix("orders.")) as orders, b.subscribe(Prefix("alerts.")) as alerts:
        await asyncio.sleep(5)
        send_envelope(a, "orders.7", LOSS_NOTICE, 0)
        assert (await rest(orders), await rest(alerts)) == ([GAP], [])


@promise()
async def test_stop_ends_the_loop_after_the_queued_messages(scene):
    a, b = await start(scene, "ab")
    async with b.subscribe("t") as messages, a.subscribe("t") as own, b.subscribe("t") as waiting:
        await asyncio.sleep(5)
        await publish(a, range(10), "t")
        own.stop()
        await asyncio.sleep(1)
        messages.stop()
        messages.stop()
        await publish(a, [10], "t")
        for each in (messages, own):
            assert [int(message.payload) async for message in each] == [*range(10)]
        assert await rest(waiting) == [*range(11)]
        reading = scene.spawn(anext(waiting, "ended"))
        await asyncio.sleep(1)
        waiting.stop()
        assert await reading == "ended"


@promise()
async def test_a_bus_reports_each_name_as_it_was_given(scene):
    names = ["hub", "web-1.example.org", "a%2Eb"]
    peers = {name: f"host{number}:7400" for number, name in enumerate(names)}
    for name in names:
        scene.groups[name] = causalcast.Bus(name, listen=peers[name], peers=peers, stack=scene.stack)
    buses = await asyncio.gather(*(bus.__aenter__() for bus in scene.groups.values()))
    async with buses[0].subscribe("t") as messages, buses[0].serve("s") as requests:
        await asyncio.sleep(20)
        for bus in buses:
            await publish(bus, range(3), "t")
            assert {(await anext(messages)).sender for _ in range(3)} == {bus.name}
            scene.spawn(outcome(bus, topic="s"))
            assert (await anext(requests)).sender == bus.name
    for bus in buses:
        status = bus.status()
        assert causalcast.member_name(status.identity) == bus.name
        reported = {*status.peers, *status.members, *(link.peer for link in status.links)}
        assert len(reported) > 1
        assert set(map(causalcast.member_name, reported)) <= set(names)
