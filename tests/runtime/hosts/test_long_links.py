"""Joins, catch-ups and bursts on a simulated link that is long, and that they fill."""

import asyncio
import contextlib
import itertools
import random
import statistics

import pytest

import causalcast
from causalcast import Delivered, MembershipChanged
from causalcast.runtime.hosts.tcb.rpc_server import RpcServer
from causalcast.runtime.links.rpc import REQUEST
from causalcast.testing import Cluster
from causalcast.virtual import bottleneck
from causalcast.virtual.bottleneck import Bottleneck
from tests.runtime.internals import host_of

ROUND_TRIP_S = 0.22
noise = random.Random(1).randbytes


def keeper(cluster, name):
    """Start a member whose state has every payload."""

    def keep(message):
        cluster[name].state[str(message.tag.counter)] = message.payload

    return cluster.group(name, apply=keep)


def send(cluster, name, count, size):
    async def sending():
        for _ in range(count):
            await cluster[name].broadcast(noise(size))

    cluster.run(sending())


def test_a_parked_member_catches_up_at_the_rate_of_its_link(limits):
    limits(SUPPLY_WEIGHT=2**18)
    with Cluster(1) as cluster:
        for name in "abc":
            keeper(cluster, name)
        cluster.uplink("c", round_trip=ROUND_TRIP_S, mbit=8)
        cluster.kill("c")
        host_of(cluster["a"]).park("c")
        send(cluster, "a", 500, 10_000)
        now = cluster.network.loop.time
        began = now()
        cluster.restart("c")
        while len(cluster["c"].state) < 500:
            cluster.advance(0.1)
        assert now() - began < 5 + 8 * ROUND_TRIP_S
        assert cluster.carried("a", "c") + cluster.carried("b", "c") < 1.05 * 5e6


@pytest.mark.parametrize("contact_hangs_up", [False, True])
def test_a_joiner_sends_its_requests_over_one_connection_while_that_lasts(contact_hangs_up, monkeypatch):
    serve = RpcServer.serve
    served = []

    async def counted(self, rpc):
        served.append(rpc.peer)
        await serve(self, rpc)

    with Cluster(1) as cluster:
        keeper(cluster, "a")
        send(cluster, "a", 50, 10_000)
        monkeypatch.setattr(RpcServer, "serve", counted)
        if contact_hangs_up:

            async def one_request(self, rpc):
                served.append(rpc.peer)
                await self.reply(rpc, await rpc.read(REQUEST))

            monkeypatch.setattr(RpcServer, "serve", one_request)
        joiner = keeper(cluster, "b")
        assert dict(joiner.state) == dict(cluster["a"].state)
        assert served.count("b") >= 4 if contact_hangs_up else served.count("b") <= 2


OVERLAYS = ("pc", "prc", "cptcast", "flood", "plumtree")
FIXED = ("tcb", "causal-aggregation", "vcube-tree-tcb", "vcube-ps", "tcb-plumtree")
COPIES = {"pc": 4, "prc": 4, "flood": 4, "plumtree": 2, "locamu": 2}
"""How often a stack usually sends a payload to the far member, at most. The other stacks send it once."""


@pytest.mark.sampled(6)
@pytest.mark.parametrize("stack", ["tcb-dynamic", "locamu", *OVERLAYS, *FIXED])
def test_no_stack_takes_a_member_behind_a_full_link_for_dead(stack, monkeypatch):
    """The burst needs 40 s of the link, and each of its messages 4 s.

    An overlay's copies depend on its shape, and so on the seed: if an announcement overtakes its payload, the far
    member asks for that payload again. At worst, each of its four neighbours sends a copy.
    """
    monkeypatch.setattr(bottleneck, "SEGMENT_BYTES", 1448)
    seeds = range(1, 6) if stack in OVERLAYS else [1]
    seconds = [burst_over_a_full_link(stack, seed) for seed in seeds]
    assert all(40 < each < 44 * 4 for each in seconds), seconds
    assert statistics.median(seconds) < 44 * COPIES.get(stack, 1), seconds


def burst_over_a_full_link(stack, seed):
    """Return the seconds that a burst takes to the far member. Assert that all get it, and that nobody is suspected."""
    names = ["r", "r.a", "r.b", "r.c", "r.c.far"]
    far = names[-1]
    got = {name: [] for name in names}
    changes = []

    async def take(name, group):
        async for event in group:
            if isinstance(event, Delivered):
                got[name].append(asyncio.get_running_loop().time())
            if isinstance(event, MembershipChanged) and (event.silent or event.evicted or event.left):
                changes.append((name, event))

    def way_in(name):
        if stack in FIXED:
            return {"peers": {each: f"{each}:7000" for each in names if each != name}}
        return {"join": f"{name.rpartition('.')[0]}:7000"} if name != "r" else {}

    async def main():
        async with contextlib.AsyncExitStack() as exits:
            groups = []
            for name in names:
                group = causalcast.open(name, listen=f"{name}:7000", stack=stack, **way_in(name))
                groups.append(await exits.enter_async_context(group))
                exits.callback(asyncio.create_task(take(name, group)).cancel)
            for group in groups if stack == "vcube-ps" else ():
                group.subscribe("t")
            topic = {"topic": "t"} if stack == "vcube-ps" else {}
            for _ in range(20):  # a tree forms
                await asyncio.sleep(1)
                await groups[0].broadcast(b"", **topic)
            await asyncio.sleep(5)
            # The burst goes out in one turn of the loop. Over several, `tcb-plumtree` fetches some payloads again.
            for _ in range(10):
                groups[0].send(noise(100_000), **topic)
            await asyncio.sleep(400)
            assert not changes
            assert [len(got[name]) for name in names[1:]] == [30] * 4
            return got[far][-1] - got["r.a"][20]

    with Cluster(seed) as cluster:
        network = cluster.network
        inward, outward = (Bottleneck(network.loop, 25_000, 2**20) for _ in range(2))
        for name in names[:-1]:
            network.bottlenecks |= {(name, far): inward, (far, name): outward}
            network.latency_s |= dict.fromkeys(((name, far), (far, name)), ROUND_TRIP_S / 2)
        return cluster.run(main(), timeout=1000)


@pytest.mark.parametrize("size", [3, 9])
def test_vcube_ps_sends_a_burst_in_a_few_round_trips(size):
    names = [f"m{number}" for number in range(size)]

    async def main():
        async with contextlib.AsyncExitStack() as exits:
            groups = []
            for name in names:
                peers = {each: f"{each}:7000" for each in names if each != name}
                group = causalcast.open(name, listen=f"{name}:7000", stack="vcube-ps", peers=peers)
                groups.append(await exits.enter_async_context(group))
            await asyncio.sleep(10)
            began = asyncio.get_running_loop().time()
            for number in range(50):
                await groups[0].broadcast(b"%d" % number)
            for group in groups[1:]:
                got = []
                async for event in group:
                    got += [int(event.message.payload)] if isinstance(event, Delivered) else []
                    if len(got) == 50:
                        break
                assert got == list(range(50))
            return (asyncio.get_running_loop().time() - began) / ROUND_TRIP_S

    with Cluster(1) as cluster:
        cluster.network.latency_s |= dict.fromkeys(itertools.permutations(names, 2), ROUND_TRIP_S / 2)
        round_trips = cluster.run(main())
    assert round_trips < 15


@pytest.mark.sampled(1)
@pytest.mark.parametrize("stack", ["prc", "cptcast"])
def test_a_member_that_an_overlay_leaves_alone_behind_nat_says_why(stack, caplog):
    names = [f"m{number}" for number in range(12)]

    async def main():
        async with contextlib.AsyncExitStack() as exits:
            groups = []
            for name in names:
                join = ["m0:7000"] if groups else []
                group = causalcast.open(name, listen=f"{name}:7000", stack=stack, join=join, send_only=True)
                groups.append(await exits.enter_async_context(group))
                await asyncio.sleep(1)
            await asyncio.sleep(60)
            return [status.waiting for group in groups[1:] if (status := group.status()).alone]

    with Cluster(1) as cluster:
        cluster.network.dial_only.update(names[1:])
        reasons = cluster.run(main(), timeout=300)
    assert reasons
    assert "no member has ever dialled m" in caplog.text
    assert all("this stack needs members that all can dial" in reason for reason in reasons)
