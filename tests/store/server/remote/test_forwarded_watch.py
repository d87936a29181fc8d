"""A WATCH whose transaction runs at another site sees every write to that key, and no other."""

import contextlib

import pytest
import redis

from causalcast.store.engine.places import watches
from causalcast.testing import Cluster


@pytest.fixture
def cluster():
    with Cluster(seed=1) as cluster:
        for name in "paris", "london", "tokyo":
            cluster.site(name, "--place", "eu:*=paris,london")
        cluster.link("paris", "tokyo", round_trip=0.2)  # so that reads go to london
        cluster["paris"].client().set("eu:k", 1)
        cluster.advance(15)
        yield cluster


def succeeds(cluster, meanwhile, key="eu:k", command=("set", "eu:done", 1)):
    with cluster["tokyo"].client().pipeline() as watcher:
        watcher.watch(key)
        meanwhile()
        cluster.advance(1)
        watcher.multi()
        try:
            return bool(watcher.execute_command(*command).execute())
        except redis.WatchError:
            return False


@pytest.mark.parametrize("writer", ["paris", "london", "tokyo"])
@pytest.mark.parametrize(
    ("key", "lines"),
    [
        ("eu:k", ["set eu:k 2", "set eu:k 1"]),
        ("eu:k", ["incr eu:k", "decr eu:k"]),
        ("eu:new", ["set eu:new 1", "del eu:new"]),
    ],
)
def test_a_change_that_was_undone_fails_the_transaction(cluster, writer, key, lines):
    client = cluster[writer].client()
    assert not succeeds(cluster, lambda: [client.execute_command(*line.split()) for line in lines], key)
    assert succeeds(cluster, lambda: None, key)


@pytest.mark.parametrize("command", [("set", "eu:k", 2), ("get", "eu:k")])
def test_other_writes_and_other_watchers_fail_no_transaction(cluster, command):
    def meanwhile():
        cluster["paris"].client().set("eu:other", 1)
        assert succeeds(cluster, lambda: None)

    assert succeeds(cluster, meanwhile, command=command)


def test_a_key_that_expires_fails_the_transaction(cluster):
    cluster["paris"].client().pexpire("eu:k", 800)
    assert not succeeds(cluster, lambda: None)


def test_a_watch_that_the_holder_has_forgotten_fails_once(cluster, limits):
    limits(watches, MAX_WATCHED_BYTES=5000)
    assert not succeeds(cluster, lambda: cluster["tokyo"].client().pipeline().watch("eu:a", "eu:b", "eu:c"))
    assert succeeds(cluster, lambda: None)


def test_a_transaction_succeeds_again_when_the_first_holder_has_gone(cluster):
    def meanwhile():
        cluster.partition("paris")
        cluster.advance(15)

    assert not succeeds(cluster, meanwhile)
    assert succeeds(cluster, lambda: None)


@pytest.mark.parametrize(("written", "is_run"), [("lock:a", False), ("lock:ab", True)])
def test_a_home_with_one_site_sees_a_change_that_is_undone_while_exec_is_on_its_way(written, is_run):
    with Cluster(seed=1) as cluster:
        paris, tokyo = (cluster.site(name, "--home", "lock:*=paris").client() for name in ("paris", "tokyo"))
        cluster.link("paris", "tokyo", round_trip=0.4)
        cluster.advance(2)
        tokyo.set("lock:a", 1)
        with tokyo.pipeline() as watcher:
            watcher.watch("lock:a")
            paris.incr(written)
            paris.decr(written)
            watcher.multi()
            with contextlib.suppress(redis.WatchError):
                watcher.set("lock:a", 3).execute()
        assert paris.get("lock:a") == (b"3" if is_run else b"1")
