"""An application that sends and takes no events keeps a short queue, and still gets each event if it iterates later."""

import asyncio
import gc
import random
import shutil
import weakref

import pytest

import causalcast
from causalcast import Delivered, Stable
from causalcast.runtime.limits import STALL_WARNING_S
from causalcast.testing import Cluster
from causalcast.trace import read_jsonl
from tests.runtime.cluster import run

QUEUED_EVENTS = 40


def described(event):
    if not isinstance(event, Delivered | Stable):
        return event
    about = event.message if isinstance(event, Delivered) else event
    tag = about.tag
    return type(event), about.topic, tag.origin, tag.counter, tag.context, tag.counts


async def take(group, most):
    """Describe the next events, until there are `most` or none comes."""
    found = []
    try:
        while len(found) < most:
            found.append(described(await asyncio.wait_for(anext(group), 0.5)))
    except TimeoutError:
        pass
    return found


def events_of_a_sender(seed, stack):
    """Return all events of a member that mostly sends, and the greatest length of its queue after a pause."""
    chance = random.Random(seed)
    with Cluster(seed) as cluster:
        cluster.group("b", stack=stack, journal=False, send_only=True)
        group = cluster.group("a", stack=stack, journal=False)

        async def main(other):
            events = []
            lengths = []
            for _ in range(12):
                for _ in range(3):
                    topic = chance.choice(("", "t")) if stack == "tcb-dynamic" else ""
                    for _ in range(chance.choice((1, 8, 12))):
                        await group.broadcast(b"x", topic)
                await asyncio.sleep(5)
                lengths.append(group.untaken)
                if chance.random() < 0.4:
                    await other.broadcast(b"answer")
                    await asyncio.sleep(2)
                events += await take(group, chance.choice((0, 0, 3, 30)))
            return events + await take(group, 1000), max(lengths)

        return cluster.run(main(cluster["b"]), 1000)


@pytest.mark.parametrize(("stack", "seed"), [("tcb-dynamic", 1), ("tcb-dynamic", 2), ("tcb", 3)])
def test_a_sender_with_a_short_queue_gets_the_same_events_as_one_with_a_long_queue(limits, stack, seed):
    expected, longest = events_of_a_sender(seed, stack)
    assert longest > QUEUED_EVENTS
    limits(QUEUED_EVENTS=QUEUED_EVENTS)
    events, longest = events_of_a_sender(seed, stack)
    assert events == expected
    assert longest < QUEUED_EVENTS


def test_a_sender_that_never_pauses_gets_each_stable_event_once(limits):
    limits(QUEUED_EVENTS=QUEUED_EVENTS, WATCH_S=0.001)

    async def main():
        async with causalcast.open("a", listen="127.0.0.1:0") as group:
            counters = []
            for _ in range(3):
                for _ in range(40):
                    for _ in range(10):
                        await group.broadcast(b"x")
                    await asyncio.sleep(0)
                counters += [each[3] for each in await take(group, 30) if isinstance(each, tuple)]
            counters += [each[3] for each in await take(group, 2000)]
            assert counters == [*range(1, 1201)]

    run(main())


def test_a_slow_reader_loses_no_stable_event_however_few_spans_are_kept(limits):
    limits(QUEUED_EVENTS=QUEUED_EVENTS, FOLDED_SPANS=1)

    async def main(group):
        await take(group, 1)
        tags = [await group.broadcast(b"x", topic) for topic in "tu" * (QUEUED_EVENTS // 2)]
        for tag in tags:
            assert (await anext(group)).tag == tag
            await asyncio.sleep(0.3)

    with Cluster(1) as cluster:
        cluster.run(main(cluster.group("a", journal=False)))


def test_the_trace_has_each_stable_event_that_a_sender_took_just_before_a_kill(tmp_path, limits):
    limits(QUEUED_EVENTS=QUEUED_EVENTS)

    def member(folder):
        return causalcast.open("a", listen="a:7400", journal=folder / "journal", trace=folder)

    async def main():
        (tmp_path / "live").mkdir()
        async with member(tmp_path / "live") as group:
            for topic in "t" * 15 + "u" * 15:
                await group.broadcast(b"x", topic)
            await asyncio.sleep(5)
            assert group.untaken == 0
            while getattr(await anext(group), "topic", "") != "u":
                pass
            shutil.copytree(tmp_path / "live", tmp_path / "killed")
        async with member(tmp_path / "killed"):
            pass

    with Cluster(1) as cluster:
        cluster.run(main())
    assert [row.event for row in read_jsonl(tmp_path / "killed" / "a.jsonl")].count("stable") == 16


@pytest.mark.parametrize(
    ("count", "reads", "is_reported"),
    [(25, False, True), (15, False, False), (60, True, False)],
    ids=["stuck", "has room", "slow"],
)
def test_while_a_broadcast_waits_only_a_full_queue_that_nobody_reads_is_reported(limits, count, reads, is_reported):
    """Each of the peer's `count` messages gives two events, since it also becomes stable."""
    limits(QUEUED_EVENTS=QUEUED_EVENTS, UNSTABLE_MESSAGES=64)

    async def main(group, other):
        await take(group, 10)
        # The peer takes no events either, so a broadcast waits, and the links are read beyond the queue's bound.
        for _ in range(64):
            await group.broadcast(b"x")
        waiting = asyncio.create_task(group.broadcast(b"x"))
        for number in range(count):
            await other.broadcast(b"x")
            await asyncio.sleep(3 if number == 1 else 0)
        for _ in range(2 * int(STALL_WARNING_S + 5)):
            await take(group, int(reads))
            await asyncio.sleep(0.5)
        assert waiting.cancel()
        assert bool(group.status().full_queue) == is_reported

    with Cluster(1) as cluster:
        cluster.run(main(cluster.group("a", journal=False), cluster.group("b", journal=False)))


def test_no_timer_keeps_a_closed_member_in_memory():
    async def main():
        def give_state():
            return b""

        async with causalcast.open("a", listen="a:7400", give_state=give_state):
            application = weakref.ref(give_state)
        del give_state
        await asyncio.sleep(0.5)
        gc.collect()
        assert application() is None

    with Cluster(1) as cluster:
        cluster.run(main())
