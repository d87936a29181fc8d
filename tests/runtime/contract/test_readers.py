"""An iteration that cannot get its messages says so once, and an ordinary one says nothing."""

import asyncio
import contextlib

from tests.runtime.contract.scene import got, promise


def warnings(scene):
    return [line for line in scene.log.messages if "iterate" in line]


async def collect(messages):
    return [message async for message in messages]


@promise()
async def test_a_second_reader_is_reported_once_and_shares_the_messages(scene):
    sender, member, _ = await scene.start_all()
    first, second = scene.read(member, member)
    for number in range(5):
        await scene.send(sender, [number])
        await asyncio.sleep(1)
    assert sorted(got(first + second)) == list(range(5))
    (line,) = warnings(scene)
    assert line.startswith("r.a: has several consumers of its events")


@promise()
async def test_readers_that_follow_each_other_are_not_reported(scene):
    _, member, _ = await scene.start_all()
    for _ in range(3):
        reader = scene.spawn(collect(member))
        await asyncio.sleep(0.1)
        reader.cancel()
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(0.1):
                await collect(member)
    assert warnings(scene) == []


@promise()
async def test_iterating_a_member_that_only_sends_is_reported_once(scene):
    _, member, _ = await scene.start_all(send_only=True)
    for _ in range(2):
        with contextlib.suppress(TimeoutError):
            await asyncio.wait_for(collect(member), 1)
    (line,) = warnings(scene)
    assert line.startswith("r.a: is iterated, but gets no messages")


@promise("subscribers")
async def test_a_topic_with_two_readers_or_without_a_subscription_is_reported_once(scene):
    _, member, _ = await scene.start_all()
    for _ in range(2):
        scene.spawn(collect(member.topic("t")))
    for _ in range(10):
        with contextlib.suppress(TimeoutError):
            await asyncio.wait_for(collect(member.topic("forgotten")), 0.3)
    shared, forgotten = warnings(scene)
    assert "several consumers of the topic 't'" in shared
    assert "'forgotten' without a subscription" in forgotten


@promise("subscribers")
async def test_a_subscription_that_is_restored_slow_or_just_ended_is_not_reported(scene):
    await scene.start_all(journal=True)
    await scene.kill("r.a")
    member = await scene.start("r.a", journal=True)
    scene.network.latency_s["r", "r.a"] = 1.5
    scene.read(member)
    for name in ("", "t", "u", "v"):
        scene.spawn(collect(member.topic(name)))
    await asyncio.sleep(0.1)
    for name in "uvw":
        await member.topic(name).subscribe()
    member.unsubscribe("w")
    await collect(member.topic("w"))
    await asyncio.sleep(3)
    assert warnings(scene) == []
