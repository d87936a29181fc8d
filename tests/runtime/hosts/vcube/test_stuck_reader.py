"""On `vcube-ps` a slow reader paces its own topics, and a stuck one gets gaps instead of holding anybody up."""

import asyncio

import pytest

from causalcast import NoRoomError
from causalcast.runtime.limits import STUCK_S, SUSPECT_S
from tests.runtime.topics import drain, numbers, play


@pytest.fixture(autouse=True)
def small(limits):
    limits(RETAINED_BYTES=100_000, QUEUED_BYTES=200_000)


def now():
    return asyncio.get_running_loop().time()


async def flood(group, count):
    for _ in range(count):
        await group.topic("logs").publish(bytes(10_000))


async def start(members):
    writer, siren, reader = await members.start_all()
    for group, topic in ((writer, "logs"), (reader, "logs"), (writer, "alarm"), (siren, "alarm")):
        await group.topic(topic).subscribe()
    return writer, siren, reader


def test_a_stuck_reader_holds_up_only_its_topic_for_a_bounded_time_and_is_told_what_it_missed(tmp_path):
    async def scene(members):
        writer, siren, reader = await start(members)
        began = now()
        flooding = asyncio.create_task(flood(writer, 200))
        await asyncio.sleep(3)
        assert writer.status().obstacle.startswith("r.b,")
        with pytest.raises(NoRoomError):
            writer.send(b"", "logs")
        writer.send(b"", "alarm")
        await writer.topic("alarm").publish(b"")
        assert await numbers(siren.topic("alarm"), 2) == ([1, 2], [])
        assert now() - began < 4
        await siren.topic("new").subscribe()
        await flooding
        assert STUCK_S < now() - began < STUCK_S + 2 * SUSPECT_S
        await asyncio.sleep(60)
        assert reader.untaken < 40
        assert not writer.status().silent
        counted = reader.status().missed
        await members.kill("r.b")
        got, missed = await numbers((await members.start("r.b")).topic("logs"), 200)
        assert missed + got == [*range(1, 201)]
        assert len(missed) == counted < 185

    play(scene, "vcube-ps", tmp_path)


def test_a_slow_reader_misses_nothing_although_a_message_of_another_topic_is_never_taken(tmp_path):
    async def scene(members):
        writer, _, reader = await start(members)
        await writer.broadcast(b"never taken")
        flooding = asyncio.create_task(flood(writer, 100))
        for number in range(1, 101):
            assert (await anext(reader.topic("logs"))).tag.counter == number
            await asyncio.sleep(4)
        await flooding

    play(scene, "vcube-ps", tmp_path)


def test_a_long_pause_costs_nothing_while_the_backlog_is_small(tmp_path, limits):
    limits(QUEUED_EVENTS=8)

    async def scene(members):
        writer, _, reader = await start(members)
        for _ in range(300):
            await writer.topic("logs").publish(b"")
            await asyncio.sleep(0.2)
        assert await numbers(reader.topic("logs"), 300) == ([*range(1, 301)], [])

    play(scene, "vcube-ps", tmp_path)


def test_a_member_that_is_stuck_in_one_topic_gets_all_of_another(tmp_path):
    async def scene(members):
        writer, siren, reader = await start(members)
        await reader.topic("alarm").subscribe()
        logs = aiter(reader.topic("logs"))
        tasks = [asyncio.create_task(drain(each)) for each in (siren, reader)]
        alarms = asyncio.create_task(numbers(reader.topic("alarm"), 50))
        for _ in range(50):
            await flood(writer, 4)
            await writer.topic("alarm").publish(b"")
            await asyncio.sleep(1)
        assert await alarms == ([*range(1, 51)], [])
        got, missed = await numbers(logs, 200)
        assert missed
        assert missed + got == [*range(1, 201)]
        assert not any(task.done() for task in tasks)

    play(scene, "vcube-ps", tmp_path)
