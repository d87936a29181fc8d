"""A change of the table of homes closes only the keys whose home changes, and a majority can undo it."""

import contextlib

import pytest
import redis

from causalcast.store.engine.homes.terms import HomeTerms
from causalcast.store.resp import words
from causalcast.testing import Cluster
from tests.effort import examples

NAMES = ("paris", "london", "tokyo")
ALL = ",".join(NAMES)
EXACT = "--exact", ALL, "--free", "free:*", "--home", "single:*=london"
HOP_S = 0.02
KEYS = "other", "free:1", "single:1", "cache:1"
CHANGES = {  # the store's options, a change, the command that undoes it, and the keys that it closes
    "free": (EXACT, "causal free cache:*", "causal home cache:* ''", ["cache:1"]),
    "unfree": (EXACT, "causal home free:* ''", "causal free free:*", ["free:1"]),
    "new home": (EXACT, "causal home cache:* london", "causal home cache:* ''", ["cache:1"]),
    "other list": (EXACT, f"causal home single:* {ALL}", "causal home single:* london", ["single:1"]),
    "new log": (EXACT, "causal home single:* london", "causal home single:* london", ["single:1"]),
    "first table": ((), f"causal home ** {ALL}", "causal home ** ''", list(KEYS)),
}


@contextlib.contextmanager
def store(*options, names=NAMES):
    with Cluster(seed=1) as cluster:
        for name in names:
            cluster.site(name, *options)
        cluster.settle()
        cluster.network.latency_s.update({(one, other): HOP_S for one in names for other in names if one != other})
        cluster.advance(1)
        yield cluster


def ask(cluster, name, line):
    session = cluster[name].client(protocol=2, socket_timeout=60, retry=None)
    session.response_callbacks.clear()
    try:
        return session.execute_command(*words(line.encode()))
    except redis.RedisError as error:
        return f"{type(error).__name__}: {error}"


def send(cluster, name, line):
    """Return a connection on which a command has been sent."""
    connection = cluster[name].client().connection_pool.get_connection()
    connection.send_command(*words(line.encode()))
    return connection


def closed_keys(cluster, name):
    return [key for key in KEYS if not isinstance(ask(cluster, name, f"incr {key}"), int)]


def is_changing(cluster, name):
    return not cluster[name].metrics()["homes_settled"]


def hang_in_a_change(cluster, change, after_s=0, hung="tokyo"):
    """Have paris make a change, and a site hang so long after paris has sent the new table."""
    connection = send(cluster, "paris", change)
    while not is_changing(cluster, "paris"):
        cluster.advance(HOP_S / 4)
    cluster.advance(after_s)
    cluster[hung].stop()
    cluster.advance(1)
    return connection


def assert_all_agree(cluster):
    cluster.settle()
    assert [closed_keys(cluster, name) for name in NAMES] == [[], [], []]
    cluster.settle()
    for line in ("causal homes", *(f"get {key}" for key in KEYS)):
        assert len({str(ask(cluster, name, line)) for name in NAMES}) == 1


@pytest.mark.sampled(2)
@pytest.mark.parametrize("kind", CHANGES)
def test_beside_a_site_that_hangs_only_the_changing_keys_wait_until_the_majority_undoes_the_change(kind):
    options, change, undo, closed = CHANGES[kind]
    with store(*options) as cluster:
        before = ask(cluster, "london", "causal homes")
        hang_in_a_change(cluster, change)

        assert closed_keys(cluster, "london") == closed
        assert ask(cluster, "london", undo) == b"OK"
        assert closed_keys(cluster, "paris") == closed_keys(cluster, "london") == []
        cluster["tokyo"].resume()
        assert_all_agree(cluster)
        assert ask(cluster, "tokyo", "causal homes") == before


@pytest.mark.sampled(1)
@pytest.mark.parametrize("hops", examples(gate=range(2, 16, 3), full=range(20)))
def test_whenever_a_site_hangs_a_change_either_ends_or_can_be_undone(hops):
    _, change, undo, _ = CHANGES["free"]
    with store(*EXACT) as cluster:
        hang_in_a_change(cluster, change, hops * HOP_S)
        if is_changing(cluster, "london"):
            assert ask(cluster, "london", undo) == b"OK"

        assert closed_keys(cluster, "paris") == closed_keys(cluster, "london") == []
        cluster["tokyo"].resume()
        assert_all_agree(cluster)


def test_a_pending_change_outlasts_restarts_and_a_failover_and_then_ends():
    with store(*EXACT) as cluster:
        ask(cluster, "paris", "mset cache:1 5 other 5")
        hang_in_a_change(cluster, "causal free cache:*")
        assert ask(cluster, "paris", "causal handover london **") == 1
        cluster.kill("paris")
        cluster.restart("paris")

        assert closed_keys(cluster, "paris") == ["cache:1"]
        assert ask(cluster, "paris", "mget cache:1 other") == [b"5", b"6"]
        cluster["tokyo"].resume()
        assert_all_agree(cluster)
        assert b"cache:*" in (row[1] for row in ask(cluster, "tokyo", "causal homes"))


@pytest.mark.parametrize(
    "line", ["mset other 1 cache:1 1", "eval \"redis.call('incr', 'other') redis.call('incr', 'cache:1')\" 1 other"]
)
def test_a_request_with_one_closed_key_writes_nothing_and_may_be_retried(line):
    with store(*EXACT) as cluster:
        hang_in_a_change(cluster, "causal free cache:*")

        assert ask(cluster, "london", line).startswith("BusyLoadingError")
        assert ask(cluster, "london", "exists other cache:1") == 0


def test_a_closed_key_is_read_exactly():
    with store(*EXACT) as cluster:
        cluster.network.latency_s["paris", "london"] = cluster.network.latency_s["tokyo", "london"] = 0.5
        ask(cluster, "paris", "set cache:1 new")
        _changer = send(cluster, "london", "causal free cache:*")
        while not is_changing(cluster, "london"):
            ask(cluster, "paris", "append cache:1 x")
        written = ask(cluster, "paris", "get cache:1")

        assert ask(cluster, "london", "get cache:1") == written


def test_a_key_is_not_free_while_an_undecided_entry_may_write_it(monkeypatch):
    with store(*EXACT) as cluster:
        with monkeypatch.context() as undecided:
            undecided.setattr(HomeTerms, "decide", lambda _: [])
            writer = send(cluster, "paris", "set cache:1 old")
            changer = send(cluster, "paris", "causal free cache:*")
            cluster.advance(1)
            assert all(is_changing(cluster, name) for name in NAMES)

        assert [writer.read_response(), changer.read_response()] == [b"OK", b"OK"]


def test_an_eviction_ends_a_change_that_has_no_majority():
    with store("--home", "single:*=paris", names=("paris", "london")) as cluster:
        hang_in_a_change(cluster, "causal home cache:* paris", hung="london")
        assert closed_keys(cluster, "paris") == ["cache:1"]
        cluster.kill("london")
        cluster.advance(15)

        assert ask(cluster, "paris", "causal evict london force") == b"OK"
        assert closed_keys(cluster, "paris") == []


def test_a_home_that_goes_on_moves_the_deadlines_of_a_pattern_that_it_gains():
    with store(*EXACT) as cluster:
        cluster["paris"].set_clock(30)
        cluster.advance(30)
        ask(cluster, "london", "set single:1 holder ex 100")

        assert ask(cluster, "paris", f"causal home single:* {ALL}") == b"OK"
        cluster.advance(1)
        assert 95 <= ask(cluster, "paris", "ttl single:1") <= 100


def test_a_watch_does_not_miss_an_undone_write_while_its_key_changes_its_home():
    with store("--home", f"cache:*={ALL}") as cluster:
        ask(cluster, "paris", "set cache:1 old")
        cluster.settle()
        watcher = send(cluster, "tokyo", "watch cache:1")
        watcher.read_response()
        watcher.send_command("multi")
        watcher.send_command("incr", "cache:2")
        assert [watcher.read_response() for _ in range(2)] == [b"OK", b"QUEUED"]
        # tokyo begins the change, and hears late of the two writes that the leader makes before it learns of that.
        cluster.network.latency_s["tokyo", "paris"] = 0.3
        cluster.network.latency_s["tokyo", "london"] = 0.3
        changing = send(cluster, "tokyo", "causal home cache:* london,tokyo,paris")
        while cluster["tokyo"].metrics()["homes_settled"]:
            cluster.advance(0.01)
        watcher.send_command("exec")
        cluster.advance(0.01)
        assert [ask(cluster, "paris", f"set cache:1 {value}") for value in ("new", "old")] == [b"OK"] * 2
        assert watcher.read_response() is None
        assert changing.read_response() == b"OK"
