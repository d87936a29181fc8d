"""A forwarded write reports its doubt before a client with redis-py's defaults would repeat it."""

import asyncio

import pytest
import redis.asyncio

from causalcast.testing import Cluster

INCR = ["incr", "eu:n"]
SCRIPT = ["eval", "return redis.call('incr', KEYS[1])", 1, "eu:n"]


@pytest.mark.parametrize(
    ("error", "rule", "command"),
    [
        *(("PLACEDOWN", ("--place", "eu:*=paris,london"), command) for command in (INCR, SCRIPT)),
        *(("HOMEDOWN", ("--home", "eu:*=paris"), command) for command in (INCR, SCRIPT)),
        ("HOMEDOWN", ("--home", "eu:*=paris,london,tokyo"), INCR),
    ],
)
def test_one_increment_counts_once_although_the_link_stalls(error, rule, command):
    with Cluster(seed=1) as cluster:
        paris, _, tokyo = (cluster.site(name, *rule) for name in ("paris", "london", "tokyo"))
        for holder in "paris", "london":
            cluster.link(holder, "tokyo", round_trip=0.2)
        cluster.advance(5)

        def stall():
            for holder in "paris", "london":
                cluster.stall(holder, "tokyo", 7)

        async def increment():
            async with redis.asyncio.Redis(host=tokyo.host, port=tokyo.port) as client:
                await client.set("eu:n", 0)
                asyncio.get_running_loop().call_later(0.15, stall)
                with pytest.raises(redis.ResponseError, match=f"{error}.*may have run"):
                    await client.execute_command(*command)
                await asyncio.sleep(20)
                return await client.incr("eu:n")  # the next request has its own time

        assert cluster.run(increment()) == 2
        assert paris.client().get("eu:n") == b"2"


def test_a_write_that_is_safe_to_repeat_gets_no_error_that_would_end_a_worker():
    with Cluster(seed=1) as cluster:
        names = "paris", "london", "tokyo"
        *_, tokyo = (cluster.site(name, "--home", "eu:*=paris,london,tokyo") for name in names)
        cluster.advance(5)

        async def write():
            async with redis.asyncio.Redis(host=tokyo.host, port=tokyo.port) as client:
                await client.set("eu:n", 0)
                for holder in "paris", "london":
                    cluster.stall(holder, "tokyo", 7)
                return await client.set("eu:n", 1)

        assert cluster.run(write())


@pytest.mark.parametrize("waited_s", [4.3, 8])
def test_a_pop_that_has_blocked_beyond_the_time_limit_goes_on_at_the_next_holder(waited_s):
    with Cluster(seed=1) as cluster:
        paris, london, tokyo = (
            cluster.site(name, "--place", "eu:*=paris,london") for name in ("paris", "london", "tokyo")
        )
        cluster.advance(5)

        async def pop():
            async with (
                redis.asyncio.Redis(host=tokyo.host, port=tokyo.port, socket_timeout=None) as worker,
                redis.asyncio.Redis(host=london.host, port=london.port) as producer,
            ):
                popping = asyncio.create_task(worker.blpop("eu:jobs", 0))
                await asyncio.sleep(waited_s)
                paris.terminate()
                await asyncio.sleep(3)
                await producer.rpush("eu:jobs", "job")
                return await popping

        assert cluster.run(pop()) == (b"eu:jobs", b"job")
