"""A calm member wakes up only for heartbeats, and still notices a failure in time. Time is simulated."""

import asyncio
import itertools
from collections import Counter, defaultdict

import pytest

from causalcast.runtime.limits import ABSENT_S, DETECTIONS, HEARTBEAT_S, SILENCE_S, SUSPECT_S
from causalcast.runtime.transport.shared_timers import SharedTimers
from causalcast.testing import Cluster
from tests.clock import run
from tests.runtime.internals import host_of
from tests.runtime.takers import Takers

HOP_S = 0.0002
GROUPS = [("tcb-dynamic", "abcd"), ("tcb-dynamic", "abcdefghi"), ("vcube-ps", "abcd"), ("vcube-ps", "abcdefgh")]


@pytest.fixture
def cluster():
    with Cluster(1) as cluster:
        cluster.network.delay = lambda sender, receiver: HOP_S
        yield cluster


def start(cluster, stack, names):
    for name in names:
        cluster.group(name, stack=stack, journal=False)
    cluster.advance(20)


@pytest.mark.parametrize(("stack", "names"), GROUPS)
def test_an_idle_member_has_one_timer(cluster, monkeypatch, stack, names):
    start(cluster, stack, names)
    loop = cluster.network.loop
    fired = Counter()
    call_at = loop.call_at

    def counted(when, callback, *arguments, **named):
        def fire(*arguments):
            if getattr(callback, "__module__", "").startswith("causalcast.runtime"):
                fired[callback.__qualname__] += 1
            callback(*arguments)

        return call_at(when, fire, *arguments, **named)

    monkeypatch.setattr(loop, "call_at", counted)
    cluster.advance(10)
    fired.clear()
    cluster.advance(10 * HEARTBEAT_S + HOP_S)
    assert 0 < fired.total() <= 10 * len(names), fired


def test_members_that_start_apart_come_to_beat_together(cluster):
    for name in "abcd":
        cluster.group(name, journal=False, send_only=True)
        cluster.advance(0.45)
    cluster.advance(20)
    moments = set()
    cluster.network.observer = lambda *_: moments.add(round(cluster.network.loop.time(), 1))
    cluster.advance(10 * HEARTBEAT_S)
    assert 10 <= len(moments) <= 11


@pytest.mark.parametrize("pause_s", [2.01, 4.01, 6.01])
def test_no_link_is_quiet_for_more_than_two_periods(cluster, pause_s):
    takers = Takers(cluster, journal=False, stable=False)
    cluster.advance(20)
    quiet = defaultdict(float)

    async def watch():
        while True:
            for one, other in itertools.permutations("abc", 2):
                quiet[one, other] = max(quiet[one, other], host_of(cluster[one]).liveness.heard_s(other))
            await asyncio.sleep(0.02)

    watching = cluster.network.loop.create_task(watch())
    takers.send("c", 6, every_s=pause_s)
    watching.cancel()
    assert max(quiet.values()) <= ABSENT_S + 2 * HOP_S


@pytest.mark.parametrize("phase_s", [0.05, 0.7, 1.9])
@pytest.mark.parametrize(("stack", "names"), GROUPS)
def test_a_silent_member_is_reported_in_time_and_no_sooner(cluster, stack, names, phase_s):
    start(cluster, stack, names)
    limit_s = SILENCE_S if stack == "tcb-dynamic" else SUSPECT_S
    cluster.advance(phase_s)
    cluster.partition("b", [name for name in names if name != "b"])
    cluster.advance(limit_s - host_of(cluster["a"]).liveness.heard_s("b") - 0.01)
    assert not cluster["a"].status().silent
    cluster.advance(SUSPECT_S / DETECTIONS + 0.02)
    assert list(cluster["a"].status().silent) == ["b"]


def test_shared_work_is_done_once_with_the_last_heartbeat_or_else_at_its_deadline():
    async def main():
        now = asyncio.get_running_loop().time
        began = now()
        timers = SharedTimers()
        done = []
        timers.call_within(5, lambda: done.append(("shared", round(now() - began))))
        timers.call_within(9, lambda: done.append(("alone", round(now() - began))))
        timers.call_within(3, lambda: done.append(("cancelled", 0))).cancel()
        for _ in range(3):
            await asyncio.sleep(2)
            timers.call_due_before(now() + 2)
        await asyncio.sleep(10)
        timers.call_due_before(now() + 2)
        return done

    assert run(main()) == [("shared", 4), ("alone", 9)]
