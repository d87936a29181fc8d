"""What `Bus` promises. The calls are the same on every system, and only `stack=` differs."""

import asyncio
import re

import pytest

import causalcast
from causalcast.protocols import stack as stack_named
from harness.processes import ROOT
from tests.runtime.contract.readers import GAP, ROOM, publish, rest
from tests.runtime.contract.scene import promise, until
from tests.runtime.internals import group_of

PEERS = {"a.example.com": "a:7400", "b.example.com": "b:7400", "c.example.com": "c:7400"}


async def start(scene, name, **way_in):
    bus = causalcast.Bus(name, listen=PEERS[name], stack=scene.stack, **(way_in or {"peers": PEERS}))
    scene.groups[name] = bus
    return await bus.__aenter__()


async def start_all(scene):
    return await asyncio.gather(*(start(scene, name) for name in PEERS))


@promise()
async def test_every_subscription_gets_each_publication_once_under_one_id_and_its_plain_topic(scene):
    a, b, c = await start_all(scene)
    async with a.subscribe(ROOM) as own, b.subscribe(ROOM, ROOM) as one, b.subscribe("other", ROOM) as two:
        await a.publish(ROOM, b"1")
        first = [await anext(each) for each in (own, one, two)]
        assert {(each.topic, each.payload, each.id) for each in first} == {(ROOM, b"1", first[0].id)}
        await publish(c, [2])
        await publish(c, [3], "ada%40example.com/100%")
        assert [await rest(each) for each in (own, one, two)] == [[2]] * 3
    assert a.status().name == "a.example.com"


@promise()
async def test_an_answer_follows_its_question_although_the_askers_line_is_slow(scene):
    a, b, c = await start_all(scene)
    answers = "answers" if stack_named(scene.stack).orders_plain_topics else ROOM
    async with b.subscribe(ROOM) as at_b, c.subscribe(ROOM, answers) as at_c:
        scene.network.stall("a", "c", 3)
        await publish(a, [1])
        await anext(at_b)
        await publish(b, [2], answers)
        assert await rest(at_c) == [1, 2]


@promise()
async def test_a_slow_reader_gets_a_gap_at_either_bound_and_holds_up_nobody(scene):
    scene.limits(SUBSCRIPTION_MESSAGES=50, SUBSCRIPTION_BYTES=100_000)
    a, b, _ = await start_all(scene)
    for count, padding in ((120, b""), (25, b" " * 10_000)):
        async with b.subscribe(ROOM) as slow, b.subscribe(ROOM) as quick:
            for number in range(count):
                await a.publish(ROOM, b"%d" % number + padding)
                assert int((await anext(quick)).payload) == number
            gap, *late = await rest(slow)
            assert gap == GAP
            assert late == [*range(late[0], count)]
            assert len(late) < count // 2
    assert b.status().gaps >= 2


@promise()
async def test_a_quick_reader_gets_a_whole_burst_that_is_larger_than_its_queue(scene):
    scene.limits(SUBSCRIPTION_MESSAGES=1024, SUBSCRIPTION_BYTES=2**22)
    a, b, _ = await start_all(scene)

    async def count(messages):
        for number in range(3000):
            assert int((await anext(messages)).payload) == number

    async with a.subscribe(ROOM) as own, b.subscribe(ROOM) as other:
        await asyncio.gather(count(own), count(other), publish(a, range(3000)))


@promise()
async def test_readers_that_are_cancelled_at_any_moment_leave_nothing_and_disturb_nobody(scene):
    scene.limits(QUEUED_EVENTS=16)
    a, b, _ = await start_all(scene)

    async def visit(topic):
        async with b.subscribe(topic, ROOM) as messages:
            await rest(messages, 100)

    async with b.subscribe(ROOM) as staying:
        for number, seconds in enumerate((0, 0.0001, 0.001, 0.01, 1)):
            visitor = scene.spawn(visit("prices"))
            await asyncio.sleep(seconds)
            visitor.cancel()
            await publish(a, range(100), "prices")
            await publish(a, [number])
        assert await rest(staying) == [0, 1, 2, 3, 4]
        assert (b.status().subscriptions, b.status().topics) == (1, 1)
    assert [message async for message in staying] == []
    async with b.subscribe("prices") as again:
        await publish(a, [7], "prices")
        assert await rest(again) == [7]


@promise()
async def test_a_member_that_was_cut_off_for_long_reads_and_publishes_again_and_no_loss_is_silent(scene):
    has_join = scene.has("auto-evict")
    a = await start(scene, "a.example.com", **({"join": ()} if has_join else {}))
    b, c = [await start(scene, name, **({"join": "a:7400"} if has_join else {})) for name in [*PEERS][1:]]
    for side, cut_off, other in (("c", c, a), ("a", a, b)):
        async with cut_off.subscribe(ROOM) as inside, other.subscribe(ROOM, "quiet") as outside:
            await publish(cut_off, [0])
            await asyncio.sleep(5)
            scene.network.divide({side: 1})
            await publish(cut_off, [1])
            await asyncio.sleep(90)
            await publish(other, [2])
            scene.network.divide({})
            await asyncio.sleep(60)
            await publish(cut_off, [3])
            await asyncio.sleep(5)
            assert await rest(inside) == ([0, 1, GAP, 3] if has_join else [0, 1, 2, 3])
            assert await rest(outside) == ([0, 2, GAP, 3] if has_join else [0, 2, 1, 3])
        assert cut_off.status().rejoins == has_join


@promise()
async def test_what_nobody_has_kept_during_a_very_long_cut_is_announced(scene):
    a, _, c = await start_all(scene)
    async with c.subscribe(ROOM) as messages:
        await publish(a, [0])
        await asyncio.sleep(5)
        scene.network.divide({"c": 1})
        await publish(a, [1])
        await asyncio.sleep(400)
        scene.network.divide({})
        await asyncio.sleep(60)
        await publish(a, [2])
        assert await rest(messages) == ([0, 1, 2] if scene.has("journal") else [0, GAP, 2])


@promise("evict", "join")
async def test_a_bus_that_cannot_join_again_closes_at_once_and_fails_what_waits(scene):
    a, _, c = await start_all(scene)
    group_of(a).evict(group_of(c).identity)
    while c.status().phase == "member":
        await asyncio.sleep(0.0001)
    # Silently, since a bus on TCB goes on alone once it knows that nobody answers.
    for other in "ab":
        scene.network.cut("c", other)
    waiting = [scene.spawn(publish(c, [1])), scene.spawn(c.subscribe(ROOM).__aenter__())]
    await asyncio.sleep(1)
    await asyncio.wait_for(c.close(), 2)
    assert {type(each) for each in await asyncio.gather(*waiting, return_exceptions=True)} == {
        causalcast.GroupClosedError
    }


@promise("evict")
async def test_an_evicted_member_joins_again_and_a_publication_waits_for_that(scene):
    a, _, c = await start_all(scene)
    async with a.subscribe(ROOM) as at_a, c.subscribe(ROOM) as at_c:
        group_of(a).evict(group_of(c).identity)
        while c.status().phase == "member":
            await asyncio.sleep(0.0001)
        await publish(c, [1])
        assert await rest(at_a) == [1]
        await publish(a, [2])
        assert await rest(at_c) in ([GAP, 1, 2], [GAP, 2])
    assert c.status().rejoins == 1


@promise()
async def test_closing_delivers_the_last_publications_and_ends_each_iteration(scene):
    a, b, _ = await start_all(scene)
    async with a.subscribe(ROOM) as own, b.subscribe(ROOM) as other:
        await publish(a, [1])
        await publish(a, [2], "unheard")
        await a.close()
        assert [message.payload async for message in own] == [b"1"]
        assert await rest(other) == [1]
    with pytest.raises(causalcast.GroupClosedError):
        await publish(a, [3])
    with pytest.raises(causalcast.GroupClosedError):
        await a.subscribe(ROOM).__aenter__()
    await until(lambda: a.status().phase == "closed")


@promise()
async def test_wrong_calls_are_refused_and_leave_nothing(scene):
    a, *_ = await start_all(scene)
    for topic, error in (("", causalcast.TopicError), ("x" * 256, causalcast.TopicError), (17, TypeError)):
        with pytest.raises(error):
            await a.publish(topic, b"")
        with pytest.raises(error):
            await a.subscribe(ROOM, topic).__aenter__()
    for payload, error in (("text", TypeError), (bytes(a.payload_limit + 1), causalcast.PayloadTooLargeError)):
        with pytest.raises(error):
            await a.publish(ROOM, payload)
    with pytest.raises(RuntimeError, match="enter the subscription first"):
        await anext(a.subscribe(ROOM))
    assert (a.status().subscriptions, a.status().topics, a.status().broadcasts) == (0, 0, 0)


@promise()
async def test_the_reader_on_the_page_reloads_at_each_gap(scene):
    scene.limits(SUBSCRIPTION_MESSAGES=5)
    page = (ROOT / "docs/guide/bus.md").read_text(encoding="utf-8")
    (recipe,) = (each for each in re.findall(r"(?s)```python\n(.*?)```", page) if "async def visit" in each)
    names = {"causalcast": causalcast}
    exec(recipe, names)
    a, b, _ = await start_all(scene)
    sent = asyncio.Queue(1)

    async def snapshot(room):
        return room.encode()

    scene.spawn(names["visit"](b, ROOM, sent.put, snapshot))
    await until(sent.full)
    for number in range(10):
        await publish(a, [number])
        await asyncio.sleep(1)
    assert [await sent.get() for _ in range(7)] == [ROOM.encode(), b"0", ROOM.encode(), b"6", b"7", b"8", b"9"]
