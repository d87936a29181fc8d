"""`async for message in topic`, and the other conveniences of topics, on both publish/subscribe systems."""

import asyncio

import pytest

import causalcast
from causalcast import Delivered, MembershipChanged, TopicError, UnsupportedByStackError
from causalcast.audit import run_audit
from tests.runtime.cluster import members, run
from tests.runtime.internals import host_of
from tests.runtime.topics import BOTH, drain, numbers, play


async def payloads(topic):
    return [message.payload async for message in topic]


@pytest.mark.parametrize("stack", BOTH)
def test_topics_and_the_group_are_iterated_side_by_side_each_in_causal_order(stack, tmp_path):
    async def answer(topic):
        async for message in topic:
            await topic.publish(message.payload + b"!")

    async def rest(group):
        return [event.message.payload async for event in group if isinstance(event, Delivered)]

    async def scene(members):
        asker, answerer, reader = await members.start_all("x", "y", "z", trace=tmp_path / "trace")
        others = asyncio.create_task(rest(reader))
        await asyncio.sleep(1)
        tasks = [asyncio.create_task(each) for each in (drain(asker), drain(answerer), answer(answerer.topic("x")))]
        x, y = (asyncio.create_task(payloads(reader.topic(name))) for name in "xy")
        for number in range(20):
            for name in "xyz":
                await asker.topic(name).publish(b"%s%d" % (name.encode(), number))
            await asyncio.sleep(0.01)
        await asyncio.sleep(5)
        await reader.topic("x").unsubscribe()
        talk = await x
        assert len(talk) == 40
        assert all(talk.index(b"x%d" % number) < talk.index(b"x%d!" % number) for number in range(20))
        await reader.close()
        assert await y == [b"y%d" % number for number in range(20)]
        assert await others == [b"z%d" % number for number in range(20)]
        assert not any(task.done() for task in tasks)

    play(scene, stack, tmp_path)
    assert run_audit(tmp_path / "trace", engine="local").verdict == "pass"


@pytest.mark.parametrize("stack", BOTH)
def test_what_one_iteration_has_passed_over_survives_a_kill(stack, tmp_path):
    async def scene(members):
        writer, _, reader = await members.start_all("x", "y")
        for _ in range(10):
            for name in "xy":
                await writer.topic(name).publish(b"")
        await asyncio.sleep(1)
        assert await numbers(reader.topic("y"), 6) == ([1, 2, 3, 4, 5, 6], [])
        assert await numbers(reader.topic("x"), 1) == ([1], [])
        await members.kill("r.b")
        reader = await members.start("r.b")
        assert await numbers(reader.topic("y"), 4) == ([7, 8, 9, 10], [])
        assert await numbers(reader.topic("x"), 9) == ([*range(2, 11)], [])

    play(scene, stack, tmp_path)


@pytest.mark.parametrize("stack", BOTH[:2])
def test_a_program_that_iterates_only_a_topic_is_not_stopped_by_other_news(stack, tmp_path, limits):
    limits(QUEUED_EVENTS=16)

    async def scene(members):
        writer, other, reader = await members.start_all("x")
        tasks = [asyncio.create_task(drain(each)) for each in (writer, other)]
        await reader.topic("x").unsubscribe()
        await reader.topic("x").subscribe()
        reading = asyncio.create_task(numbers(reader.topic("x"), 40))
        for _ in range(40):
            host_of(reader).announce(MembershipChanged(back=("r.a",)))
            await writer.topic("x").publish(b"")
            await asyncio.sleep(0.05)
        assert await asyncio.wait_for(reading, 1) == ([*range(1, 41)], [])
        assert reader.untaken <= 5
        assert not any(task.done() for task in tasks)

    play(scene, stack, tmp_path)


def test_the_iteration_of_a_topic_tells_of_an_eviction(tmp_path):
    async def scene(members):
        root, _, reader = await members.start_all("x")
        reading = asyncio.create_task(payloads(reader.topic("x")))
        await asyncio.sleep(1)
        root.evict("r.b")
        with pytest.raises(causalcast.EvictedError):
            await reading

    play(scene, "locamu", tmp_path)


@pytest.mark.parametrize(
    ("options", "error"),
    [({"stack": "tcb"}, UnsupportedByStackError), ({"stack": "vcube-ps", "send_only": True}, RuntimeError)],
)
def test_a_member_whose_events_have_one_order_refuses_the_iteration(options, error):
    async def main():
        async with members("ab", **options) as (group, _):
            with pytest.raises(error, match="'x'"):
                aiter(group.topic("x"))

    run(main())


@pytest.mark.parametrize("stack", BOTH[:2])
def test_a_name_like_a_filter_gets_a_warning(stack, tmp_path, caplog):
    filters = ["kitchen/+", "+/door", "#", "house/#", "order.*", "order.>", "news*"]

    async def scene(members):
        await members.start_all(*filters, "c++", "room#4", "a->b", "house/door")

    play(scene, stack, tmp_path)
    warned = [each.split("'")[1] for each in caplog.messages if each.startswith("r: ") and "like a filter" in each]
    assert warned == filters


def test_the_error_for_a_name_with_an_at_sign_says_how_to_avoid_the_scope(tmp_path):
    async def scene(members):
        _, writer, reader = await members.start_all()
        with pytest.raises(TopicError, match="append @r for the whole tree"):
            await reader.topic("inbox/ann@example.org").subscribe()
        await reader.topic("inbox/ann@example.org@r").subscribe()
        await writer.topic("inbox/ann@example.org@r").publish(b"")
        assert await numbers(reader.topic("inbox/ann@example.org@r"), 1) == ([1], [])

    play(scene, "locamu", tmp_path)
