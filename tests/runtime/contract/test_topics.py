"""What `Topic` promises. `api/test_topic_iteration.py` has several iterations side by side, on the same systems."""

import asyncio

import pytest

import causalcast
from causalcast import Subscribed, Unsubscribed
from tests.runtime.contract.scene import got, named, promise, until


@promise("topics")
async def test_what_is_published_after_subscribe_has_returned_arrives_behind_the_event(scene):
    _, writer, reader = await scene.start_all()
    for group in (writer, reader):
        await group.topic("x").subscribe()
    await writer.topic("x").publish(b"1")
    (events,) = scene.read(reader)
    await until(lambda: got(events))
    assert got(events[events.index(Subscribed("x")) :]) == [1]


@promise("topics")
async def test_a_wrong_name_and_a_closed_group_are_refused(scene):
    *_, group = await scene.start_all(journal=True)
    with pytest.raises(causalcast.TopicError):
        await group.topic("x" * 100_000).subscribe()
    with pytest.raises((causalcast.TopicError, causalcast.NotAMemberError)):
        await group.topic("x" * 100_000).publish(b"")
    await scene.kill("r.b")
    with pytest.raises(causalcast.GroupClosedError):
        await group.topic("x").subscribe()
    assert (await scene.start("r.b", journal=True)).identity == "r.b" or not scene.has("journal")


@promise("unsubscribe")
async def test_nothing_comes_behind_the_event_unsubscribed(scene):
    scene.topic = "t"
    root, writer, reader = await scene.start_all()
    heard, events = scene.read(root, reader)
    await scene.send(writer, [1])
    await until(lambda: got(events))
    await reader.topic("t").unsubscribe()
    await scene.send(writer, [2])
    await asyncio.sleep(5)
    assert got(heard) == [1, 2]
    assert got(events[events.index(Unsubscribed("t")) :]) == []


async def ask_for_replies(scene, server, client, *, reads):
    """Use a topic for each of many requests, and leave its second reply unread."""
    for number in range(20):
        replies, topic = (group.topic(f"reply/{number}") for group in (client, server))
        await topic.subscribe()
        await replies.subscribe()
        await scene.send(server, [1, 2], topic.name)
        await (asyncio.wait_for(anext(replies), 3) if reads else asyncio.sleep(0.1))
        await replies.unsubscribe()


@promise("subscribers")
async def test_topics_that_were_iterated_and_abandoned_leave_the_queue(scene):
    scene.limits(QUEUED_EVENTS=16)
    server, other, client = await scene.start_all()
    scene.read(server, other, client)
    await ask_for_replies(scene, server, client, reads=True)
    await until(lambda: not client.untaken, 15)


@promise("subscribers")
async def test_a_program_that_iterates_only_a_topic_is_not_stopped_by_topics_that_it_has_left(scene):
    scene.limits(QUEUED_EVENTS=16)
    server, other, client = await scene.start_all()
    scene.read(server, other)
    wanted = aiter(client.topic("t"))
    await ask_for_replies(scene, server, client, reads=False)
    await scene.send(server, [1])
    assert (await asyncio.wait_for(anext(wanted), 3)).payload == b"1"
    assert client.untaken < 20


@promise("subscribers", "join")
async def test_nor_by_broadcasts_which_it_gets_or_is_told_of_if_it_iterates_the_group_after_all(scene):
    scene.limits(QUEUED_EVENTS=16)
    server, other, client = await scene.start_all()
    scene.read(server, other)
    wanted = aiter(client.topic("t"))
    for first in range(1, 51, 5):
        await scene.send(server, range(first, first + 5), "")
        await scene.send(server, [first])
        assert int((await asyncio.wait_for(anext(wanted), 3)).payload) == first
    (events,) = scene.read(client)
    await asyncio.sleep(1)
    missed = [number for gap in named(events, "missed") for number in range(gap.first, gap.last + 1)]
    assert missed + got(events) == [*range(1, 51)]
    assert client.status().missed == len(missed)
    assert "iterates only topics" in scene.log.text


@promise("subscribers", "join")
async def test_a_busy_loop_over_the_group_keeps_its_broadcasts_when_a_topic_is_iterated_later(scene):
    scene.limits(QUEUED_EVENTS=16)
    server, other, client = await scene.start_all()
    scene.read(server, other)
    await scene.send(server, [0], "")
    async for event in client:
        if got([event]):
            break
    aiter(client.topic("t"))
    await scene.send(server, range(1, 51), "")
    await asyncio.sleep(15)
    (events,) = scene.read(client)
    await until(lambda: got(events) == [*range(1, 51)])


@promise("subscribers")
async def test_a_slow_iteration_gets_all_that_came_before_each_unsubscribe(scene):
    writer, _, reader = await scene.start_all()
    topic = aiter(reader.topic("t"))
    for numbers in ([1, 2], [3]):
        await topic.subscribe()
        await scene.send(writer, numbers)
        await asyncio.sleep(1)
        await topic.unsubscribe()
        await asyncio.sleep(15)
    assert [int(message.payload) async for message in topic] == [1, 2, 3]


@promise("unsubscribe")
async def test_a_topic_is_delivered_from_each_subscribe_to_the_next_unsubscribe_however_late_it_is_read(scene):
    scene.topic = "t"
    _, writer, reader = await scene.start_all()
    for numbers, change in (([1, 2], "unsubscribe"), ([3, 4], "subscribe"), ([5, 6], "unsubscribe"), ([7], "")):
        await scene.send(writer, numbers)
        await asyncio.sleep(1)
        if change:
            await getattr(reader.topic("t"), change)()
            await asyncio.sleep(1)
    (events,) = scene.read(reader)
    await asyncio.sleep(1)
    assert got(events) == [1, 2, 5, 6]


@promise("unsubscribe", "journal")
async def test_a_journal_keeps_an_unsubscribe_whether_or_not_its_event_was_taken(scene):
    scene.topic = "t"
    _, writer, reader = await scene.start_all(journal=True)
    await reader.topic("t").unsubscribe()
    await reader.commit()
    for number, (is_killed, redeliver) in enumerate([(True, False), (True, False), (False, False), (False, True)]):
        await (scene.kill("r.b") if is_killed else reader.close())
        reader = await scene.start("r.b", journal=True, redeliver=redeliver)
        (events,) = scene.read(reader)
        await scene.send(writer, [-1])
        await scene.send(writer, [number], "")
        await asyncio.sleep(10)
        assert got(events) == [number]


@promise("topics")
async def test_a_member_publishes_without_subscribing_also_after_a_pause_and_a_restart(scene):
    _, writer, reader = await scene.start_all(journal=True)
    await reader.topic("x").subscribe()
    heard, _ = scene.read(reader, writer)
    for number, pause in enumerate((0, 1, 64, 66, 70, 120)):
        await scene.send(writer, [number], "x")
        await asyncio.sleep(pause)
    await scene.send(writer, [6], "x")
    await asyncio.sleep(1)
    await scene.kill("r.a")
    await scene.send(await scene.start("r.a", journal=True), [7], "x")
    await until(lambda: len(got(heard)) == 8)
    assert got(heard) == [*range(8)]


@promise("subscribers")
async def test_a_mere_publisher_gets_nothing_of_its_topic_until_it_subscribes(scene):
    _, one, other = await scene.start_all()
    events, _ = scene.read(one, other)
    for number, pause in enumerate((0, 1, 61, 64, 65, 66, 70)):
        topic = f"x{number}"
        await scene.send(one, [-1], topic)
        await scene.send(other, [-1], topic)
        await asyncio.sleep(pause)
        if pause:
            await scene.send(other, [-1], topic)
            await asyncio.sleep(0.5)
            events.clear()
        await one.topic(topic).subscribe()
        await scene.send(other, [number], topic)
        await asyncio.sleep(80)
        await scene.send(other, [number], topic)
        await asyncio.sleep(1)
        assert [each for each in events if isinstance(each, Subscribed | Unsubscribed)][-1:] == [Subscribed(topic)]
        assert got(events[events.index(Subscribed(topic)) :])[-2:] == [number, number]
        assert not got(events[: events.index(Subscribed(topic))])


@promise("topics")
async def test_the_name_of_a_topic_is_text(scene):
    group, *_ = await scene.start_all()
    for call in (group.topic, group.subscribe, group.unsubscribe, lambda topic: group.send(b"", topic)):
        with pytest.raises(TypeError, match="text, not 17"):
            call(17)
