"""An operator sees which member is behind, and by how long, on all five systems."""

import asyncio
import logging
import random

import pytest
from prometheus_client import CollectorRegistry

from causalcast import Bus, Delivered
from causalcast.runtime.metrics import GroupCollector
from causalcast.testing import Cluster

STACKS = ["tcb-dynamic", "pc", "cptcast", "vcube-ps", "locamu", "locamu(routed=true)"]
NAMES = ["a", "b", "c", "d"]
WARNING = "to acknowledge it"


class Feed:
    """The member `a` sends 20 kB a second, and all read. With `chatters`, all send empty messages too."""

    def __init__(self, cluster, stack, *, chatters=False, names=NAMES, **options):
        self.chatters = chatters
        self.cluster = cluster
        self.groups = {name: cluster.group(name, stack=stack, **{"journal": False} | options) for name in names}
        self.newest = {}
        self.paused = set()
        self.readers = cluster.run(self._begin())

    async def _begin(self):
        return [asyncio.create_task(self._read(name)) for name in self.groups]

    async def _read(self, name):
        async for event in self.groups[name]:
            while name in self.paused:
                await asyncio.sleep(1)
            if isinstance(event, Delivered) and event.message.payload:
                self.newest[name] = float(event.message.payload[:20])

    def send_for(self, seconds, pause=0.5):
        async def send():
            loop = asyncio.get_running_loop()
            for _ in range(int(seconds / pause)):
                await self.groups["a"].broadcast(b"%20.3f" % loop.time() + random.randbytes(10_000))
                if self.chatters:
                    await self.groups[random.choice(NAMES)].broadcast(b"")
                await asyncio.sleep(pause)
            return {name: loop.time() - at for name, at in self.newest.items()}

        return self.cluster.run(send(), 10 * seconds)

    def lags(self, judges=NAMES):
        """Return each member's greatest lag in the eyes of `judges`. The metric must agree with the status."""

        async def ask():
            found = dict.fromkeys(self.groups, 0.0)
            for name in judges:
                group = self.groups[name]
                registry = CollectorRegistry()
                registry.register(GroupCollector(group))
                for peer, each in group.status().peers.items():
                    labels = {"group": "default", "member": name, "peer": peer}
                    assert registry.get_sample_value("causalcast_link_lag_seconds", labels) == each.lag_s
                    short = next(known for known in self.groups if self.groups[known].identity == peer)
                    found[short] = max(found[short], each.lag_s or 0)
            return found

        return self.cluster.run(ask())


def warnings(caplog):
    return [each.getMessage() for each in caplog.records if each.levelno == logging.WARNING and WARNING in each.message]


@pytest.mark.sampled(12)
@pytest.mark.parametrize("chatters", [False, True])
@pytest.mark.parametrize("slow", ["b", "c", "d"])
@pytest.mark.parametrize("stack", STACKS)
def test_only_the_member_behind_a_slow_line_is_named_and_only_once(stack, slow, chatters, caplog):
    with Cluster(seed=1) as cluster:
        feed = Feed(cluster, stack, chatters=chatters)
        cluster.uplink(slow, mbit=0.08, round_trip=0.2)
        # Where the slow member passes messages on, its line also delays those behind it, and it says so.
        judges = [name for name in NAMES if name != slow or stack not in ("pc", "cptcast", "vcube-ps")]
        peaks = dict.fromkeys(NAMES, 0.0)
        for _ in range(10):
            behind_s = feed.send_for(30)[slow]
            peaks = {name: max(peaks[name], lag) for name, lag in feed.lags(judges).items()}
        assert behind_s > 100
        assert behind_s / 2 < peaks.pop(slow) <= 300
        assert max(peaks.values()) < 15, peaks
        lines = [line for line in warnings(caplog) if line[0] in judges]
        assert lines
        assert all(f" s for {feed.groups[slow].identity} to " in line for line in lines), lines
        # On CPTCast a member can be no neighbour for minutes, and is named anew when it is one again.
        assert len(lines) <= len({line[0] for line in lines}) * (2 if stack == "cptcast" else 1)


@pytest.mark.parametrize("seed", [1, 2, 3])
@pytest.mark.parametrize("slow", ["b", "d"])
def test_on_cptcast_the_age_outlasts_the_replacement_of_a_stuck_link(slow, seed):
    random.seed(seed)
    with Cluster(seed=seed) as cluster:
        feed = Feed(cluster, "cptcast", chatters=True)
        cluster.uplink(slow, mbit=0.08, round_trip=0.2)
        judges = [name for name in NAMES if name != slow]
        states = set()
        for _ in range(20):
            behind_s = feed.send_for(10)[slow]
            seen = cluster.run(peer_records(feed, judges, slow))
            states |= {each.state for each in seen}
            assert max(each.lag_s for each in seen) > behind_s * 0.8 - 10
            assert all(each.lag_s > behind_s / 2 - 20 for each in seen if each.state == "up"), (behind_s, seen)
        assert "not watched" in states
        cluster.advance(1500)
        assert not any(feed.lags().values())


async def peer_records(feed, judges, name):
    return [each for judge in judges if (each := feed.groups[judge].status().peers.get(feed.groups[name].identity))]


@pytest.mark.parametrize("slow", "cefgh")
def test_on_a_cube_a_publisher_names_the_slow_member_at_any_depth_of_its_tree(slow, caplog):
    with Cluster(seed=1) as cluster:
        feed = Feed(cluster, "vcube-ps", names="abcdefgh")
        cluster.uplink(slow, mbit=0.08, round_trip=0.2)
        feed.send_for(30)
        for _ in range(8):
            feed.send_for(15)
            lags = feed.lags(["a"])
            assert lags.pop(slow) > 15
            assert max(lags.values()) < 10, lags
    [line] = [line for line in warnings(caplog) if line[0] == "a"]
    assert f" s for {feed.groups[slow].identity} to " in line


@pytest.mark.sampled(4)
@pytest.mark.parametrize("stable", [True, False])
@pytest.mark.parametrize("stack", STACKS)
def test_a_healthy_group_shows_no_lag_under_load_or_at_rest(stack, stable, caplog):
    with Cluster(seed=1) as cluster:
        feed = Feed(cluster, stack, stable=stable)
        for pause in (0.5, 100):
            feed.send_for(100, pause)
            assert max(feed.lags().values()) < 10
        assert not any(feed.lags().values())
    assert not warnings(caplog)


@pytest.mark.parametrize("stack", ["tcb-dynamic", "vcube-ps", "locamu"])
def test_an_absent_member_has_a_lag_but_no_warning_of_it_and_none_once_it_is_back(stack, caplog):
    with Cluster(seed=1) as cluster:
        feed = Feed(cluster, stack, journal=True)
        cluster.partition(["d"])
        feed.send_for(100)
        assert 90 < feed.lags()["d"] <= 101
        cluster.heal()
        cluster.advance(60)
        assert not any(feed.lags().values())
    assert not warnings(caplog)


def test_on_tcb_a_slow_application_lags_and_is_named_again_when_it_relapses(caplog):
    with Cluster(seed=1) as cluster:
        feed = Feed(cluster, "tcb-dynamic")
        for count in (1, 2):
            feed.paused.add("c")
            feed.send_for(100, 5)
            assert 85 < feed.lags()["c"] <= 101
            feed.paused.clear()
            feed.send_for(100, 5)
            assert [" for c to " in line for line in warnings(caplog)] == [True] * count


def test_a_bus_has_the_field_too():
    async def main():
        async with Bus("a", listen="127.0.0.1:0") as a, Bus("b", listen="127.0.0.1:0", join=a.address) as b:
            assert [each.lag_s for each in b.status().peers.values()] == [0]

    asyncio.run(main())
