"""Phantoms wait for heartbeats while no member uses stability, and only then. Time is simulated."""

import asyncio
from unittest.mock import AsyncMock

import pytest

import causalcast
from causalcast import Delivered, Stable
from causalcast.runtime.hosts.tcb.fork_detector import ForkDetector
from causalcast.runtime.limits import PROMPT_PHANTOMS
from causalcast.testing import Cluster
from tests.runtime.takers import Takers

HOP_S = 0.001
USUAL_S = 0.15
"""More than the usual delay of a phantom, in groups of these sizes."""
SIZES = [("abc", 4.3), ("abcdefghi", 8.5)]
"""A group without a collector and one with it, each with the time in which a message becomes stable."""
IMPLIED = {"apply": {"apply": lambda message: None}, "send_only": {"send_only": True}}


@pytest.fixture
def cluster():
    with Cluster(1) as cluster:
        cluster.network.delay = lambda sender, receiver: HOP_S
        yield cluster


def start(cluster, names="abc", **options):
    takers = Takers(cluster, names, **{"journal": False, **(options or {"stable": False})})
    if options.get("stable", bool(options)):
        takers.send(names[:2], PROMPT_PHANTOMS, every_s=USUAL_S)
    cluster.advance(12)
    return takers


def unstable(cluster):
    return sum(cluster[name].status().unstable for name in cluster.running)


def is_prompt(cluster, sender="a"):
    cluster.run(cluster[sender].broadcast(b"x"))
    cluster.advance(USUAL_S)
    return not unstable(cluster)


@pytest.mark.parametrize("options", [{"stable": False}, *IMPLIED.values()], ids=["stable", *IMPLIED])
def test_a_delivery_takes_little_more_than_one_write(cluster, options):
    takers = start(cluster, "abcd", **options)
    writes = []
    cluster.network.observer = lambda *_: writes.append(1)
    takers.send("d", 100, every_s=0.2)
    assert len(writes) < 1.5 * 300


@pytest.mark.parametrize(("names", "most_s"), SIZES)
def test_memory_is_still_freed_and_nobody_is_alarmed(cluster, names, most_s, monkeypatch):
    takers = start(cluster, names)
    compare = AsyncMock(return_value=None)
    monkeypatch.setattr(ForkDetector, "compare", compare)
    for _ in range(6):
        assert not is_prompt(cluster, "b")
        cluster.advance(most_s)
        assert not unstable(cluster)
    assert not compare.called
    assert not takers.silent


@pytest.mark.parametrize(("count", "size"), [(100, 10), (1, 100_000)])
def test_much_traffic_is_acknowledged_after_the_usual_delay(cluster, count, size):
    takers = start(cluster)
    for _ in range(3):
        takers.send("a" * count, 1, size=size, every_s=0)
        cluster.advance(USUAL_S)
        assert not unstable(cluster)


def test_a_collector_passes_the_phantoms_of_a_load_on_at_once(cluster):
    takers = start(cluster, SIZES[1][0])
    for _ in range(20):
        takers.send("b", 1, size=100_000)
        assert cluster["b"].status().unstable <= 4


@pytest.mark.parametrize("names", [names for names, _ in SIZES])
@pytest.mark.parametrize("user", ["iterates", "observes", "traces"])
def test_one_member_that_sees_stable_events_keeps_the_timing_until_it_leaves(cluster, names, user, tmp_path):
    takers = start(cluster, names, **({"stable": False} if user == "iterates" else IMPLIED["apply"]))
    options = {
        "iterates": {},
        "observes": {**IMPLIED["apply"], "observe": lambda event: None},
        "traces": {"send_only": True, "trace": tmp_path},
    }[user]
    cluster.group("z", journal=False, **options)
    takers.got["z"] = {}
    takers.follow("z")
    for _ in range(8):
        assert is_prompt(cluster)
        cluster.advance(0.7)
    cluster.run(cluster["z"].leave())
    cluster.kill("z")
    takers.send("ab", PROMPT_PHANTOMS, every_s=USUAL_S)
    cluster.advance(12)
    assert not is_prompt(cluster)


@pytest.mark.parametrize("options", IMPLIED.values(), ids=IMPLIED)
@pytest.mark.parametrize("question", ["holders", "disks"])
def test_a_program_that_polls_acknowledgements_gets_the_usual_timing(cluster, options, question):
    start(cluster, journal=True, **options)
    ask = getattr(cluster["a"], question)

    async def poll():
        tag = await cluster["a"].broadcast(b"x")
        ask(tag)
        await asyncio.sleep(USUAL_S)
        return ask(tag)

    everybody = 3 if question == "holders" else set("abc")
    assert cluster.run(poll()) == everybody
    for name in "bc":
        cluster.kill(name)
        cluster.restart(name)
        cluster.advance(10)
        assert is_prompt(cluster)


@pytest.mark.parametrize("options", IMPLIED.values(), ids=IMPLIED)
@pytest.mark.parametrize("names", [names for names, _ in SIZES])
def test_a_short_program_that_asks_once_gets_a_current_count(cluster, names, options):
    start(cluster, names, **options)
    script = cluster.group("z", journal=False, **options)
    cluster.advance(12)
    for _ in range(3):
        tag = cluster.run(script.broadcast(b"x"))
        cluster.advance(2 * USUAL_S)
    assert script.holders(tag) == len(names) + 1


@pytest.mark.parametrize("options", [{"stable": False}, IMPLIED["apply"]], ids=["stable", "apply"])
@pytest.mark.parametrize("names", [names for names, _ in SIZES])
def test_replicated_takes_one_round_trip_and_ends_no_deferral(cluster, names, options):
    takers = start(cluster, names, **options)
    began = takers.now()
    cluster.run(cluster["b"].replicated(cluster.run(cluster["b"].broadcast(b"x")), len(names)))
    assert takers.now() - began < 4 * HOP_S
    assert not is_prompt(cluster)


@pytest.mark.parametrize(("end", "most_s"), [("kill", 4), ("hang", 9)])
def test_the_last_message_of_a_crashed_sender_is_repaired(cluster, end, most_s):
    takers = start(cluster)
    cluster.cut("a", "c")
    sent = takers.send("a", 1, every_s=0.01)
    cluster.kill("a") if end == "kill" else cluster.partition("a", ["b", "c"])
    cluster.advance(most_s)
    assert takers.got["c"].keys() == sent.keys()


def test_neither_a_join_nor_a_leave_waits(cluster):
    takers = start(cluster)
    began = takers.now()
    takers.send("abc", 1, every_s=0.01)
    cluster.group("d", journal=False, send_only=True)
    assert takers.now() - began < 0.3
    cluster.advance(12)
    began = takers.now()
    takers.send("abc", 1, every_s=0.01)
    cluster.run(cluster["c"].leave())
    assert takers.now() - began < 0.3


def test_a_member_acknowledges_what_it_has_before_it_goes_away(cluster):
    takers = start(cluster, journal=True, stable=False)
    takers.send("a", 1)
    cluster.run(cluster["c"].close())
    cluster.advance(USUAL_S)
    assert not cluster["a"].status().unstable


def test_a_journal_replays_deferred_phantoms(cluster):
    takers = start(cluster, journal=True, stable=False)
    for pause_s in (0.1, 2, 5):
        sent = takers.send("ab", 3, every_s=pause_s)
        cluster.kill("c")
        takers.restart("c")
        cluster.advance(10)
        assert takers.got["c"].keys() >= sent.keys()
        assert not unstable(cluster)


@pytest.mark.parametrize("way", ["iterates", "redeliver", "observe"])
def test_the_application_gets_no_stable_event(cluster, way):
    seen = []
    options = {
        "iterates": {"journal": False},
        "redeliver": {"redeliver": True},
        "observe": {"apply": lambda message: seen.append(Delivered), "observe": lambda event: seen.append(type(event))},
    }[way]
    reader = cluster.group("a", stable=False, **options)
    sender = cluster.group("b", send_only=True, journal=False)

    async def scene():
        for _ in range(3):
            for _ in range(500):
                await sender.broadcast(b"x")
            await asyncio.sleep(1)
            for _ in range(reader.untaken):
                seen.append(type(await anext(reader)))
            await asyncio.sleep(1)
        assert reader.untaken == 0
        await sender.broadcast(b"x")
        await asyncio.sleep(1)
        if way != "observe":
            seen.append(type(await anext(reader)))

    cluster.run(scene())
    assert seen.count(Delivered) == 1501
    assert Stable not in seen
    assert reader.status().stable >= 1500


@pytest.mark.parametrize("acknowledges", [True, False])
def test_without_stable_events_a_sender_that_redelivers_keeps_only_what_it_has_seen(cluster, limits, acknowledges):
    limits(UNDONE_EVENTS=100)
    sender = cluster.group("a", stable=False, redeliver=True)
    cluster.group("b", send_only=True, journal=False)

    async def read():
        async for _ in sender:
            if acknowledges:
                sender.done()

    async def scene():
        reading = asyncio.create_task(read())
        try:
            for _ in range(30):
                for _ in range(10):
                    await sender.broadcast(b"x")
                await asyncio.sleep(1)
        finally:
            reading.cancel()
            await asyncio.gather(reading, return_exceptions=True)

    if acknowledges:
        cluster.run(scene())
    else:  # the event of b's join is not done, and nothing behind it may be done in its place
        with pytest.raises(causalcast.NoRoomError):
            cluster.run(scene())


@pytest.mark.parametrize("stack", ["tcb", "pc", "cptcast", "vcube-ps", "locamu"])
def test_every_stack_accepts_the_option(stack):
    assert causalcast.open("a", listen="127.0.0.1:0", stack=stack, stable=False).name == "a"


def test_a_wrong_value_and_a_replica_are_refused():
    with pytest.raises(TypeError, match="stable is True or False, not 'no'"):
        causalcast.open("a", listen="127.0.0.1:0", stable="no")
    with pytest.raises(TypeError, match="leave out stable"):
        causalcast.datatypes.open("a", listen="127.0.0.1:0", stable=False)
