"""In a large group, phantoms and liveness go through one member, and idle links rest. Time is simulated."""

import itertools
import random

import pytest

from causalcast.audit import assert_causal
from causalcast.protocols.ordering.idle import phantom_delay_ns
from causalcast.runtime.limits import HEARTBEAT_S, SILENCE_S
from causalcast.testing import Cluster
from causalcast.virtual.network import Wire
from tests.effort import examples
from tests.runtime.internals import host_of
from tests.runtime.takers import Takers

NAMES = "abcdefghij"


@pytest.fixture
def cluster():
    with Cluster(1) as cluster:
        yield cluster


@pytest.fixture
def group(cluster):
    group = Takers(cluster, NAMES)
    cluster.advance(5)
    return group


def resting_links(cluster):
    return {name: len(host_of(cluster[name]).protocol.sparing) for name in cluster.running}


def unstable(cluster):
    return sum(cluster[name].status().unstable for name in cluster.running)


def seconds_until(cluster, condition):
    began = cluster.network.loop.time()
    while not condition():
        cluster.advance(0.01 if cluster.network.loop.time() < began + 1 else 0.1)
        assert cluster.network.loop.time() < began + 60
    return cluster.network.loop.time() - began


def test_an_idle_member_writes_only_when_the_collector_has_woken_it(cluster, group):
    cluster.advance(10)
    resting = resting_links(cluster)
    times = []
    cluster.network.observer = lambda *_: times.append(group.now())
    for _ in range(60):
        cluster.advance(0.5)
        assert resting_links(cluster) == resting
    beats = 30 / HEARTBEAT_S
    assert sum(later - earlier > 0.2 for earlier, later in itertools.pairwise(times)) <= beats
    assert 2 * beats < len(times) / (len(NAMES) - 1) < 2.5 * beats


def test_writes_grow_with_the_members_and_not_with_their_square(cluster, group, monkeypatch):
    writes = []
    write = Wire.write
    monkeypatch.setattr(Wire, "write", lambda *arguments: (writes.append(1), write(*arguments)))
    others = len(NAMES) - 1
    cluster.advance(20)
    assert len(writes) < 20 * 2 * others
    writes.clear()
    group.send("e", 20, every_s=1)
    assert len(writes) < 20 * 6 * others
    assert unstable(cluster) == 0
    assert not group.silent


def test_stability_is_one_hop_later_at_most(cluster, group, monkeypatch):
    hop_s = 0.02
    monkeypatch.setattr(cluster.network, "delay", lambda *_: hop_s)
    cluster.advance(1)
    group.send("e", 1, every_s=0)
    without_collector_s = hop_s + phantom_delay_ns(len(NAMES)) / 1e9 + hop_s
    assert seconds_until(cluster, lambda: not unstable(cluster)) < without_collector_s + hop_s + 0.011


def test_an_idle_group_stays_as_it_is(cluster, group):
    before = [cluster[name].links() for name in NAMES]
    cluster.advance(200)
    assert [cluster[name].links() for name in NAMES] == before
    assert resting_links(cluster) == {name: 0 if name == "a" else len(NAMES) - 1 for name in NAMES}
    assert not cluster["c"].link_health("d").is_silent
    assert not group.silent


@pytest.mark.sampled(1)
@pytest.mark.parametrize("hung", ["a", "f"])
@pytest.mark.parametrize("phase_s", [0, 0.7, 1.4])
def test_a_hung_member_and_no_other_is_noticed_by_all_in_the_usual_time(cluster, group, hung, phase_s):
    cluster.advance(20 + phase_s)
    for name in set(NAMES) - {hung}:
        cluster.stall(hung, name, 1_000)
    others = [cluster[name] for name in NAMES if name != hung]
    assert seconds_until(cluster, lambda: all(each.status().silent for each in others)) < SILENCE_S + 1
    cluster.advance(40)
    assert [list(each.status().silent) for each in others] == [[hung]] * len(others)


@pytest.mark.sampled(1)
@pytest.mark.parametrize("ends", [("a", "f"), ("e", "f")])
def test_a_link_that_breaks_while_it_rests_stops_neither_messages_nor_stability(cluster, group, ends):
    group.cut(*ends)
    cluster.advance(1)
    sent = group.send(ends, 3, every_s=1)
    seconds_until(cluster, lambda: not unstable(cluster))
    assert all(group.longest_delay(sent, name) < SILENCE_S for name in NAMES)
    cluster.advance(30)
    assert not group.silent


def test_another_member_collects_once_the_collector_has_left(cluster, group):
    group.send("e", 1, every_s=0)
    cluster.run(cluster["a"].leave())
    assert seconds_until(cluster, lambda: not any(cluster[name].status().unstable for name in NAMES[1:])) < 2
    cluster.advance(20)
    assert [len(host_of(cluster[name]).protocol.sparing) for name in NAMES[1:]] == [0] + [8] * 8
    assert not group.silent


def test_a_member_that_cannot_be_dialled_is_passed_over(cluster):
    group = Takers(cluster, NAMES[1:])
    cluster.group("a")
    group.got["a"] = {}
    group.follow("a")
    cluster.dial_only("a")
    cluster.advance(40)
    assert resting_links(cluster)["j"] == len(NAMES) - 1
    group.send("a", 1)
    assert seconds_until(cluster, lambda: not unstable(cluster)) < 0.2
    assert not group.silent


@pytest.mark.filterwarnings("ignore:loss was not judged")  # an evicted member is owed nothing
@pytest.mark.parametrize("seed", range(examples(gate=1, full=30)))
def test_all_becomes_stable_through_kills_joins_and_evictions(seed, tmp_path):
    chance = random.Random(seed)
    with Cluster(seed) as cluster:
        group = Takers(cluster, NAMES[1:], trace=tmp_path)
        cluster.advance(3)
        for fault in chance.sample(["kill", "kill the collector", "join", "evict", "cut"], 5):
            group.send(chance.sample(cluster.running, 2), 2, every_s=chance.choice([0, 0.05, 0.5]))
            victim = min(cluster.running) if fault == "kill the collector" else chance.choice(cluster.running)
            if fault == "join":
                cluster.group("a", trace=tmp_path)
                group.got["a"] = {}
                group.follow("a")
            elif fault == "cut":
                group.cut(*chance.sample(cluster.running, 2))
                cluster.advance(chance.uniform(0, 15))
                cluster.heal()
            else:
                cluster.kill(victim)
                cluster.advance(chance.choice([0, 1, 6]))
                if fault == "evict":
                    cluster[cluster.running[0]].evict(victim)
                else:
                    group.restart(victim)
            seconds_until(cluster, lambda: not unstable(cluster))
            cluster.advance(chance.uniform(0, 5))
        cluster.advance(30)
        assert sorted(resting_links(cluster).values())[2] == len(cluster.running) - 1
    assert assert_causal(tmp_path).events > 200
