"""Sites of the store in a `Cluster`, as an application's tests use them."""

import asyncio
import os

import pytest
import redis
import redis.asyncio

from causalcast.cli.common.errors import CommandError
from causalcast.runtime.hosts.tcb.calls import CallLines
from causalcast.testing import Cluster
from causalcast.virtual.process import VirtualMachine, VirtualProcess

ENDLESS = "while true do end"


@pytest.mark.parametrize("protocol", [2, 3])
def test_both_sides_of_a_partition_count(causal_cluster, protocol):
    paris = causal_cluster.site("paris").client(protocol=protocol)
    tokyo = causal_cluster.site("tokyo").client(protocol=protocol)
    causal_cluster.partition("paris")
    assert (paris.incrby("visits", 2), tokyo.incrby("visits", 3)) == (2, 3)
    causal_cluster.heal()
    causal_cluster.settle()
    assert paris.get("visits") == tokyo.get("visits") == b"5"


def test_a_cut_link_is_silent_in_one_direction(causal_cluster):
    paris = causal_cluster.site("paris").client()
    tokyo = causal_cluster.site("tokyo").client()
    causal_cluster.cut("paris", "tokyo")
    paris.set("from paris", 1)
    tokyo.set("from tokyo", 1)
    causal_cluster.advance(1)
    assert (paris.dbsize(), tokyo.dbsize()) == (2, 1)
    causal_cluster.heal()
    causal_cluster.settle()
    assert tokyo.dbsize() == 2


def test_each_site_has_its_own_clock(causal_cluster):
    paris = causal_cluster.site("paris")
    tokyo = causal_cluster.site("tokyo")
    paris.client().set("session", 1, ex=60)
    causal_cluster.settle()
    tokyo.set_clock(3600)
    assert tokyo.client().time()[0] - paris.client().time()[0] in {3599, 3600}
    assert (paris.client().get("session"), tokyo.client().get("session")) == (b"1", None)


def test_a_stopped_site_answers_when_it_goes_on(causal_cluster):
    site = causal_cluster.site("paris")
    client = site.client(socket_timeout=3)
    client.set("a", 1)
    site.stop()
    assert site.why_not_ready() == "no answer"
    with pytest.raises(redis.TimeoutError):
        client.get("a")
    site.resume()
    assert client.get("a") == b"1"


def test_the_callbacks_of_a_stopped_process_keep_their_order_when_it_goes_on(causal_cluster):
    process = VirtualProcess(VirtualMachine("paris", None))
    ran = []

    async def main():
        loop = asyncio.get_running_loop()
        process.withheld = []
        loop.call_soon(ran.append, "accept", context=process.context())
        await asyncio.sleep(1)
        loop.call_soon(ran.append, "read", context=process.context())
        loop.resume(process)
        await asyncio.sleep(1)

    causal_cluster.run(main())
    assert ran == ["accept", "read"]


@pytest.mark.parametrize(("durability", "may_lose"), [("every-message", False), ("interval", True)])
def test_a_loss_of_power_takes_only_what_was_not_synced(durability, may_lose):
    lost = []
    with Cluster(seed=1) as cluster:
        site = cluster.site("paris", "--durability", durability)
        for key in "abcd":
            site.client().set(f"killed {key}", 1)
            site.kill()
            cluster.restart("paris")
            site.client().set(key, 1)
            site.lose_power()
            cluster.restart("paris")
            assert site.client().exists(f"killed {key}")
            lost.append(not site.client().exists(key))
    assert any(lost) == may_lose


@pytest.mark.parametrize("hears_of_the_restart", [True, False])
def test_the_first_call_after_a_loss_of_power_meets_no_dead_connection(monkeypatch, hears_of_the_restart):
    if not hears_of_the_restart:
        monkeypatch.setattr(CallLines, "restarted", CallLines.reconnected)
    with Cluster(seed=1) as cluster:
        paris = cluster.site("paris", "--place", "eu:*=paris")
        tokyo = cluster.site("tokyo").client()
        assert tokyo.incr("eu:visits") == 1
        cluster.advance(0.5)
        paris.lose_power()
        cluster.restart("paris")
        if not hears_of_the_restart:
            cluster.advance(0.1)  # then only a round trip shows that the line is dead
        assert tokyo.incr("eu:visits") == 2


@pytest.mark.parametrize("holder_has_dialled", [False, True])
@pytest.mark.parametrize("has_line", [False, True])
@pytest.mark.parametrize("down_s", [0.02, 0.1, 0.3])
@pytest.mark.parametrize("seed", [1, 19])
def test_a_call_after_a_quick_restart_does_not_fail_with_an_earlier_call(seed, down_s, has_line, holder_has_dialled):
    """With some of these delays, a line to the earlier run opens after the restart: dialled by either end."""

    async def restart_under_a_call():
        early, late = (redis.asyncio.Redis(host=caller.host, port=caller.port) for _ in range(2))
        await early.ping()
        holder.lose_power()  # so the call begins while the link seems to be up
        calling = asyncio.gather(early.get("eu:visits"), return_exceptions=True)
        await asyncio.sleep(down_s)
        holder.start()
        while holder.why_not_ready() or caller.metrics()["places_unreachable"]:
            await asyncio.sleep(0.01)
        count = await late.incr("eu:visits")
        await asyncio.gather(calling, late.aclose())
        await early.aclose()
        return count

    with Cluster(seed=seed) as cluster:
        holder = cluster.site("paris", "--place", "eu:*=paris")
        caller = cluster.site("tokyo")
        if holder_has_dialled:  # then the caller also asks the holder to dial back, and waits for that
            holder.kill()
            cluster.restart("paris")
        assert (caller if has_line else holder).client().incr("eu:visits") == 1
        assert cluster.run(restart_under_a_call()) == 2


def test_a_full_disk_refuses_writes_until_it_has_room(causal_cluster):
    site = causal_cluster.site("paris")
    client = site.client()
    site.disk.full = True

    def fill():
        for number in range(8):
            client.set(f"large {number}", bytes(600_000))

    with pytest.raises(redis.ResponseError, match="MISCONF"):
        fill()
    causal_cluster.advance(2)
    assert site.why_not_ready()
    assert site.metrics()["accepts_writes"] == 0
    site.disk.full = False
    causal_cluster.settle()
    assert site.client().set("a", 1)


def test_a_restored_disk_has_the_past(causal_cluster):
    site = causal_cluster.site("paris")
    site.client().set("before", 1)
    snapshot = site.disk.snapshot()
    site.client().set("after", 1)
    site.restore_disk(snapshot)
    assert causal_cluster.restart("paris").client().keys() == [b"before"]


def test_an_endless_script_is_ended_in_a_forked_copy(causal_cluster):
    site = causal_cluster.site("paris", "--set", "script-time-limit=40")
    with pytest.raises(redis.ResponseError, match="script-time-limit"):
        site.client().eval(ENDLESS, 0)
    assert site.client().info()["total_forks"] == 1


def test_a_strict_place_is_not_exposed(causal_cluster):
    causal_cluster.record()
    for name in ("paris", "tokyo"):
        causal_cluster.site(name, "--strict-place", "eu:*=paris")
    causal_cluster["paris"].client().set("eu:name", "a secret")
    causal_cluster["paris"].client().set("name", "no secret")
    causal_cluster.settle()
    assert causal_cluster.exposed(b"a secret") == ["paris"]
    assert causal_cluster.exposed(b"no secret") == ["paris", "tokyo"]


def test_the_asynchronous_client_works_inside_run(causal_cluster):
    site = causal_cluster.site("paris")

    async def work():
        async with redis.asyncio.Redis(host=site.host, port=site.port) as client:
            popped, _ = await asyncio.gather(client.blpop("jobs", 3), client.rpush("jobs", "a"))
            return list(popped)

    assert causal_cluster.run(work()) == [b"jobs", b"a"]


def test_a_wrong_option_is_refused_as_by_the_command(causal_cluster):
    with pytest.raises(CommandError, match="is not PATTERN=SITE"):
        causal_cluster.site("paris", "--home", "paris")
    with pytest.raises(TypeError, match="leave out --port"):
        causal_cluster.site("paris", "--port", "1")
    assert causal_cluster.site("paris").client().ping()


def test_a_closed_cluster_leaves_no_file_open():
    def run():
        with Cluster() as cluster:
            cluster.site("paris")
            cluster.site("tokyo").stop()
            cluster.kill("paris")
            cluster.restart("paris").lose_power()

    run()
    before = os.listdir("/dev/fd")
    run()
    assert len(os.listdir("/dev/fd")) <= len(before)
