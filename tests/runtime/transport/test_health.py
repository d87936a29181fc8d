"""A link's health tells slow from dead, on simulated links with a rate."""

import asyncio
import random

import pytest

from causalcast.testing import Cluster

noise = random.Random(1).randbytes


def pair(cluster, **link):
    near, _ = (cluster.group(name, apply=lambda *_: None) for name in ("near", "far"))
    cluster.link("near", "far", **link)
    cluster.restart("far")
    cluster.settle()
    cluster.advance(1)  # beyond the pause after the probes of `settle`
    return near, cluster["far"]


def watch(cluster, group, peer, seconds):
    async def look():
        looks = []
        for _ in range(int(seconds * 10)):
            looks.append(group.link_health(peer))
            await asyncio.sleep(0.1)
        return looks

    return cluster.run(look())


def test_a_link_carries_its_rate_and_its_round_trip_is_measured():
    with Cluster(1) as cluster:
        near, far = pair(cluster, round_trip=0.2, mbit=8)
        assert far.link_health("near").round_trip_s == pytest.approx(0.2, abs=0.06)
        assert watch(cluster, near, "far", 6)[-1].round_trip_s == pytest.approx(0.2, abs=0.02)
        before = cluster.carried("near", "far")
        cluster.run(near.broadcast(noise(5_000_000)))
        cluster.advance(2)
        assert cluster.carried("near", "far") - before == pytest.approx(2e6, rel=0.05)
        assert near.link_health("far").queued_bytes > 5e6
        assert 1.7e6 < far.link_health("near").received_bytes < 2.1e6


@pytest.mark.parametrize("asker", ["near", "far"])
def test_a_full_link_is_not_silent_and_a_stalled_one_is(asker):
    with Cluster(2) as cluster:
        near, _ = pair(cluster, round_trip=0.2, mbit=2)
        group, peer = cluster[asker], {"near": "far", "far": "near"}[asker]
        cluster.run(near.broadcast(noise(3_000_000)))
        assert not any(each.is_silent for each in watch(cluster, group, peer, 6))
        cluster.stall("near", "far", 3)
        looks = watch(cluster, group, peer, 4)
        assert [each.is_silent for each in (looks[5], looks[22], looks[-1])] == [False, True, False]


def test_a_receiver_knows_how_far_it_is_behind():
    with Cluster(3) as cluster:
        near, far = pair(cluster, mbit=8, buffer=65_536)
        for _ in range(60):
            cluster.run(near.broadcast(noise(100_000)))
        assert 3 < watch(cluster, far, "near", 5)[-1].behind_s < 5
        cluster.settle()
        assert far.link_health("near").behind_s == 0


def test_a_stranger_is_silent():
    with Cluster(4) as cluster:
        assert cluster.group("alone").link_health("nobody").is_silent
