"""A WATCH whose transaction runs at another site sees every write to that key, and no other."""

import contextlib
import itertools
from types import SimpleNamespace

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


def succeeds(cluster, meanwhile, key="eu:k", command=("set", "eu:done", 1), others=()):
    with cluster["tokyo"].client().pipeline() as watcher:
        watcher.watch(key, *others)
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


@pytest.mark.parametrize("is_watched_again", [False, True])
@pytest.mark.parametrize(("line", "is_run"), [("ping", True), ("incr eu:k", False), ("expire eu:k 99", False)])
def test_a_large_transaction_compares_the_values_of_forgotten_watches(cluster, limits, is_watched_again, line, is_run):
    def meanwhile():
        other = cluster["tokyo"].client().pipeline()
        other.watch("eu:a", "eu:b", "eu:c")
        cluster["paris"].client().execute_command(line)
        if is_watched_again:
            other.watch("eu:k")

    limits(watches, MAX_WATCHED_BYTES=5000)
    assert succeeds(cluster, meanwhile, others=["eu:l"]) == is_run


def test_a_forgotten_watch_sees_an_expired_key_that_is_not_removed_yet(cluster, limits):
    limits(watches, MAX_WATCHED_BYTES=5000)
    cluster.partition("london")
    cluster.advance(15)
    cluster["paris"].client().pexpire("eu:k", 800)
    assert not succeeds(cluster, lambda: None, others=["eu:a", "eu:b", "eu:c"])


def test_a_transaction_may_watch_more_keys_than_the_holder_remembers(cluster, limits):
    limits(watches, MAX_WATCHED_BYTES=5000)
    with cluster["tokyo"].client().pipeline() as watcher:
        watcher.watch("eu:k", *(f"eu:{number}" for number in range(20)))
        watcher.multi()
        assert watcher.set("eu:done", 1).execute() == [True]


def test_in_every_short_history_a_token_fails_only_after_a_write(limits, monkeypatch):
    """The holder has room for one watch. Only a large transaction with a displaced watch may miss a write."""
    limits(watches, MAX_WATCHED_BYTES=1)
    monkeypatch.setattr(watches, "Client", lambda *_: SimpleNamespace(disturbed=False, watched={"k": 1, "other": 1}))
    for history in itertools.product(["k", "other", "flip"], repeat=7):
        watchers = []
        flips = [0]
        db = SimpleNamespace(phase=lambda _: 1, digest=lambda _, flips=flips: bytes([flips[0] % 2]))
        waiting = SimpleNamespace(watch=lambda each, _, to=watchers: to.append(each), unwatch=lambda _: None)
        core = SimpleNamespace(databases=SimpleNamespace(of=lambda _, db=db: db), waiting=waiting)
        holder = watches.GuestWatches(core, None)
        tokens = {}
        for step, event in enumerate(history):
            if event == "flip":
                flips[0] += 1
                for watcher in watchers:
                    watcher.disturbed = True
            else:
                tokens[step] = holder.watch(event, None)
        for step, token in tokens.items():
            if history[step] == "k":
                writes = history[step:].count("flip")
                if writes % 2 or not writes or "other" not in history[step:]:
                    assert holder.check_for(["k"])("k", token) == bool(writes), (history, step)
                is_displaced = "other" in history[step:]
                assert holder.check_for([])("k", token) == bool(writes or is_displaced), (history, step)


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
