"""A subscription can change its topics, and can have its gaps reported to a function. Both hold on all five systems."""

import asyncio
import threading

import pytest

import causalcast
from causalcast import SyncBus
from causalcast.protocols import stack as stack_named
from harness.ports import free_ports
from tests.runtime.contract.buses import start
from tests.runtime.contract.readers import GAP, ROOM, publish, rest
from tests.runtime.contract.scene import SYSTEMS, promise
from tests.runtime.internals import group_of


@promise()
async def test_a_subscription_that_changes_its_topics_keeps_one_order(scene):
    a, b, _ = await start(scene, "abc")
    async with b.subscribe("x") as messages:
        await messages.add("y", "z")
        await messages.add("x")
        messages.remove("z", "never read")
        assert (messages.topics, b.status().subscriptions, b.status().topics) == (("x", "y"), 1, 2)
        for number in range(9):
            await publish(a, [number], "xyz"[number % 3])
        got = await rest(messages)
        assert (got if stack_named(scene.stack).orders_plain_topics else sorted(got)) == [0, 1, 3, 4, 6, 7]
        messages.remove("x", "y")
        await publish(a, [9], "x")
        assert await rest(messages) == []
    assert b.status().topics == 0
    messages.remove("x")
    with pytest.raises(RuntimeError, match="only within its block"):
        await messages.add("x")


@promise()
async def test_the_other_topics_flow_while_one_is_added_and_that_one_lacks_nothing_afterwards(scene):
    a, b, c = await start(scene, "abc")
    async with b.subscribe(ROOM) as messages:
        await asyncio.sleep(1)
        scene.network.stall("b", "a", 3)
        adding = scene.spawn(messages.add("new"))
        await publish(b, [1])
        assert await rest(messages, 1) == [1]
        await adding
        await publish(c, [2], "new")
        await publish(a, [3], "new")
        assert sorted(await rest(messages)) == [2, 3]


@promise()
async def test_an_add_that_is_cancelled_or_refused_changes_nothing(scene):
    a, b, _ = await start(scene, "abc")
    async with b.subscribe(ROOM) as messages:
        for number, seconds in enumerate((0, 0.0001, 0.001, 0.01)):
            adding = scene.spawn(messages.add("new"))
            await asyncio.sleep(seconds)
            adding.cancel()
            await asyncio.wait([adding])
            assert ("new" in messages.topics) != adding.cancelled()
            messages.remove("new")
            await publish(a, [100], "new")
            await publish(a, [number])
            assert await rest(messages) == [number]
        with pytest.raises(causalcast.TopicError):
            await messages.add("fine", "")
        await asyncio.sleep(5)
        assert (messages.topics, b.status().subscriptions, b.status().topics) == ((ROOM,), 1, 1)


@promise("evict", "join")
async def test_topics_can_change_while_the_bus_joins_again_and_the_gap_still_comes(scene):
    a, _, c = await start(scene, "abc")
    async with c.subscribe(ROOM, "old") as messages:
        group_of(a).evict(group_of(c).identity)
        while c.status().phase == "member":
            await asyncio.sleep(0.0001)
        await asyncio.sleep(0.0001)
        messages.remove("old")
        await messages.add("new")
        await asyncio.sleep(1)
        for number, topic in enumerate(("old", "new", ROOM)):
            await publish(a, [number], topic)
            await asyncio.sleep(1)
        assert await rest(messages) == [GAP, 1, 2]


@promise()
async def test_on_gap_gets_each_gap_at_its_place_and_the_loop_goes_on(scene):
    scene.limits(SUBSCRIPTION_MESSAGES=3)
    a, b, _ = await start(scene, "abc")
    seen = []

    async def slowly(error):
        await asyncio.sleep(1)
        seen.append(type(error))

    for on_gap in (slowly, lambda error: seen.append(type(error))):
        seen.clear()
        async with b.subscribe(ROOM, on_gap=on_gap) as messages:
            for number in range(5):
                await publish(a, [number])
                await asyncio.sleep(1)
            if on_gap is slowly:  # a read that is cancelled within the function loses no gap
                assert await rest(messages, 0.5) == []
            async for message in messages:
                seen.append(int(message.payload))
                if seen[-1] == 4:
                    break
        assert seen == [causalcast.GapError, 3, 4]
    with pytest.raises(TypeError, match="on_gap is a function"):
        b.subscribe(ROOM, on_gap="reload")


@promise()
async def test_a_call_of_on_gap_outlives_cancelled_reads_and_ends_with_the_block(scene):
    scene.limits(SUBSCRIPTION_MESSAGES=3)
    a, b, _ = await start(scene, "abc")
    seen = []

    async def reload(_):
        seen.append("began")
        try:
            await asyncio.sleep(2.5)
        except asyncio.CancelledError:
            seen.append("cancelled")
            raise
        if seen.count("began") == 2:
            raise LookupError("no snapshot")

    async def fall_behind():
        for number in range(5):
            await publish(a, [number])
            await asyncio.sleep(1)

    async with b.subscribe(ROOM, on_gap=reload) as messages:
        await fall_behind()
        assert [await rest(messages, 1) for _ in range(3)] == [[], [], [3, 4]]
        await fall_behind()
        assert await rest(messages, 1) == []
        await asyncio.sleep(5)
        with pytest.raises(LookupError, match="no snapshot"):
            await anext(messages)
        assert await rest(messages, 1) == [3, 4]
        await fall_behind()
        reading = scene.spawn(anext(messages, "ended"))
        await asyncio.sleep(1)
    assert await reading == "ended"
    assert seen == ["began", "began", "began", "cancelled"]


@pytest.mark.parametrize("stack", SYSTEMS[:5])
def test_threads_change_topics_and_hear_of_gaps_in_the_thread_that_reads(stack, limits):
    limits(SUBSCRIPTION_MESSAGES=2)
    listen = f"127.0.0.1:{free_ports(1)[0]}"
    seen = []

    async def on_the_loop(_):
        seen.append("async")

    with SyncBus(causalcast.Bus("a", listen=listen, peers={"a": listen}, stack=stack)) as bus:
        for on_gap in (lambda _: seen.append(threading.current_thread()), on_the_loop):
            with bus.subscribe("x", on_gap=on_gap) as messages:
                messages.add("y")
                messages.remove("x")
                for number, topic in enumerate("yyxy"):
                    bus.publish(topic, b"%d" % number)
                assert messages.receive(30).payload == b"3"
    assert seen == [threading.current_thread(), "async"]


@promise()
async def test_a_subscription_is_entered_once_and_a_second_attempt_does_it_no_harm(scene):
    a, b, _ = await start(scene, "abc")
    messages = b.subscribe(ROOM)
    entering = scene.spawn(messages.__aenter__())
    for wait in (asyncio.sleep(0), entering):
        await wait
        with pytest.raises(RuntimeError, match="entered once"):
            await messages.__aenter__()
    await publish(a, [1])
    assert await rest(messages) == [1]
    await messages.__aexit__()
    with pytest.raises(RuntimeError, match="entered once"):
        await messages.__aenter__()
