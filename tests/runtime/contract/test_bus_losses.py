"""Which failures give the subscribers of a bus a gap, and which cost them nothing. Each holds on all five protocols."""

import asyncio

from tests.runtime.contract.buses import kill, start
from tests.runtime.contract.readers import GAP, ROOM, publish, rest
from tests.runtime.contract.scene import promise
from tests.runtime.internals import lift


@promise()
async def test_a_deploy_behind_a_partition_is_a_gap(scene):
    a, b, c = await start(scene, "abc")
    async with c.subscribe(ROOM) as messages, b.subscribe(ROOM):
        await asyncio.sleep(5)
        scene.network.divide({"c": 1})
        await asyncio.sleep(25)
        await publish(a, [1])
        await a.flush()
        await a.close(0)
        await b.close(0)
        await asyncio.sleep(5)
        scene.network.divide({})
        a, _ = await start(scene, "ab", "abc")
        await asyncio.sleep(40)
        await publish(a, [2])
        assert await rest(messages) == [GAP, 2]


@promise()
async def test_one_restart_behind_a_partition_is_no_gap_whoever_is_heard_first(scene):
    a, b, _, d = await start(scene, "abcd")
    async with d.subscribe(ROOM) as messages:
        await asyncio.sleep(5)
        scene.network.divide({"d": 1})
        await asyncio.sleep(15)
        await b.close(0)
        await start(scene, "b", "abcd")
        await asyncio.sleep(10)
        scene.network.divide({"b": 1, "d": 1})
        await asyncio.sleep(3)
        scene.network.divide({})
        await asyncio.sleep(40)
        await publish(a, [1])
        assert await rest(messages) == [1]


@promise()
async def test_neither_a_reboot_nor_two_killed_members_of_five_give_a_gap(scene):
    a, *_ = await start(scene, "abcde")
    async with a.subscribe(ROOM) as messages:
        for number, names in enumerate(("e", "de")):
            await asyncio.sleep(10)
            await kill(scene, *names)
            await asyncio.sleep(30)
            scene.network.divide({})
            successor, *_ = await start(scene, names, "abcde")
            await asyncio.sleep(20)
            await publish(successor, [number])
            assert await rest(messages) == [number]


@promise()
async def test_a_flush_does_not_wait_for_an_envelope_without_messages(scene):
    a, b = await start(scene, "ab")
    async with b.subscribe(ROOM) as messages:
        await asyncio.sleep(5)
        await publish(a, [1])
        await a.flush()
        scene.network.divide({"a": 1})
        lift(a)
        await a.flush()
        scene.network.divide({})
        assert await rest(messages) == [1]
