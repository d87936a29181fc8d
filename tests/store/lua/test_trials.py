"""Long scripts at real sites: one that ends counts once, and one that does not holds nobody up."""

import asyncio
import errno
import socket
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from unittest import mock

import pytest
import redis

from causalcast.store.engine.client import Wait
from causalcast.store.resp import encode
from harness.store_sites import Cluster, until
from tests.store.world import World

ENDLESS = "redis.call('append', KEYS[1], 'x') while true do redis.call('del', 'kept') end"
LONG = "local n = redis.call('incr', KEYS[1]) for i = 1, 3e7 do end return n"
HOUR_MS = 3_600_000


@pytest.fixture
def no_slow_commands():
    """They are the subject here."""


@pytest.fixture(scope="module")
def pair(tmp_path_factory):
    options = "--home=home:*=paris", "--set=home-timeout=600000", "--durability=interval"
    with Cluster(tmp_path_factory.mktemp("sites"), *options, direct=True) as made:
        made.add("paris")
        made.add("tokyo")
        until(lambda: all(site.client.info("causal")["sites_connected"] == 2 for site in made.sites))
        yield made


@pytest.fixture
def paris(pair):
    client = pair.sites[0].client
    client.pipeline().flushall().set("kept", 1).script_flush().config_resetstat().execute()
    client.config_set("script-time-limit", HOUR_MS)
    return client


def dial(pair):
    return socket.create_connection(("127.0.0.1", pair.sites[0].port), timeout=60)


def request(client, script, transaction):
    if transaction:
        return client.pipeline().incr("beside").eval(script, 1, "home:k").execute()[1]
    return client.eval(script, 1, "home:k")


def test_others_are_served_beside_an_endless_script_and_its_trial_ends_with_its_client(pair, paris):
    process = paris.info()["process_id"]
    children = Path(f"/proc/{process}/task/{process}/children")
    with dial(pair) as link:
        link.sendall(encode([b"eval", ENDLESS.encode(), b"1", b"k"]))
        until(lambda: paris.info()["total_forks"])
        assert (paris.incr("kept"), paris.get("k"), paris.eval("return 1", 0)) == (2, None, 1)
        paris.client_kill("{}:{}".format(*link.getsockname()))
    until(lambda: not children.exists() or not children.read_text())
    assert paris.eval(LONG, 1, "k") == 1


@pytest.mark.sampled(2)
@pytest.mark.parametrize("transaction", [False, True])
@pytest.mark.parametrize("site", [0, 1])
def test_a_script_that_ends_counts_once_and_another_leaves_nothing(pair, paris, site, transaction):
    client = pair.sites[site].client
    assert request(client, LONG, transaction) == 1
    paris.config_set("script-time-limit", 100)
    with pytest.raises(redis.ResponseError, match=r"script-time-limit \(100 ms\)"):
        request(client, ENDLESS, transaction)
    pair.converge()
    assert client.mget("home:k", "kept", "beside") == [b"1", b"1", b"1" if transaction else None]
    assert paris.info()["total_forks"] == 2
    assert "was killed" not in pair.sites[0].log.read_text()


def test_a_watch_notices_a_write_while_its_transaction_waits_for_a_trial(pair, paris):
    with dial(pair) as link, paris.pipeline() as watcher, ThreadPoolExecutor() as pool:
        link.sendall(encode([b"eval", b"while true do end", b"0"]))
        until(lambda: paris.info()["total_forks"])
        watcher.watch("kept")
        watcher.multi()
        result = pool.submit(watcher.eval(LONG, 1, "k").execute)
        until(lambda: any(each["cmd"] == "exec" for each in paris.client_list()))
        paris.set("kept", 2)
        paris.client_kill("{}:{}".format(*link.getsockname()))
        assert isinstance(result.exception(), redis.WatchError)
    assert not paris.exists("k")


def test_the_clients_of_an_endless_script_take_one_place_in_the_line_for_trials(pair, paris):
    def waiting():
        return sum(each["cmd"] == "eval" for each in paris.client_list())

    with dial(pair) as first, dial(pair) as second, dial(pair) as other:
        names = ["{}:{}".format(*link.getsockname()) for link in (first, second)]
        for count, (link, script) in enumerate(((first, ENDLESS), (second, ENDLESS), (other, LONG)), waiting() + 1):
            link.sendall(encode([b"eval", script.encode(), b"1", b"k"]))
            until(lambda count=count: waiting() == count)
        try:
            paris.client_kill(names[0])
            assert other.recv(9) == b":1\r\n"
        finally:
            paris.client_kill(names[1])


@pytest.mark.parametrize(("middle", "forks"), [(b"ping", 1), (b"select 1", 0)])
def test_a_pipeline_that_is_closed_at_once_runs_in_order_and_once(pair, paris, middle, forks):
    with dial(pair) as link, link.makefile("rb") as replies:
        script = encode([b"eval", LONG.encode(), b"1", b"k"])
        link.sendall(b"multi\r\nincr kept\r\n%b\r\n%bexec\r\nincr k\r\n" % (middle, script))
        link.shutdown(socket.SHUT_WR)
        assert replies.read().endswith(b":1\r\n:2\r\n")
    assert (paris.get("kept"), paris.info()["total_forks"]) == (b"2", forks)


def test_without_memory_for_a_fork_a_script_runs_at_the_site():
    node = World().nodes[0]
    node.client.id = 1
    node(f"config set script-time-limit {HOUR_MS}")
    with mock.patch("os.fork", side_effect=OSError(errno.ENOMEM, "Cannot allocate memory")):
        assert asyncio.run(node("eval", LONG.encode(), b"1", b"k").start()) == 1


def test_a_script_that_waits_for_room_after_its_trial_gets_no_second_one():
    node = World().nodes[0]
    node.client.id = 1
    node(f"config set script-time-limit {HOUR_MS}")

    async def answer(reply):
        while isinstance(reply, Wait):
            reply = await reply.start()
        return reply

    trial = node("eval", LONG.encode(), b"1", b"k")
    node.flush()
    node.has_room = partial(next, iter([False] * 3), True)
    assert (asyncio.run(answer(trial)), node.engine.statistics.events["total_forks"]) == (1, 1)
