"""Copies from a running Redis and a Redis Cluster, once and by following. `make conformance` has other versions."""

import contextlib
import random
import socket
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest
import redis

from causalcast.cli.app import _run
from causalcast.store.errors import ReplyError, StoreError
from causalcast.store.migration import following
from causalcast.store.migration.copying import Target, copy
from causalcast.store.migration.report import Report
from causalcast.store.migration.servers import RedisServer, slot_of
from causalcast.store.migration.sources import KeySelection, Running
from harness.ports import free_port
from harness.redis_data import churn, contents, fill, raw
from harness.store_sites import Cluster, connect, redis_cluster, redis_server, until
from tests.store.engine import internals

AT_ONCE = "--repl-diskless-sync-delay", "0"


@pytest.fixture(scope="module")
def running(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("site"), direct=True, journaled=False) as cluster:
        yield cluster.add("paris")


@pytest.fixture
def site(running):
    running.client.config_set("maxmemory", 0)
    running.client.pipeline().flushall().function_flush().execute()
    return running


@pytest.fixture
def source():
    with redis_server(*AT_ONCE) as port:
        yield port


@contextlib.contextmanager
def followed(port, site, selection=KeySelection()):  # noqa: B008
    """A block during which a follower is in step; gives its report."""
    said, stop = [], threading.Event()
    report = Report(said.append)
    with contextlib.closing(Running(f"redis://127.0.0.1:{port}", selection, report)) as source:
        target = Target(site.url, report)
        with contextlib.closing(target.server), ThreadPoolExecutor() as pool:
            job = pool.submit(following.follow, source, target, report, stop)
            try:
                until(lambda: job.done() or any("ready to switch" in line for line in said))
                yield report
            finally:
                stop.set()
            job.result()


@contextlib.contextmanager
def behind(site, port):
    """A block whose writes reach the site only after the deadlines of `churn` have passed."""
    site.client.client_pause(10**6, all=False)
    raw(port).set("{hot}first", 1)
    yield
    raw(port).set("{hot}clock", 1, px=50)
    until(lambda: not raw(port).exists("{hot}clock"))
    site.client.client_unpause()


def test_a_copy_repeats_a_batch_that_a_moving_home_has_cut_off_or_refused(site, source, monkeypatch):
    fill(source, random.Random(1), 10)
    report, faults = Report(print), ["refused", "cut off"]
    target = Target(site.url, report)
    run = target.server.run

    def faulty(requests, database=None):
        if not faults or [b"MULTI"] not in requests:
            return run(requests, database)
        if faults.pop() == "refused":
            return [ReplyError("LOADING nothing was written")] * len(requests)
        run(requests[: len(requests) // 2], database)
        target.server.socket.shutdown(socket.SHUT_RDWR)
        return run(requests, database)

    monkeypatch.setattr(target.server, "run", faulty)
    running = Running(f"redis://127.0.0.1:{source}", KeySelection(), report)
    with contextlib.closing(running), contextlib.closing(target.server):
        copy(running, target, report)
    assert (faults, len(report.problems), contents(site.port)) == ([], 0, contents(source))


def test_following_gives_an_equal_copy_under_writes_lag_and_a_broken_link(site, source):
    rng = random.Random(1)
    fill(source, rng, 10)
    with followed(source, site) as report:
        for turn in range(6):
            churn(source, rng, 60)
            with behind(site, source):
                churn(source, rng, 60)
            if turn == 2:
                connect(source).client_kill_filter(_type="replica")
                connect(source).client_kill_filter(_type="normal", skipme=True)
                connect(source, db=3).flushdb()
    assert (report.problems, contents(site.port)) == ({}, contents(source))


def test_a_key_that_expires_at_the_store_while_the_source_prolongs_it_is_whole(site, source):
    client = connect(source)
    with followed(source, site) as report, behind(site, source):
        for key in ("session", "count"):
            client.pipeline().set(key, 5, px=30).incr(key).pexpire(key, 10**7).execute()
        client.pipeline().rename("count", "moved").incr("moved").execute()
    assert (report.problems, site.client.mget("session", "count", "moved")) == ({}, [b"6", None, b"7"])


def test_following_some_keys_leaves_the_others_and_what_the_stores_clients_wrote(site, source):
    client = connect(source)
    site.client.set("own", 1)
    with followed(source, site, KeySelection(patterns=[b"a:*"])) as report:
        client.mset({"a:gone": 1, "b": 1})
        client.flushall()
        client.pipeline().mset({"a:1": 1, "b": 2}).rename("b", "a:2").rpush("a:both", "x").execute()
        until(lambda: site.client.exists("a:both"))
        site.client.rpush("a:both", "y")
        client.rpush("a:both", "z")
        client.swapdb(4, 5)
    assert [str(subject)[:13] for subject in sorted(report.problems, key=str)] == ["(0, b'a:both'", "SWAPDB at 127"]
    assert sorted(site.client.keys()) == [b"a:1", b"a:2", b"a:both", b"own"]
    assert site.client.lrange("a:both", 0, -1) == [b"x", b"y", b"z"]
    with pytest.raises(StoreError, match="remove them first"), followed(source, site):
        pass


def test_a_source_that_cannot_go_on_replaces_nothing(site, source):
    client = connect(source)
    client.set("k", 1)
    client.config_set("repl-backlog-size", 16_384)
    with pytest.raises(StoreError, match=r"cannot (continue|resume)"), followed(source, site):
        client.pipeline().client_kill_filter(_type="replica").flushall().set("large", bytes(10**6)).execute()
    assert site.client.keys() == [b"k"]


def test_large_keys_go_in_pieces_and_one_that_no_message_holds_is_named(site, source, capsys):
    client = connect(source)
    client.pipeline().hset("huge", "f", bytes(2**24)).setbit("filter", 2**27, 1).execute()
    client.pipeline().rpush("long", *[bytes(2**19)] * 5).expire("long", 999).execute()
    assert _run(["store", "import", f"redis://127.0.0.1:{source}", f"--port={site.port}"]) == 1
    assert '"huge" is left behind: it has 16,777,217 bytes' in capsys.readouterr().err
    client.delete("huge")
    assert contents(site.port) == contents(source)


def test_keys_that_the_store_has_evicted_or_refused_are_named(site, source, capsys):
    connect(source).mset({f"k{number}": bytes(10_000) for number in range(50)})
    line = ["store", "import", f"redis://127.0.0.1:{source}", f"--port={site.port}"]
    for policy, text in (("allkeys-random", "is missing from the copy"), ("noeviction", "OOM")):
        site.client.config_set("maxmemory", 200_000, "maxmemory-policy", policy)
        assert _run(line) == 1
        printed = capsys.readouterr()
        assert printed.err.count(text) == 50 - site.client.dbsize() > 0
        assert printed.out == f"imported {site.client.dbsize()} keys\n"
        site.client.flushall()
    site.client.config_set("maxmemory", 0, "maxmemory-policy", "allkeys-random")
    with followed(source, site) as report:
        site.client.config_set("maxmemory", 200_000)
    assert len(report.problems) == 50 - site.client.dbsize() > 0


def test_what_the_sources_user_may_not_read_is_named(site, source, capsys):
    connect(source).mset({"open": 1, "secret": 2})
    connect(source).execute_command("ACL", "SETUSER", "u", "on", ">p", "~open", "+@read", "+info")
    assert _run(["store", "import", f"redis://u:p@127.0.0.1:{source}", f"--port={site.port}"]) == 1
    assert [line.split()[1] for line in capsys.readouterr().err.splitlines() if "NOPERM" in line] == ['"secret"', "the"]
    assert site.client.keys() == [b"open"]


def test_a_whole_cluster_is_copied_and_followed(site):
    with redis_cluster(2, *AT_ONCE) as ports:
        client = redis.RedisCluster("127.0.0.1", ports[0])
        keys = [b"%d" % number for number in range(30)] + [b"{}a", b"a{b}{c}", b"{{b}}", b"}{"]
        assert list(map(slot_of, keys)) == list(map(client.keyslot, keys))
        for key in keys:
            client.set(key, 1)
        assert _run(["store", "import", f"redis://127.0.0.1:{ports[1]}", f"--port={site.port}"]) == 0
        assert site.client.dbsize() == len(keys)
        site.client.flushall()
        with followed(ports[0], site) as report:
            connect(ports[1]).flushall()
            for key in keys[:9]:
                client.incr(key)
                client.pfadd(b"seen" + key, key)
        assert (report.problems, contents(site.port)) == ({}, contents(*ports))


def test_following_a_replica_goes_on_in_the_database_that_its_stream_is_in(site, source):
    application = connect(source, db=3)
    with redis_server(*AT_ONCE, "--replicaof", "127.0.0.1", str(source)) as replica:
        until(lambda: connect(replica).info()["master_link_status"] == "up")
        application.set("balance", 100)
        until(lambda: connect(replica, db=3).get("balance"))
        with followed(replica, site) as report:
            application.incrby("balance", 50)
            until(lambda: connect(replica, db=3).get("balance") == b"150")
        assert (report.problems, contents(site.port)) == ({}, contents(source))
        site.client.flushall()
        with followed(replica, site) as report:
            connect(replica).replicaof("127.0.0.1", free_port())
        assert list(report.problems.values()) == ["is a replica that has lost its master, and may lack writes"]


def test_the_last_comparison_finds_every_write_that_the_stream_did_not_bring(site, source, monkeypatch):
    client = connect(source)
    client.mset({"changed": 1, "removed": 1, "same": 1})
    with followed(source, site) as report:
        internals.ignore_followed_commands(monkeypatch)
        client.pipeline().incr("changed").delete("removed").set("added", 1).execute()
        connect(source, db=5).set("elsewhere", 1)
        client.function_load("#!lua name=l\nredis.register_function('f', function() end)")
        site.client.set("own", 1)
    keys = {(0, b"changed"), (0, b"removed"), (0, b"added"), (5, b"elsewhere")}
    assert report.problems.keys() == {*keys, "the library '#!lua name=l'"}


@pytest.mark.parametrize(
    ("word", "answer", "status", "count"),
    [
        (b"INFO", lambda reply: reply.replace(b"db", b"hidden"), 0, 3),
        (b"DBSIZE", lambda _: 0, 0, 3),
        (b"SCAN", lambda reply: [reply[0], reply[1] * 2], 0, 3),
        (b"SCAN", lambda reply: [reply[0], reply[1][:1]], 1, 2),
    ],
)
def test_one_wrong_answer_of_the_source_hides_no_key_and_the_count_is_the_stores(
    site, source, monkeypatch, capsys, word, answer, status, count
):
    connect(source).mset({"a": 1, "b": 1})
    connect(source, db=7).set("c", 1)
    run = RedisServer.run

    def misanswered(server, requests, database=None):
        replies = run(server, requests, database)
        is_wrong = server.title.endswith(f":{source}") and requests and requests[0][0] == word
        return [answer(replies[0])] if is_wrong else replies

    monkeypatch.setattr(RedisServer, "run", misanswered)
    assert _run(["store", "import", f"redis://127.0.0.1:{source}", f"--port={site.port}"]) == status
    assert capsys.readouterr().out == f"imported {count} keys\n"
    assert sum(each["keys"] for each in site.client.info("keyspace").values()) == count
