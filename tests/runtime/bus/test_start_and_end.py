"""What a bus gets of the messages from before its start, and whom its close waits for."""

import asyncio

import pytest

from causalcast import GroupClosedError, LastHolderError
from tests.runtime.bus.chosen_stacks import on
from tests.runtime.contract.buses import bus_of, now, start
from tests.runtime.contract.readers import GAP, ROOM, publish, rest
from tests.runtime.internals import crash_bus


@on("tcb-dynamic", "vcube-ps")
async def test_only_on_tcb_does_the_first_holder_of_a_name_get_what_is_older_than_its_process(scene):
    (a,) = await start(scene, "a", "ab")
    await publish(a, [1])
    await asyncio.sleep(15)
    scene.network.divide({"a": 1})
    (b,) = await start(scene, "b", "ab")
    messages = await b.subscribe(ROOM).__aenter__()
    scene.network.divide({})
    assert await rest(messages) == ([1] if scene.stack == "tcb-dynamic" else [GAP])


@on("tcb-dynamic")
async def test_a_joiner_gets_a_gap_for_a_delayed_message_that_its_predecessor_may_have_handled(scene):
    """A joiner with a new name may still have had a predecessor, as a pod has."""
    _, b, _ = await start(scene, "abd", way="join")
    await asyncio.sleep(2)
    scene.network.divide({"b": 1})
    await publish(b, [1])
    await asyncio.sleep(15)
    (c,) = await start(scene, "c", "a", way="join")
    messages = await c.subscribe(ROOM).__aenter__()
    scene.network.divide({})
    await publish(b, [2])
    assert await rest(messages, 5) == [GAP, 2]


@on("tcb-dynamic")
async def test_the_successor_of_a_listed_bus_gets_no_delayed_message_from_before_its_start(scene):
    _, b, c = await start(scene, "abc")
    await asyncio.sleep(2)
    await crash_bus(c, scene.network)
    c = bus_of(scene, "c", "abc")  # its start is its entering, and not this
    scene.network.cut("b", "a")
    await publish(b, [1])
    await asyncio.sleep(0.5)
    await c.__aenter__()
    messages = await c.subscribe(ROOM).__aenter__()
    scene.network.mend_all()
    await publish(b, [2])
    assert await rest(messages, 2) == [2]


@on("tcb-dynamic", "pc")
async def test_a_close_gives_a_slow_member_the_rest_of_its_time(scene):
    a, *_ = await start(scene, "abc")
    await asyncio.sleep(2)
    scene.network.stall("a", "c", 2)
    await publish(a, [1])
    began = now()
    await a.close()
    assert 2 <= now() - began < 3


@on("tcb-dynamic")
async def test_a_close_ends_the_services_and_the_requests_that_wait(scene):
    a, b = await start(scene, "ab")
    async with a.serve("here") as requests, b.serve("there") as unanswered:
        asking = scene.spawn(a.request("there", b"", timeout=60))
        await anext(unanswered)
        async with asyncio.timeout(10):
            await a.close()
            assert [each async for each in requests] == []
            with pytest.raises(GroupClosedError):
                await asking


@on("tcb-dynamic", "pc")
async def test_a_second_close_does_not_hide_the_loss_from_the_first(scene):
    a, _ = await start(scene, "ab")
    await asyncio.sleep(2)
    scene.network.divide({"a": 1})
    await publish(a, [1])
    results = await asyncio.gather(a.close(3), a.close(3), return_exceptions=True)
    assert [type(each) for each in results] == [LastHolderError] * 2
    await a.close()
