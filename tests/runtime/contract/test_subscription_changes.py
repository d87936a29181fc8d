"""A subscription gets exactly what was published to its topics while it had them, within the bounds of its queue."""

import asyncio
import gc
import random

import pytest

import causalcast
from causalcast import GapError, GroupClosedError, Prefix
from causalcast.model import Gap
from causalcast.protocols import stack as stack_named
from causalcast.runtime.bus import topics as table_module
from causalcast.runtime.bus.traffic import Traffic
from tests.runtime.contract.buses import start, warnings
from tests.runtime.contract.readers import GAP, publish, rest
from tests.runtime.contract.scene import promise, until
from tests.runtime.internals import announce_gap, group_of

TOPICS = "a", "a.b", "b@c", "c"
PREFIXES = Prefix("a"), Prefix("")


def matches(entries, topic):
    return topic in entries or any(isinstance(each, Prefix) and topic.startswith(each.text) for each in entries)


async def queued(messages):
    messages.stop()
    return [(each.topic, int(each.payload)) async for each in messages]


class Subscriber:
    """A subscription, with what it must have got."""

    def __init__(self, messages, entries):
        self.messages = messages
        self.entries = set(entries)
        self.due = []


async def change_a_subscription(bus, subscribers, entries, chance):
    """Open, widen, narrow or end a subscription. One that ends must have exactly its messages."""
    entry = chance.choice(entries)
    if len(subscribers) < 3:
        subscribers.append(Subscriber(await bus.subscribe(entry).__aenter__(), [entry]))
        return
    subscriber = chance.choice(subscribers)
    match chance.choice(("add", "add", "remove", "remove", "end")):
        case "add":
            await subscriber.messages.add(entry)
            subscriber.entries.add(entry)
        case "remove":
            entry = chance.choice([*(each for each in entries if each in subscriber.entries), entry])
            subscriber.messages.remove(entry)
            subscriber.entries.discard(entry)
        case "end":
            subscribers.remove(subscriber)
            assert await queued(subscriber.messages) == subscriber.due


@promise()
async def test_subscriptions_that_change_within_bursts_get_exactly_their_topics(scene):
    scene.limits(table_module, _MATCHES=2)
    chance = random.Random(1)
    entries = TOPICS + PREFIXES * stack_named(scene.stack).orders_plain_topics
    a, b = await start(scene, "ab")
    subscribers = {a: [], b: []}
    for number in range(0, 900, 6):
        bus = a if number % 30 else b
        if bus is b:  # only a publisher's own subscriptions have an exact edge within a burst
            await asyncio.sleep(0.3)
        await change_a_subscription(bus, subscribers[bus], entries, chance)
        if bus is b:
            await asyncio.sleep(0.3)
        # A protocol that orders each topic alone may reorder a burst over several.
        burst = TOPICS if len(entries) > len(TOPICS) else [chance.choice(TOPICS)]
        for each in range(number, number + chance.randrange(6)):
            await a.publish(topic := chance.choice(burst), b"%d" % each)
            for subscriber in (*subscribers[a], *subscribers[b]):
                subscriber.due += [(topic, each)] * matches(subscriber.entries, topic)
        if len(entries) == len(TOPICS):
            await asyncio.sleep(0.1)
    await asyncio.sleep(1)
    for bus, remaining in subscribers.items():
        assert bus.status().topics == len(set().union(*(each.entries for each in remaining)))
        for subscriber in remaining:
            assert await queued(subscriber.messages) == subscriber.due
        assert (bus.status().topics, bus.status().subscriptions) == (0, 0)
    assert not [each for each in warnings(scene) if "filter" in each or "None" in each]


@promise("stability")
async def test_a_close_within_a_burst_leaves_the_own_subscribers_all_of_it(scene):
    (a,) = await start(scene, "a")
    messages = await a.subscribe("t").__aenter__()
    reading = scene.spawn(rest(messages))
    await asyncio.sleep(1)
    await publish(a, range(5), "t")
    await a.close()
    assert await reading == [*range(5)]


@promise("stability")
async def test_only_unread_bytes_count_against_the_bound_of_a_queue(scene):
    scene.limits(SUBSCRIPTION_BYTES=40)
    a, b = await start(scene, "ab")
    async with b.subscribe("t", "u") as messages, b.subscribe("v"):
        for is_mixed in False, True:
            for count, expected in (4, [*range(4)]), (5, [GAP, 4]), (4, [*range(4)]), (4, [*range(4)]):
                for number in range(count):
                    # The first message of a burst travels alone, and the other two share a batch.
                    for topic in "vvt" if is_mixed else "t":
                        await a.publish(topic, b"%10d" % number if topic == "t" else b"")
                    await asyncio.sleep(0.1)
                assert await rest(messages, 0.5) == expected


@promise("stability")
async def test_a_quick_subscriber_keeps_up_with_a_publisher_that_never_yields(scene):
    scene.limits(SUBSCRIPTION_MESSAGES=64, SUBSCRIPTION_BYTES=64_000, BATCH_PUBLICATIONS=8)
    (a,) = await start(scene, "a")
    async with a.subscribe("t", "u") as messages:
        for size, topics in (1, "t"), (1, "tu"), (1, "tutv"), (2000, "t"), (2000, "tutv"):
            reading = scene.spawn(rest(messages, 1))
            count = 900 if size == 1 else 200
            for number in range(count):
                await a.publish(topics[number % len(topics)], str(number).rjust(size).encode())
            assert await reading == [each for each in range(count) if topics[each % len(topics)] != "v"], (size, topics)


@promise("stability")
async def test_a_subscription_refuses_changes_outside_its_block_and_on_a_closed_bus(scene):
    (a,) = await start(scene, "a")
    messages = a.subscribe("t")
    for change in lambda: messages.remove("t"), messages.stop:
        with pytest.raises(RuntimeError, match="only within its block"):
            change()
    with pytest.raises(RuntimeError, match="only within its block"):
        await messages.add(5)
    async with messages:
        adding = scene.spawn(messages.add("u"))
        await asyncio.sleep(0)
    with pytest.raises(RuntimeError, match="only within its block"):
        await adding
    assert a.status().topics == 0
    with pytest.raises(RuntimeError, match="entered once"):
        await messages.__aenter__()
    async with a.subscribe("t") as messages:
        with pytest.raises(RuntimeError, match="belongs to the event loop"):
            await asyncio.to_thread(asyncio.run, a.flush())
        await a.close()
        with pytest.raises(GroupClosedError):
            await messages.add("u")
    with pytest.raises(GroupClosedError):
        await a.subscribe("t").__aenter__()


@promise("stability")
async def test_wrong_topics_and_prefixes_are_refused(scene):
    (a,) = await start(scene, "a")
    with pytest.raises(TypeError, match="a prefix is text"):
        Prefix(b"a")
    with pytest.raises(TypeError, match="is text"):
        a.subscribe(b"a")
    with pytest.raises(causalcast.TopicError):
        await a.subscribe(Prefix("\udc80")).__aenter__()


@promise("stability")
async def test_only_the_first_topics_that_look_like_filters_get_a_warning(scene):
    (a,) = await start(scene, "a")
    async with a.subscribe("plain", *(f"orders.{number}.*" for number in range(70))):
        assert len(warnings(scene)) == 64


@promise("stability")
async def test_a_failure_of_the_bus_is_raised_by_its_subscriptions(scene):
    a, b = await start(scene, "ab")
    async with b.subscribe("t") as messages:
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(Traffic, "receive", lambda *_: 1 / 0)
            await publish(a, [1], "t")
            with pytest.raises(ZeroDivisionError):
                await asyncio.wait_for(anext(messages), 5)


@promise("stability")
async def test_a_rejoin_gives_one_gap_and_forgets_the_topics_that_were_left_meanwhile(scene):
    a, _, c = await start(scene, "abc")
    async with c.subscribe("t") as messages:
        group_of(a).evict(group_of(c).identity)
        await until(lambda: c.status().rejoins)
        await asyncio.sleep(1)
        await publish(a, [1], "t")
        with pytest.raises(GapError):
            await anext(messages)
        assert await rest(messages, 1) == [1]
    assert (c.status().gaps, c.status().topics) == (1, 0)


@promise("stability")
async def test_a_gap_names_the_missed_messages(scene):
    (a,) = await start(scene, "a")
    gaps = (Gap(origin="b", first=3, last=4, topic="t"),)
    async with a.subscribe("t") as messages:
        announce_gap(a, "t", gaps)
        with pytest.raises(GapError) as raised:
            await anext(messages)
    assert raised.value.gaps == gaps


@promise("stability")
async def test_a_subscription_whose_entry_has_failed_cannot_be_entered_again(scene):
    (a,) = await start(scene, "a")
    messages = a.subscribe("")
    with pytest.raises(causalcast.TopicError):
        await messages.__aenter__()
    with pytest.raises(RuntimeError, match="entered once"):
        await messages.__aenter__()


@promise("stability")
async def test_an_error_of_on_gap_that_no_read_has_raised_is_logged(scene):
    async def reload(_gap):
        await asyncio.sleep(2)
        raise KeyError("the reload has failed")

    (a,) = await start(scene, "a")
    errors = []
    asyncio.get_running_loop().set_exception_handler(lambda _, context: errors.append(type(context["exception"])))
    async with a.subscribe("t", on_gap=reload) as messages:
        announce_gap(a, "t", ())
        await rest(messages, 1)
        await asyncio.sleep(2)
    gc.collect()
    assert errors == [KeyError]
