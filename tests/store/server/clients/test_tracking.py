"""Invalidations on real connections: before the replies that depend on a write, and after those that it outdates."""

import asyncio

import pytest

from causalcast.store.data.operations import Place
from tests.store.server import nearby
from tests.store.server.placed import placed

SITES = ("paris", "tokyo", "lima")


def gone(key):
    return ["invalidate", [key]]


async def tracking(sites, options=""):
    line = await sites.dial("tokyo")
    await line.pipeline("hello 3", f"client tracking on {options}")
    return line


async def until_pong(line, *requests):
    """All that comes until the reply to a PING behind these requests."""
    line.send(*requests, "ping")
    heard = []
    while (reply := await line.read()) != "PONG":
        heard.append(reply)
    return heard


def test_another_sites_write_is_announced_before_what_follows_from_it(tmp_path):
    async def scenario(sites):
        here, there = await tracking(sites), await sites.dial("paris")
        await here.pipeline("get k", "subscribe news")
        await there.pipeline("multi", "set k 1", "publish news k", "exec")
        assert [await here.read(), await here.read()] == [gone("k"), ["message", "news", "k"]]

        assert await here("get k") == "1"
        _, token = await there.pipeline("set k 2", "causal token")
        assert await until_pong(here, f"causal after {token}", "get k") == [gone("k"), "OK", "2"]

        there.send("multi", "set k 3 px 2000", "rpush jobs k", "exec")
        assert await until_pong(here, "blpop jobs 0", "get k") == [gone("k"), ["jobs", "k"], "3"]
        with sites.apart("paris"):
            assert await here.read() == gone("k")
            assert await here("get k") is None

    nearby.run(tmp_path, scenario)


@pytest.mark.parametrize("home", ["paris", "lima,paris,tokyo"])
def test_requests_that_run_at_a_home_keep_the_cache_true(tmp_path, home):
    async def scenario(sites):
        plain, noloop, there = await tracking(sites), await tracking(sites, "bcast noloop"), await sites.dial("paris")
        assert await until_pong(plain, "set h 0", "get h") == ["OK", "0"]
        assert await until_pong(plain, "incr h") == [gone("h"), 1]
        # These reads run at the home.
        heard = await until_pong(plain, "incr h", "get h", "incr h")
        assert [each for each in heard if each != gone("h")] == [2, "2", 3]
        assert gone("h") in heard[heard.index("2") :]
        assert (await until_pong(plain, "multi", "get k", "incr h", "exec"))[-1] == [None, 4]
        await there("set k 1")
        await asyncio.sleep(1)
        assert await until_pong(plain) == [gone("k")]

        await until_pong(noloop)
        assert await until_pong(noloop, "incr h", "incr h") == [5, 6]
        heard, _ = await asyncio.gather(until_pong(noloop, "incr h"), there("incr h"))
        await asyncio.sleep(1)
        assert (heard + await until_pong(noloop)).count(gone("h")) == 1

    nearby.run(tmp_path, scenario, SITES[: 3 if "," in home else 2], [(b"h", home)])


def test_no_cache_keeps_a_key_whose_writes_do_not_reach_its_site(tmp_path):
    async def scenario(sites, paris, tokyo):
        plain, bcast = await tracking(sites), await tracking(sites, "bcast")
        assert await tokyo("get eu:a") is None
        assert await until_pong(bcast) == [gone("eu:a")]
        assert await until_pong(plain, "get us:a", "get eu:a") == [None, None, gone("eu:a")]
        assert await paris("causal place us:* paris") == "OK"
        assert await plain.read() == ["invalidate", None]

    placed(tmp_path, scenario, SITES[:2], [Place(b"eu:*", ("paris",))])
