"""When a publication is written, which batch it joins, and which calls wait or are refused."""

import asyncio
import time
from concurrent.futures import ThreadPoolExecutor
from itertools import groupby

import pytest

from causalcast import TopicError
from causalcast.runtime.api.internals import GroupInternals
from causalcast.runtime.bus import bus as module
from causalcast.runtime.bus import history
from causalcast.runtime.bus.batches import BATCH_PUBLICATIONS, BEHIND_SMALL_BYTES, SMALL_BYTES
from causalcast.runtime.bus.internals import BusInternals
from causalcast.runtime.limits import COALESCE_S
from tests.runtime.bus.chosen_stacks import on
from tests.runtime.contract.buses import start
from tests.runtime.contract.readers import publish, rest
from tests.runtime.internals import history_size


async def pair(scene, *topics, **options):
    """Return the bus `a`, and the subscription of `b`, once the group is quiet."""
    a, b = await start(scene, "ab", **options)
    messages = await b.subscribe(*topics or "t").__aenter__()
    await asyncio.sleep(3)
    return a, messages


async def batch_sizes(messages, count):
    received = [await anext(messages) for _ in range(count)]
    return [len([*batch]) for _, batch in groupby(received, lambda each: each.tag)]


def block(seconds):
    asyncio.get_running_loop().block(seconds)


@on("tcb-dynamic", "pc")
async def test_a_publication_after_a_pause_is_written_before_its_call_returns(scene):
    a, messages = await pair(scene)
    for is_batch_open in False, True:
        if is_batch_open:
            await publish(a, [0], "t")
            await asyncio.sleep(0)
            await publish(a, [0, 0], "t")
        block(0.05)
        before = scene.network.carried["a", "b"]
        await publish(a, [1], "t")
        assert scene.network.carried["a", "b"] > before
    assert await rest(messages, 1) == [1, 0, 0, 0, 1]


@on("tcb-dynamic")
async def test_only_a_publisher_that_blocks_between_its_calls_gives_the_event_loop_turns(scene):
    a, _ = await pair(scene)

    async def gives_a_turn():
        turns = []
        asyncio.get_running_loop().call_soon(turns.append, True)
        await publish(a, [1], "t")
        return bool(turns)

    for _ in range(2):
        assert not await gives_a_turn()
        assert not await gives_a_turn()
        block(0.05)
        assert await gives_a_turn()
        await asyncio.sleep(0.05)


@on("tcb-dynamic")
async def test_a_burst_fills_its_batches_however_long_it_lasts(scene):
    a, messages = await pair(scene)
    count = 2 * BATCH_PUBLICATIONS + 10
    for number in range(count):
        await publish(a, [number], "t")
        block(0.6 * COALESCE_S)
    assert await batch_sizes(messages, count) == [1, BATCH_PUBLICATIONS, BATCH_PUBLICATIONS, 9]


@on("tcb-dynamic")
async def test_tasks_that_have_waited_for_a_turn_after_a_block_share_a_batch(scene):
    a, messages = await pair(scene)
    await publish(a, [0], "t")
    block(0.05)
    await asyncio.gather(*(publish(a, [number], "t") for number in range(1, 20)))
    assert await batch_sizes(messages, 20) == [1, 1, 18]


@on("tcb-dynamic")
async def test_tasks_that_have_waited_for_room_together_share_a_batch(scene):
    a, messages = await pair(scene)
    has_room = asyncio.Event()
    scene.patch.setattr(GroupInternals, "must_wait_to_send", lambda _: True)
    scene.patch.setattr(GroupInternals, "wait_to_send", lambda *_: has_room.wait())
    asyncio.get_running_loop().call_later(1, has_room.set)
    await asyncio.gather(*(publish(a, [number], "t") for number in range(5)))
    received = [await anext(messages) for _ in range(5)]
    assert [int(each.payload) for each in received] == [*range(5)]
    assert len({each.tag for each in received}) == 2


@on("tcb-dynamic")
async def test_a_payload_that_is_not_small_does_not_shorten_its_batch(scene):
    a, messages = await pair(scene)
    count = 2 * BEHIND_SMALL_BYTES // SMALL_BYTES
    for _ in range(1 + count):
        await a.publish("t", bytes(SMALL_BYTES))
    assert await batch_sizes(messages, 1 + count) == [1, count]


@on("tcb-dynamic")
async def test_new_topics_share_a_batch_and_their_names_count_toward_its_size(scene):
    topics = [f"{number:0250}" for number in range(100)]
    a, messages = await pair(scene, *topics, frame_limit=16 * 1024)
    for topic in topics:
        await a.publish(topic, b"")
    with pytest.raises(TopicError):
        await a.publish("", b"")
    assert 2 < len(await batch_sizes(messages, len(topics))) < 20


@on("vcube-ps")
async def test_a_topic_too_many_is_refused_at_its_call_even_in_a_burst(scene):
    scene.limits(TOPICS=4)
    a, messages = await pair(scene)
    await publish(a, [0], "t")
    with pytest.raises(TopicError, match="at most 4"):
        await asyncio.gather(*(a.publish(str(number), b"") for number in range(5)))
    await publish(a, [1], "t")
    assert await rest(messages, 1) == [0, 1]


@on("tcb-dynamic")
async def test_a_mutable_payload_and_a_call_from_another_thread_are_refused_alone_and_in_a_burst(scene):
    a, messages = await pair(scene)
    scene.patch.setattr(time, "monotonic", asyncio.get_running_loop().time)  # other threads would see the real time
    for number in range(3):
        with pytest.raises(TypeError, match="a payload is bytes, not bytearray"):
            await a.publish("t", bytearray(b"9"))
        with ThreadPoolExecutor(1) as pool, pytest.raises(RuntimeError):
            pool.submit(a.publish("t", b"9").send, None).result()
        await publish(a, [number], "t")
    assert await rest(messages, 1) == [0, 1, 2]


@on("vcube-ps")
async def test_backpressure_stops_only_the_topic_whose_subscriber_does_not_answer(scene):
    scene.limits(RETAINED_BYTES=50_000, SHORT_QUEUE_BYTES=10_000)
    a, messages = await pair(scene)
    scene.network.cut("b", "a")

    async def publish_all():
        for _ in range(20):
            await a.publish("t", bytes(10_000))
            await asyncio.sleep(0.01)

    publishing = scene.spawn(publish_all())
    await asyncio.sleep(1)
    assert not publishing.done()
    await asyncio.wait_for(a.publish("other", b""), 0.1)
    scene.network.mend_all()
    await publishing
    assert sum(await batch_sizes(messages, 20)) == 20


@on("pc")
async def test_a_flush_waits_for_what_was_published_without_room(scene):
    scene.network.divide({"a": 1})
    a, b = await start(scene, "ab")
    messages = await b.subscribe("t").__aenter__()
    assert BusInternals(a).publish_without_room("t", b"1")
    flushing = scene.spawn(a.flush(30))
    await asyncio.sleep(1)
    assert not flushing.done()
    scene.network.divide({})
    await flushing
    assert await rest(messages, 1) == [1]


@on("vcube-ps")
async def test_a_bus_that_only_publishes_remembers_a_bounded_number_of_topics(scene):
    scene.limits(module, TOPICS=3, alone=True)
    scene.limits(history, ENTRIES=4)
    (a,) = await start(scene, "a", "ab")
    topics = [*"0123456"]
    known = []
    for topic in topics:
        await a.publish(topic, b"")
        known.append(sum(BusInternals(a).accepts(each, b"") for each in topics))
        assert history_size(a) <= 4
    assert known == [1, 2, 3, 1, 2, 3, 1]


@on("pc")
async def test_new_topics_that_only_appear_inside_batches_are_remembered_within_the_bound_too(scene):
    scene.limits(history, ENTRIES=4)
    (a,) = await start(scene, "a")
    for number in range(20):
        await a.publish("t", b"")
        await a.publish(str(number), b"")
        await asyncio.sleep(0.01)
    assert history_size(a) <= 6
