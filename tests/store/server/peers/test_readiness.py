"""What an orchestrator may conclude from a site's health check, and when a site that has started votes."""

import asyncio

import pytest

from causalcast.daemon.health import why_not_ready
from causalcast.protocols.tcb.state import backlog
from tests import clock
from tests.store.server.nearby import run
from tests.store.server.placed import THREE, placed

LOCKS = [(b"lock:*", ",".join(THREE))]


def unready(sites, name):
    return why_not_ready(sites.servers[name].status())


@pytest.mark.sampled(1)
@pytest.mark.parametrize("catch_up_timeout", [-1, 0])
def test_disks_that_are_replaced_as_fast_as_readiness_allows_lose_no_key_and_no_majority(tmp_path, catch_up_timeout):
    async def scenario(sites, paris, _london, _tokyo):
        assert await paris.pipeline("SET lock:a me", "SET eu:a 1", "WAIT 1 0") == ["OK", "OK", 1]
        for name in THREE:
            await sites.stop(name)
            sites.wipe(name)
            await sites.start(name)
            assert bool(unready(sites, name)) == (catch_up_timeout == 0)  # by default, PING is as good a check
            await clock.until(lambda name=name: not unready(sites, name))
            figures = sites.servers[name].figures()
            assert (figures["homes_settled"], figures["places_here"]) == (1, int(name != "tokyo"))
        assert await (await sites.dial("tokyo")).pipeline("GET eu:a", "SET lock:a you NX") == ["1", None]

    placed(tmp_path, scenario, homes=LOCKS, catch_up_timeout=catch_up_timeout)


def test_while_a_site_is_away_only_a_new_one_is_not_ready_and_it_serves_and_says_why(tmp_path):
    async def scenario(sites, *_):
        await sites.kill("london")
        await sites.stop("paris")
        sites.wipe("paris")
        await sites.start("paris")
        assert "waits for the keys of 'eu:*' from london" in unready(sites, "paris")
        assert "unready:it waits for the keys" in await (await sites.dial("paris"))("INFO causal")
        assert not unready(sites, "tokyo")
        await sites.start("london")
        await clock.until(lambda: not any(unready(sites, name) for name in THREE))

    placed(tmp_path, scenario, homes=LOCKS)


def test_a_full_backlog_takes_no_site_out_of_service(tmp_path, limits):
    limits(backlog, PAGE_WEIGHT=10 * backlog.DOT_WEIGHT, MARKS=12)

    async def scenario(sites):
        await sites.kill("tokyo")
        paris = await sites.dial("paris")
        while (reply := await paris([b"SET", b"a", bytes(10_000)])) == "OK":
            pass
        assert reply.startswith("-BACKLOG")
        assert not unready(sites, "paris")

    run(tmp_path, scenario, backlog="1mb")


@pytest.mark.sampled(1)
@pytest.mark.parametrize("end_of_london", ["stop", "kill"])
def test_a_voter_that_is_restored_from_a_snapshot_grants_no_lock_twice(tmp_path, end_of_london):
    async def scenario(sites):
        await asyncio.sleep(1)
        await getattr(sites, end_of_london)("london")
        await sites.connected()
        await asyncio.sleep(0.5)
        restore = await sites.snapshot("paris")
        assert await (await sites.dial("tokyo"))("SET lock:a first NX") == "OK"
        await sites.kill("paris")
        await sites.kill("tokyo")
        restore()
        await asyncio.gather(sites.start("paris"), sites.start("london"))
        for _ in range(3):
            line = await sites.dial("london")
            line.send("SET lock:a second NX")
            assert await line.reader.read(3) != b"+OK"
        assert sites.servers["paris"].figures()["homes_settled"] == 0
        await sites.start("tokyo")
        await clock.until(lambda: sites.servers["paris"].ready and sites.engine("paris").replica.identity != "paris")
        await (await sites.dial("paris")).until("GET lock:a", "first")

    run(tmp_path, scenario, THREE, LOCKS)


@pytest.mark.parametrize("end_of_paris", ["stop", "kill"])
def test_a_majority_goes_on_after_a_restart_while_the_third_site_is_dead(tmp_path, end_of_paris):
    async def scenario(sites):
        await asyncio.sleep(1)
        await sites.kill("tokyo")
        await getattr(sites, end_of_paris)("paris")
        await sites.start("paris")
        await clock.until(lambda: sites.engine("paris").homes.asking.reachable(LOCKS[0][1]))
        assert await (await sites.dial("paris"))("SET lock:a me NX") == "OK"

    run(tmp_path, scenario, THREE, LOCKS)


def test_a_voter_waits_no_longer_for_a_witness_that_is_evicted(tmp_path, caplog):
    async def scenario(sites):
        await sites.stop("london")
        await asyncio.sleep(1)
        await sites.kill("paris")
        await sites.kill("tokyo")
        await asyncio.gather(sites.start("paris"), sites.start("london"))
        await clock.until(lambda: "paris does not vote for homes before it reaches tokyo" in caplog.text)
        assert not unready(sites, "paris")
        london = await sites.dial("london")
        assert await london("CAUSAL EVICT tokyo") == "OK"
        await clock.until(lambda: sites.engine("paris").homes.directory.is_settled)
        assert await london("SET lock:a me NX") == "OK"

    run(tmp_path, scenario, THREE, LOCKS)
