"""Clients that misbehave, at a real site: they are answered or ended, and the others go on."""

import contextlib
import random
import socket

import pytest
import redis
from hypothesis import given
from hypothesis import strategies as st

from causalcast.store.resp import RequestParser, encode, flat, quoted, words
from harness.store_sites import Cluster, connect, redis_server, until

REQUESTS = st.lists(st.lists(st.binary() | st.sampled_from([b"\r\n", b"a\r\n$1\r\nb", b"*1"]), min_size=1))


@given(REQUESTS, st.integers(1, 200))
def test_requests_are_read_the_same_however_they_are_cut(requests, size):
    data, parser = b"".join(map(encode, requests)), RequestParser()
    assert flat(parser.feed(data[at : at + size]) for at in range(0, len(data), size)) == requests
    assert (parser.buffered, parser.error) == (0, None)
    assert [words(quoted(each).encode()) for each in requests] == requests


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("site"), direct=True, journaled=False) as cluster:
        yield cluster.add("paris")


def dial(site):
    return socket.create_connection(("127.0.0.1", site.port), timeout=60)


@pytest.mark.parametrize(
    ("data", "error"),
    [
        (b"*99999999999\r\n", b"invalid multibulk length"),
        (b"*1\r\n$99999999999\r\n", b"invalid bulk length"),
        (b"*1\r\n$-1\r\n", b"invalid bulk length"),
        (b"*1\r\n*1\r\n", b"expected '$', got '*'"),
        (b'set "k\r\n', b"unbalanced quotes in request"),
        pytest.param(b"x" * 65_536, b"too big inline request", id="endless"),
        (b"POST / HTTP/1.1\r\nflushall\r\n", b"this port speaks RESP, not HTTP"),
    ],
)
def test_garbage_is_answered_after_the_requests_before_it(site, data, error):
    with dial(site) as link, link.makefile("rb") as replies:
        link.sendall(b"set k 1\r\n" + data)
        assert replies.read() == b"+OK\r\n-ERR Protocol error: %b\r\n" % error
    assert site.client.get("k") == b"1"


def test_a_client_that_hangs_up_gets_its_replies_and_leaves_no_half_transaction(site):
    with dial(site) as link, link.makefile("rb") as replies:
        link.sendall(b"set k 1\r\n" * 3000 + b"multi\r\nset k 2\r\n*1\r\n$4\r\nex")
        link.shutdown(socket.SHUT_WR)
        assert replies.read() == b"+OK\r\n" * 3001 + b"+QUEUED\r\n"
    assert site.client.get("k") == b"1"


def test_a_client_that_never_reads_is_held_back_and_a_subscriber_is_closed(site):
    site.client.set("large", bytes(2**20))
    with dial(site) as reader, dial(site) as subscriber:
        reader.sendall(b"incr served\r\nget large\r\n" * 1000)
        subscriber.sendall(b"subscribe news\r\n")
        subscriber.recv(100)
        assert not all(site.client.publish("news", bytes(2**20)) for _ in range(100))
        assert 0 < int(site.client.get("served")) < 150


def test_others_are_served_within_a_pipeline_of_slow_commands(site):
    slow = encode([b"eval", b"for i = 1, 3e6 do end return redis.call('incr', 'slow')", b"0"])
    with dial(site) as link:
        link.sendall(slow * 100)
        assert link.recv(4) == b":1\r\n"
        assert int(site.client.get("slow")) < 100


def test_a_mass_insertion_is_slowed_down_and_not_closed(site):
    site.client.config_set("client-query-buffer-limit", "1mb")
    with dial(site) as link, link.makefile("rb") as replies:
        link.sendall(encode([b"hset", b"mass", b"f", bytes(200)]) * 20_000 + b"quit\r\n")
        assert replies.read() == b":1\r\n" + b":0\r\n" * 19_999 + b"+OK\r\n"
    site.client.config_set("client-query-buffer-limit", "256mb")


def test_a_client_may_send_a_long_pipeline_before_it_reads(site):
    with dial(site) as link, link.makefile("rb") as replies:
        link.sendall(encode([b"echo", bytes(2**20)]) * 64 + b"quit\r\n")
        assert len(replies.read()) > 64 * 2**20


def test_a_reply_that_would_fill_the_memory_is_an_error(site):
    site.client.set("large", bytes(2**20))
    with pytest.raises(redis.ResponseError, match="reply"):
        site.client.mget(["large"] * 2000)


def test_the_short_cut_for_frequent_commands_changes_no_reply(site):
    lines = ["get k", "GET k", "get", "set k 1", "SET k 22", "set k 3 pxat 1", "set k 4 ex 900", "incr k", "del k"]
    lines += ["sadd k x", "watch k", "multi", "exec", "exec", "select 1", "select 0", "get é", "set é 1"]
    lines += ["INCR n", "incrby n -7", "incrby n 07", "incrby n", f"incrby n {2**62}", "set n x", "del n", "get n"]
    data = "\r\n".join(["flushall", *random.Random(1).choices(lines, k=2000), "quit\r\n"]).encode()
    found = []
    for threshold in (0, 10_000):
        site.client.config_set("slowlog-log-slower-than", threshold)
        with dial(site) as link, link.makefile("rb") as replies:
            link.sendall(data)
            found.append(replies.read())
    assert found[0] == found[1]
    assert found[0].count(b"$2\r\n22") > 3


def test_idle_clients_are_bounded(site):
    site.client.config_set("maxclients", 500)
    with contextlib.ExitStack() as links:
        for _ in range(500):
            links.enter_context(dial(site))
        until(lambda: site.client.info()["connected_clients"] == 500)
        assert links.enter_context(dial(site)).recv(100) == b"-ERR max number of clients reached\r\n"
    until(lambda: site.client.info()["connected_clients"] < 5)


def test_hits_and_misses_are_counted_as_by_redis(site):
    def counts(client):
        client.get("k")
        client.config_resetstat()
        for line in ("flushall", "set k 1", "get k", "get no", "incr k", "get k", "mget k no k", "hget no f", "ttl k"):
            client.execute_command(*line.split())
        return [client.info()[name] for name in ("keyspace_hits", "keyspace_misses")]

    with redis_server() as port:
        assert counts(site.client) == counts(connect(port)) == [5, 3]
