"""A healthy site closes no connection between a command and its reply, unless an operator says so."""

import asyncio
import contextlib
import socket
from concurrent.futures import ThreadPoolExecutor

import pytest
import redis.asyncio

from causalcast.store.engine.places.confirming import LAST_WAIT_S
from causalcast.store.server.clients.connection import LAST_PIPELINE_S, LAST_REPLY_S
from causalcast.store.table import every_command
from harness.store_sites import master_address
from tests.store.server.peers.support import EXACT, NAMES, ask, store
from tests.waiting import wait_until

PLACED = "--place", "n*=london"
RETURN_S = 6
HOME_TIMEOUT_S = 5


@contextlib.contextmanager
def without_tokyo(*options):
    """Yield distant sites, among which paris stands in for tokyo."""
    with store(*options) as cluster:
        for name in NAMES[1:]:
            cluster.link("paris", name, round_trip=0.2, mbit=100)
        ask(cluster, "paris", "sentinel", "masters")
        cluster["tokyo"].terminate()
        cluster.advance(8)
        yield cluster


async def return_of_tokyo(cluster):
    cluster["tokyo"].start()


async def sigterm(cluster):
    cluster["paris"].terminate()


async def replies_until_closed(first, again=b"", *, within_s):
    reader, writer = await asyncio.open_connection("paris", 6379)
    writer.write(first)
    reading = asyncio.create_task(reader.read())
    with contextlib.closing(writer):
        async with asyncio.timeout(within_s):
            while not reading.done():
                writer.write(again)
                await asyncio.sleep(0.02)
    return [line.split()[0] for line in reading.result().splitlines()]


@pytest.mark.sampled(2)
@pytest.mark.parametrize("options", [(), EXACT, PLACED], ids=["merging", "exact", "placed"])
@pytest.mark.parametrize("reason", [return_of_tokyo, sigterm])
def test_a_client_that_never_pauses_is_closed_and_has_a_reply_to_each_write(options, reason):
    async def work():
        replies = asyncio.create_task(replies_until_closed(b"", b"INCR n\r\n", within_s=RETURN_S + LAST_PIPELINE_S + 1))
        await asyncio.sleep(1)
        await reason(cluster)
        return await replies

    with without_tokyo(*options) as cluster:
        replies = cluster.run(work())
        if reason is sigterm:
            cluster["tokyo"].start()
        cluster.advance(15)
        assert replies == [b":%d" % each for each in range(1, int(ask(cluster, "london", "get", "n")) + 1)]


def test_redis_py_repeats_no_part_of_a_pipeline_that_takes_several_round_trips():
    async def work():
        cluster["tokyo"].start()
        connections = set()
        async with redis.asyncio.Redis(host="paris") as client:
            for _ in range(15):
                pipeline = client.pipeline(transaction=False).incr("n").incr("here").incr("n").incr("here").incr("n")
                connections.add((await pipeline.client_id().execute())[-1])
            return len(connections), await client.get("n"), await client.get("here")

    with without_tokyo(*PLACED) as cluster:
        assert cluster.run(work()) == (2, b"45", b"30")


@pytest.mark.sampled(2)
@pytest.mark.parametrize(
    ("endless", "bound_s", "replies"),
    [
        (b"BLPOP jobs 0\r\n", 0, []),
        (b"*2\r\n$4\r\nINCR", LAST_PIPELINE_S, []),
        (b"WAIT 9 0\r\n", LAST_WAIT_S, [b":2"]),
        (b"INCR n\r\n*2\r\n$4\r\nINCR", HOME_TIMEOUT_S + LAST_REPLY_S, [b":1"]),
    ],
)
def test_a_command_that_never_ends_keeps_no_client(endless, bound_s, replies):
    with without_tokyo() as cluster:
        cluster["tokyo"].start()
        assert cluster.run(replies_until_closed(endless, within_s=RETURN_S + bound_s)) == replies


BLOCKING = (
    "blpop nothing {}",
    "brpop nothing {}",
    "blmove nothing next left right {}",
    "brpoplpush nothing next {}",
    "blmpop {} 1 nothing left",
    "bzpopmin nothing {}",
    "bzpopmax nothing {}",
    "bzmpop {} 1 nothing min",
    "xread block {} streams news $",
    "xreadgroup group readers me block {} streams news >",
)


def replies_to_each(cluster, reason, pipelines):
    """Send each pipeline on a connection of its own, and have paris close these. Semicolons separate commands."""

    async def work():
        texts = (f"{each};".replace(";", "\r\n").encode() for each in pipelines)
        replies = asyncio.gather(*(replies_until_closed(text, within_s=30) for text in texts))
        await asyncio.sleep(2)
        await reason(cluster)
        return await replies

    return {text: b" ".join(each).decode() for text, each in zip(pipelines, cluster.run(work()), strict=True)}


@pytest.mark.sampled(3)
@pytest.mark.parametrize(
    "options", [(), EXACT, PLACED, ("--home", "n*=london")], ids=["merging", "exact", "placed", "home"]
)
@pytest.mark.parametrize("reason", [return_of_tokyo, sigterm])
def test_a_blocked_command_is_answered_behind_a_write_and_otherwise_left_to_be_repeated(options, reason):
    wanted = {}
    for n, command in enumerate(BLOCKING):
        wanted[f"incr n{n};{command.format(90000)};incr n{n}"] = ":1 *-1 :2"
        wanted[f"incr no{n};{command.format(0)};incr no{n}"] = ":1 -UNBLOCKED :2"
        wanted[f"ping;{command.format(90000)};incr never"] = "+PONG"
    with without_tokyo(*options) as cluster:
        ask(cluster, "paris", "xgroup", "create", "news", "readers", "$", "mkstream")
        assert replies_to_each(cluster, reason, wanted) == wanted
    assert {each.split()[0] for each in BLOCKING} == {n for n, x in every_command().items() if "blocking" in x.flags}


def test_a_write_whose_reply_the_client_has_does_not_belong_to_its_next_pipeline():
    async def work():
        async with redis.asyncio.Redis(host="paris", socket_timeout=None, single_connection_client=True) as worker:
            before = await worker.client_id()
            await worker.incr("n")
            popping = asyncio.create_task(worker.blpop("jobs"))
            cluster["tokyo"].start()
            await asyncio.sleep(RETURN_S)
            await replies_until_closed(b"RPUSH jobs 1\r\nQUIT\r\n", within_s=1)
            return await popping, await worker.client_id() > before

    with without_tokyo() as cluster:
        assert cluster.run(work()) == ((b"jobs", b"1"), True)


def test_a_site_that_stops_answers_every_command_behind_a_write_even_if_no_time_is_left():
    with without_tokyo() as cluster:
        cluster.cut("london", "paris")
        ask(cluster, "london", "incr", "unseen")
        token = ask(cluster, "london", "causal", "token")
        wanted = {
            "incr a;wait 1 0;incr a": ":1 :0 :2",
            "incr b;waitaof 1 1 0": ":1 *2 :1 :0",
            "incr c;wait 1 0;wait 1 500;wait 1 0;incr c;ping": ":1 :0 :0 :0 -ERR -ERR",
            f"incr d;causal after {token} 0;incr d": ":1 -ERR -ERR",
        }
        assert replies_to_each(cluster, sigterm, wanted) == wanted
        cluster.heal()
        cluster.advance(5)
        cluster.restart("paris")
        assert ask(cluster, "paris", "mget", *"abcd") == ["2", "1", "1", "1"]


def test_a_client_that_awaits_a_reply_is_not_idle():
    with store("--set", "timeout=1") as cluster:
        assert cluster.run(replies_until_closed(b"INCR n\r\nWAIT 9 20000\r\n", within_s=25)) == [b":1", b":2"]


def test_a_real_socket_is_not_reset_while_its_client_still_sends(cluster):
    paris = cluster.add("paris")
    tokyo = cluster.add("tokyo")
    tokyo.end()
    wait_until(lambda: master_address(paris.client, "tokyo")[1] == paris.port)
    link = socket.create_connection(("127.0.0.1", paris.port), timeout=60)
    with link, link.makefile("rb") as file, ThreadPoolExecutor() as threads:
        reading = threads.submit(lambda: file.read().count(b":"))
        starting = threads.submit(tokyo.start)
        while not reading.done():
            link.sendall(b"INCR n\r\nWAIT 9 1\r\n" * 100)
        starting.result()
    assert int(paris.client.get("n")) == (reading.result() + 1) // 2
