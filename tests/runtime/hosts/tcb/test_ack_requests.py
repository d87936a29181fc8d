"""A member that waits asks for acknowledgements, and `ack_delay` delays only the others. Time is simulated."""

import asyncio
import math
from collections import Counter
from unittest.mock import AsyncMock, Mock

import pytest

import causalcast
from causalcast.runtime.hosts.tcb.fork_detector import ForkDetector
from causalcast.runtime.links.link import DurableLink
from causalcast.runtime.transport.frames import ASK_TAKEN, HEADER
from causalcast.testing import Cluster
from tests.runtime.internals import host_of
from tests.runtime.takers import Takers

HOP_S = 0.001
PROMPT_S = 3.5 * HOP_S
"""A round trip, in which a write may queue behind another."""
SIZES = ["abc", "abcdefghi"]
"""A group without a collector, and one with it."""


@pytest.fixture
def cluster():
    with Cluster(1) as cluster:
        cluster.network.delay = lambda sender, receiver: HOP_S
        yield cluster


@pytest.fixture
def requests(monkeypatch):
    """Counts the requests by their receivers."""
    counts = Counter()
    signal = DurableLink.signal

    def counted(link, frame):
        if HEADER.unpack_from(frame)[1] == ASK_TAKEN:
            counts[link.peer] += 1
        signal(link, frame)

    monkeypatch.setattr(DurableLink, "signal", counted)
    return counts


def start(cluster, names="abc", **options):
    takers = Takers(cluster, names, **{"journal": False, **options})
    cluster.advance(12)
    return takers


async def timed(awaitable):
    now = asyncio.get_running_loop().time
    began = now()
    await awaitable
    return now() - began


async def write(group, members):
    return await timed(group.replicated(await group.broadcast(b"x"), members))


@pytest.mark.parametrize("ack_delay", [None, 5])
@pytest.mark.parametrize("names", SIZES)
def test_replicated_takes_one_round_trip(cluster, names, ack_delay):
    start(cluster, names, ack_delay=ack_delay)
    for name in "aabbc":
        assert cluster.run(write(cluster[name], len(names))) < PROMPT_S


@pytest.mark.parametrize("pause_s", [0, 0.01, 3.4])
def test_any_member_may_ask_at_any_time(cluster, pause_s):
    start(cluster, SIZES[1], ack_delay=5)
    tag = cluster.run(cluster["b"].broadcast(b"x"))
    cluster.advance(pause_s)
    assert cluster.run(timed(cluster["c"].replicated(tag, len(SIZES[1])))) < PROMPT_S


@pytest.mark.parametrize("durability", ["every-message", "interval"])
def test_stored_asks_too_and_a_journal_replays_the_answers(cluster, durability):
    takers = start(cluster, journal=True, durability=durability, ack_delay=5)

    async def store():
        await cluster["a"].stored(await cluster["a"].broadcast(b"x"), lambda disks: len(disks) == 3)

    for _ in range(2):
        assert max(cluster.run(timed(store())) for _ in range(5)) < 0.02
        cluster.kill("b")
        takers.restart("b")
        cluster.advance(3)
    assert len(takers.got["b"]) == 10


def test_concurrent_waiters_share_one_request_and_third_members_get_no_answer(cluster, requests):
    start(cluster)
    links = host_of(cluster["b"]).mesh.links
    before = {name: link.next_number for name, link in links.items()}

    async def many():
        return await asyncio.gather(*(write(cluster["a"], 3) for _ in range(50)))

    assert max(cluster.run(many())) < PROMPT_S
    assert 1 <= requests["b"] == requests["c"] <= 2  # a burst may give the event loop a turn
    assert {name: link.next_number - before[name] for name, link in links.items()} == {"a": requests["b"], "c": 0}
    cluster.advance(0.06)
    assert [cluster[name].status().stable for name in "abc"] == [50] * 3


def test_many_writers_wake_only_for_their_own_messages_and_ask_seldom(cluster, requests):
    start(cluster)
    group = cluster["a"]
    is_enough = Mock(return_value=False)

    async def writer():
        for _ in range(5):
            await write(group, 3)

    async def many():
        bystander = asyncio.create_task(group.stored(await group.broadcast(b"x"), is_enough))
        await asyncio.gather(*(writer() for _ in range(200)))
        bystander.cancel()

    assert cluster.run(timed(many())) < 5 * 0.025
    assert requests["b"] < 50
    assert is_enough.call_count < 6


@pytest.mark.parametrize("error", [causalcast.GroupClosedError, causalcast.EvictedError])
def test_a_waiter_learns_at_once_that_its_member_ends(cluster, error):
    start(cluster)

    async def scene():
        waiter = asyncio.create_task(write(cluster["a"], 4))
        await asyncio.sleep(0.1)
        if error is causalcast.EvictedError:
            cluster["b"].evict("a")
        else:
            await cluster["a"].close(0)
        with pytest.raises(error):
            await asyncio.wait_for(waiter, 0.05)

    cluster.run(scene())


def test_a_slow_application_answers_when_it_has_taken_the_message(cluster):
    start(cluster, "a", ack_delay=5)
    slow = cluster.group("b", journal=False, ack_delay=5)

    async def scene():
        waiter = asyncio.create_task(write(cluster["a"], 2))
        await asyncio.sleep(0.3)
        assert not waiter.done()
        async for event in slow:
            if isinstance(event, causalcast.Delivered):
                break
        return await timed(waiter)

    assert cluster.run(scene()) < PROMPT_S


def test_a_lost_request_is_repeated(cluster):
    start(cluster, "ab", ack_delay=5)
    mesh = host_of(cluster["b"]).mesh
    receive = mesh.on_ask_taken
    mesh.on_ask_taken = lambda *_: setattr(mesh, "on_ask_taken", receive)
    assert PROMPT_S < cluster.run(write(cluster["a"], 2)) < 1


def test_answers_that_overtake_their_causes_do_not_replace_each_other_for_ever(cluster):
    start(cluster)
    cluster.link("c", "a", round_trip=0.04)

    async def load():
        waiters = []
        for _ in range(200):
            await cluster["c"].broadcast(b"x")
            waiters.append(asyncio.create_task(write(cluster["a"], 3)))
            await asyncio.sleep(0.005)
        return await asyncio.gather(*waiters)

    assert 0.02 < max(cluster.run(load())) < 0.1


def test_a_sender_without_room_asks(cluster, limits):
    limits(UNSTABLE_MESSAGES=8)
    takers = start(cluster, ack_delay=5)
    sent = takers.send("a", 80, every_s=0).values()
    assert PROMPT_S < max(sent) - min(sent) < 10 * PROMPT_S


@pytest.mark.parametrize("names", SIZES)
def test_ack_delay_bounds_stability_and_alarms_nobody(cluster, names, monkeypatch):
    takers = start(cluster, names, ack_delay=5)
    compare = AsyncMock(return_value=None)
    monkeypatch.setattr(ForkDetector, "compare", compare)
    for count in range(4):
        takers.send("b", 1, every_s=3)
        assert {cluster[name].status().stable for name in names} == {count}
        cluster.advance(2.05)
        assert {cluster[name].status().stable for name in names} == {count + 1}
    assert not compare.called
    assert not takers.silent


def test_ack_delay_delays_neither_a_join_nor_a_leave(cluster):
    takers = start(cluster, ack_delay=5)
    began = takers.now()
    takers.send("abc", 1, every_s=0.01)
    cluster.group("d", journal=False, send_only=True, ack_delay=5)
    cluster.run(cluster["c"].leave())
    assert takers.now() - began < 0.4


@pytest.mark.parametrize("seconds", [-1, 5.1, math.inf, math.nan, "2"])
def test_a_wrong_ack_delay_is_refused(seconds):
    with pytest.raises((ValueError, TypeError), match="ack_delay is a number of seconds"):
        causalcast.open("a", listen="127.0.0.1:0", ack_delay=seconds)


def test_other_stacks_refuse_ack_delay():
    with pytest.raises(causalcast.UnsupportedByStackError, match="ack_delay"):
        causalcast.open("a", listen="127.0.0.1:0", stack="pc", ack_delay=1)
