"""The verdict of `flush` and `close` belongs to the publications, whatever else a bus sends or goes through."""

import asyncio
import itertools

import pytest

from causalcast import LastHolderError
from tests.runtime.contract.buses import end_all, now, start, warnings, ways_in
from tests.runtime.contract.readers import GAP, ROOM, publish, rest
from tests.runtime.contract.scene import promise, until
from tests.runtime.internals import lift

KEPT_FOR_ALL = (True, True, True), [0, 1]
"""The first holder of a name among the `peers` of TCB gets the whole backlog, whenever it starts."""
KEPT_FOR_RUNNING = (True, False, False), [0, 1]
"""The backlog is sent, but a process may drop what is older than itself. So only an early peer is evidence."""
LOST_IN_MERGE = (False, False, False), [GAP]
"""Each bus has bootstrapped a group, and one of them gives way to the other."""
AFTER_A_START_APART = {
    ("tcb-dynamic", "peers"): KEPT_FOR_ALL,
    ("tcb-dynamic", "join"): LOST_IN_MERGE,
    ("pc", "peers"): KEPT_FOR_RUNNING,
    ("pc", "join"): KEPT_FOR_RUNNING,
    ("cptcast", "peers"): KEPT_FOR_RUNNING,
    ("cptcast", "join"): KEPT_FOR_RUNNING,
    ("vcube-ps", "peers"): KEPT_FOR_RUNNING,
    ("locamu", "peers"): LOST_IN_MERGE,
    ("locamu", "join"): LOST_IN_MERGE,
}
"""Whether `flush` succeeds if the peer has started before publication 0, before 1 or after both, and what it gets."""


async def is_flushed(bus, timeout=1):
    try:
        await bus.flush(timeout)
    except LastHolderError:
        return False
    return True


@promise()
async def test_in_a_partition_flush_succeeds_exactly_if_nothing_was_published(scene):
    a, b = await start(scene, "ab")
    messages = await b.subscribe(ROOM).__aenter__()
    await a.subscribe(ROOM).__aenter__()
    await asyncio.sleep(5)
    for steps in itertools.product(("publish", "send an empty envelope", "pause"), repeat=3):
        await publish(a, [0])
        await a.flush()
        scene.network.divide({"a": 1})
        for step in steps:
            if step == "publish":
                await publish(a, [1])
            elif step == "pause":
                await asyncio.sleep(0.05)
            else:
                lift(a)
        assert await is_flushed(a, 0.2) == ("publish" not in steps), steps
        scene.network.divide({})
        await a.flush(30)
        assert await rest(messages, 0.5) == [0, *[1] * steps.count("publish")], steps


@promise()
async def test_a_bus_that_starts_apart_flushes_only_what_a_later_peer_gets(scene):
    """The peer starts before both publications, between them, or after them."""
    for way, starts_before in itertools.product(ways_in(scene), range(3)):
        scene.network.divide({"a": 1})
        (a,) = await start(scene, "a", "ab", way=way)
        for number in range(3):
            if number == starts_before:
                (b,) = await start(scene, "b", "ab", way=way)
                messages = await b.subscribe(ROOM).__aenter__()
            await asyncio.sleep(1)
            if number < 2:
                await publish(a, [number])
                lift(a)
                assert not await is_flushed(a)
        scene.network.divide({})
        verdicts, received = AFTER_A_START_APART[scene.stack.partition("(")[0], way]
        assert await is_flushed(a, 30) == verdicts[starts_before], (way, starts_before)
        assert await rest(messages, 30) == received, (way, starts_before)
        await end_all(scene)


@promise("join", "auto-evict")
async def test_a_message_that_an_eviction_has_lost_fails_each_flush_until_a_later_one_is_acknowledged(scene):
    *_, c = buses = await start(scene, "abc", way="join")
    messages, *_ = [await bus.subscribe(ROOM).__aenter__() for bus in buses]
    await asyncio.sleep(5)
    scene.network.divide({"c": 1})
    await publish(c, [1])
    flushing = scene.spawn(is_flushed(c, 2000))
    await asyncio.sleep(90)
    scene.network.divide({})
    await until(flushing.done, 300)
    await asyncio.sleep(20)
    assert await rest(messages) == [GAP]
    assert not flushing.result()
    lift(c)
    assert not await is_flushed(c, 30)
    await publish(c, [2])
    await c.flush()


@promise()
async def test_a_close_in_a_partition_raises_at_its_timeout_and_logs_without_one(scene):
    a, b, c = await start(scene, "abc")
    for bus in a, b, c:
        await bus.subscribe(ROOM).__aenter__()
    await asyncio.sleep(5)
    scene.network.divide({"a": 1, "b": 2})
    await asyncio.gather(publish(a, [1]), publish(b, [2]))
    began = now()
    with pytest.raises(LastHolderError, match="within 2 s: the members do not answer"):
        await a.close(2)
    assert 2 <= now() - began < 3
    await b.close(0)
    assert now() - began < 3
    assert len([each for each in warnings(scene) if "acknowledged the last messages of b" in each]) == 1
