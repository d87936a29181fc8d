"""A slow site or replica stops the writes of a healthy one no sooner than a dead one: at the backlog's limit."""

import asyncio
import contextlib
import random

import pytest
import redis

from causalcast import NoRoomError
from causalcast.protocols.tcb.state import backlog
from causalcast.testing import Cluster

VALUE = random.Random(1).randbytes(20_000)
BACKLOG = 2**20
BOUNDS = [{"RESEND_BYTES": 100_000}, {"RESEND_FRAMES": 8}, {"UNSTABLE_MESSAGES": 8}]
"""Each of the bounds at which the sender of a plain group waits for a slow member."""


class Sites:
    def __init__(self, cluster):
        self.paris = cluster.site("paris", f"--backlog={BACKLOG}").client(socket_timeout=600)
        self.tokyo = cluster.site("tokyo").client()

    def write(self, number):
        self.paris.set("last", b"%d " % number + VALUE)

    def last_at_tokyo(self):
        return int(self.tokyo.get("last").split()[0])


class Replicas:
    def __init__(self, cluster):
        self.paris = cluster.replica("paris", backlog_limit=BACKLOG)
        self.tokyo = cluster.replica("tokyo")

    def write(self, number):
        self.paris.map("files")["last"] = b"%d " % number + VALUE

    def last_at_tokyo(self):
        return int(self.tokyo.map("files")["last"].split()[0])


async def virtual_time():
    return asyncio.get_running_loop().time()


def until_refused(cluster, members):
    """Return how many writes paris takes, ten a second and without a wait, and the text of the first refusal."""
    for number in range(200):
        began = cluster.run(virtual_time())
        try:
            members.write(number)
        except (redis.ResponseError, NoRoomError) as error:
            return number, str(error)
        assert cluster.run(virtual_time()) - began < 0.5
        cluster.advance(0.1)
    raise AssertionError("the backlog's limit is ignored")


@contextlib.contextmanager
def pair(kind):
    with Cluster(seed=1) as cluster:
        members = kind(cluster)
        cluster.settle()
        cluster.advance(6)
        yield cluster, members


@pytest.mark.sampled(2)
@pytest.mark.parametrize("bound", BOUNDS, ids=str)
@pytest.mark.parametrize("kind", [Sites, Replicas])
def test_only_the_backlogs_limit_stops_writes_and_its_refusal_names_the_slow_member(limits, kind, bound):
    limits(**bound)
    limits(backlog, PAGE_WEIGHT=64 * 1024)
    with pair(kind) as (cluster, members):
        cluster.partition("tokyo")
        cluster.advance(6)
        beside_a_dead_one, _ = until_refused(cluster, members)
        cluster.heal()
    with pair(kind) as (cluster, members):
        cluster.link("paris", "tokyo", mbit=0.02, round_trip=0.1)
        count, refusal = until_refused(cluster, members)
        assert count >= beside_a_dead_one > BACKLOG // len(VALUE)
        assert ("tokyo" in refusal, "catch up" in refusal, "silent" in refusal) == (True, True, False)
        cluster.link("paris", "tokyo")
        cluster.advance(120)
        assert members.last_at_tokyo() == count - 1
        members.write(count)
        cluster.settle()
        assert members.last_at_tokyo() == count
