"""An exact store behaves as one Redis at every site, and patterns can be freed while it runs."""

import contextlib

import pytest
import redis

from causalcast.cli.common.errors import CommandError
from causalcast.testing import Cluster

NAMES = ("paris", "london", "tokyo")
EXACT = "--exact", ",".join(NAMES)
LIBRARY = "#!lua name=jobs\nredis.register_function('take', function(keys) return redis.call('incr', keys[1]) end)"


@contextlib.contextmanager
def store(*options, names=NAMES):
    """Give the cluster and a client of each site. All that reaches tokyo from the home is half a second late."""
    with Cluster(seed=1) as cluster:
        sites = [cluster.site(name, *options) for name in names]
        cluster.settle()
        cluster.network.latency_s[sites[0].host, sites[2].host] = 0.5
        yield cluster, *(site.client(protocol=2) for site in sites)


def causal(client, *words):
    return client.execute_command("CAUSAL", *words)


def pairs(words):
    return dict(zip(words[::2], words[1::2], strict=True))


READS = {
    "get": lambda client: int(client.get("key1") or 0),
    "keys": lambda client: len(client.keys()),
    "scan": lambda client: len(client.scan()[1]),
    "dbsize": lambda client: client.dbsize(),
    "randomkey": lambda client: int(client.randomkey() is not None),
    "transaction": lambda client: client.pipeline().exists("key1").execute()[0],
    "pipeline": lambda client: client.pipeline(transaction=False).ping().exists("key1").execute()[1],
    "script": lambda client: client.eval("return redis.call('exists', 'key1')", 0),
    "read-only script": lambda client: client.eval_ro("return redis.call('exists', KEYS[1])", 1, "key1"),
}


@pytest.mark.sampled(1)
@pytest.mark.parametrize(("options", "is_exact"), [(EXACT, True), (("--home", f"*={EXACT[1]}"), False)])
def test_every_kind_of_read_sees_what_another_site_has_acknowledged(options, is_exact):
    with store(*options) as (cluster, paris, _, tokyo):
        for name, read in READS.items():
            paris.set("key1", 1)
            assert read(tokyo) == is_exact, name
            cluster.settle()
            paris.delete("key1")
            assert read(tokyo) != is_exact, name
            cluster.settle()


def test_a_site_that_is_not_listed_reads_exactly_too():
    with store("--exact", "paris,london,lima", names=(*NAMES, "lima")) as (_, paris, _, tokyo, _):
        for number in range(1, 4):
            assert paris.incr("n") == int(tokyo.get("n")) == number


def test_flushes_scripts_and_functions_take_effect_for_all_sites_at_once():
    with store(*EXACT) as (cluster, paris, london, tokyo):
        paris.mset({f"key{number}": 1 for number in range(3000)})
        assert london.pipeline().flushdb().set("after", 1).execute() == [True, True]
        assert tokyo.keys() == [b"after"]
        assert tokyo.eval("return redis.call('flushall')", 0) == b"OK"
        assert london.dbsize() == 0
        sha = london.script_load("return redis.call('incr', KEYS[1])")
        assert tokyo.evalsha(sha, 1, "n") == 1
        london.script_flush()
        assert tokyo.script_exists(sha) == paris.script_exists(sha) == [False]
        london.function_load(LIBRARY)
        assert tokyo.fcall("take", 1, "n") == 2
        london.function_flush()
        assert tokyo.function_list() == []
        assert tokyo.wait(2, 5000) == 2
        cluster.settle()
        assert causal(paris, "DIGEST") == causal(london, "DIGEST") == causal(tokyo, "DIGEST")


def test_watch_sees_a_write_that_has_not_arrived_and_select_lasts_beyond_exec():
    with store(*EXACT) as (cluster, paris, _, tokyo):
        paris.set("key", 1)
        with tokyo.pipeline() as watching:
            watching.watch("key")
            paris.set("key", 1)
            watching.multi()
            with pytest.raises(redis.WatchError):
                watching.set("key", 2).execute()
        alone = cluster["tokyo"].client(max_connections=1)
        alone.pipeline().select(3).set("key", 3).execute()
        assert (alone.get("key"), paris.get("key")) == (b"3", b"1")


def test_subscribers_at_all_sites_hear_messages_in_one_order_and_are_counted():
    with store(*EXACT) as (_, *clients):
        listeners = [client.pubsub() for client in clients]
        for listener in listeners:
            listener.psubscribe("news*")
            assert listener.get_message(timeout=5)["type"] == "psubscribe"
        assert [clients[at].publish("news", at) for at in (2, 0, 1, 0)] == [3] * 4
        for listener in listeners:
            assert [listener.get_message(timeout=5)["data"] for _ in range(4)] == [b"2", b"0", b"1", b"0"]


def test_the_store_outlives_its_home_and_a_minority_serves_only_free_keys():
    with store(*EXACT, "--free", "cache:*") as (cluster, paris, london, tokyo):
        paris.rpush("jobs", "a", "b")
        cluster.kill("paris")
        assert tokyo.llen("jobs") == 2
        assert (tokyo.blpop("jobs", 10), london.lpop("jobs")) == ((b"jobs", b"a"), b"b")
        cluster.kill("london")
        cluster.advance(10)  # tokyo finds itself unfit, and closes the clients that it has
        alone = cluster["tokyo"].client(retry=redis.retry.Retry(redis.backoff.NoBackoff(), 0), socket_timeout=5)
        assert (alone.incr("cache:hits"), alone.get("cache:hits"), alone.publish("cache:news", 1)) == (1, b"1", 0)
        for reads in alone.pipeline(transaction=False), alone.pipeline():
            with pytest.raises(redis.BusyLoadingError, match="needs a majority"):
                reads.llen("jobs").dbsize().llen("jobs").execute()


def test_a_pattern_is_freed_and_taken_back_while_the_store_runs():
    with store(*EXACT, "--free", "cache:*") as (cluster, paris, london, tokyo):
        tokyo.set("session:a", 1)
        assert causal(london, "FREE", "session:*") == b"OK"
        cluster.settle()
        assert [(row[1], row[5]) for row in causal(tokyo, "HOMES")] == [
            (b"cache:*", None),
            (b"session:*", None),
            (b"**", b"paris"),
        ]
        cluster.partition("tokyo")
        assert tokyo.incr("session:a") == paris.incr("session:a") == 2
        cluster.heal()
        cluster.settle()
        with pytest.raises(redis.ResponseError, match="CROSSHOME"):
            tokyo.mset({"session:a": 0, "other": 0})
        assert causal(london, "HOME", "session:*", "") == b"OK"
        assert (paris.incr("session:a"), tokyo.get("session:a")) == (4, b"4")
        tokyo.set("cache:a", 1)
        paris.set("late", 1)
        assert tokyo.flushall()
        assert london.dbsize() == 0


def test_a_running_store_becomes_exact_by_a_command():
    with store() as (_, paris, london, tokyo):
        tokyo.set("n", 1)
        assert causal(london, "HOME", "**", EXACT[1]) == b"OK"
        assert (paris.incr("n"), tokyo.get("n")) == (2, b"2")


def test_maxmemory_evicts_the_keys_of_the_exact_home():
    with store(*EXACT, "--maxmemory", "300kb", "--maxmemory-policy", "allkeys-lru") as (cluster, paris, london, tokyo):
        for number in range(30):
            assert london.set(f"key{number}", bytes(30_000))
        assert 2 < tokyo.dbsize() < 15
        cluster.settle()
        assert causal(paris, "DIGEST") == causal(tokyo, "DIGEST")


@pytest.mark.sampled(1)
@pytest.mark.parametrize("rule", [EXACT, ("--home", "*=paris"), ("--place", "*=paris")])
def test_a_user_has_the_same_rights_at_every_site(rule):
    requests = [
        ("~* +incr +fcall|take", "FCALL take 1 n", True),
        ("~* +incr +fcall|other", "FCALL take 1 n", False),
        ("~* +@all db=0", "COPY n m", True),
        ("~* +@all db=0,1", "COPY n m DB 1", True),
        ("~* +@all db=0", "COPY n m DB 1", False),
        ("~* +@all db=0,1", "EVAL redis.call('select',1) 1 n", True),
        ("~* +@all db=0", "EVAL redis.call('select',1) 1 n", False),
        ("~* +@all -causal|free", "INCR n", True),
    ]
    with store(*rule) as (cluster, paris, *_):
        paris.function_load(LIBRARY)
        cluster.settle()
        for name in ("paris", "london"):
            for rules, request, is_allowed in requests:
                cluster[name].client().execute_command("ACL", "SETUSER", "u", "reset", "on", ">secret", *rules.split())
                user = cluster[name].client(username="u", password="secret", protocol=2)
                with contextlib.nullcontext() if is_allowed else pytest.raises(redis.ResponseError):
                    user.execute_command(*request.split())


def test_the_advice_counts_what_any_site_has_seen():
    with store(*EXACT, "--free", "hits:*") as (cluster, paris, london, tokyo):
        paris.set("cache:page:1", 1)
        paris.incr("hits:today")
        london.set("app:lock:a", 1, nx=True)
        london.hset("app:user:17", "name", "a")
        paris.rpush("jobs", 1)
        tokyo.lpop("jobs")
        tokyo.mset({"order:1": 1, "stock:1": 1})
        advice = pairs(causal(paris, "PREFIXES"))
        assert pairs(advice[b"mergeable"]) == {b"app:user:*": b"written", b"cache:*": b"written", b"hits:*": b"counted"}
        assert pairs(advice[b"needs-home"]) == {
            b"app:lock:*": b"locked",
            b"jobs*": b"written popped",
            b"order:*": b"written together",
            b"stock:*": b"written together",
        }
        paris.execute_command("ACL", "SETUSER", "u", "on", ">secret", "~cache:*", "+@all")
        with pytest.raises(redis.exceptions.NoPermissionError):
            causal(cluster["paris"].client(username="u", password="secret"), "PREFIXES")
        cluster.kill("tokyo")
        with pytest.raises(redis.ResponseError, match="tokyo has not said"):
            causal(paris, "PREFIXES")


@pytest.mark.sampled(1)
@pytest.mark.parametrize(
    ("options", "works"),
    [(("--home", f"lock*={EXACT[1]}"), True), (("--home-for", f"python-redis-lock={EXACT[1]}"), True),
     (("--home", f"lock:*={EXACT[1]}"), False)],
)  # fmt: skip
def test_a_lock_is_released_together_with_the_signal_for_its_waiters(options, works):
    release = "redis.call('lpush', KEYS[2], 1) return redis.call('del', KEYS[1])"
    with store(*options) as (_, _, london, _):
        london.set("lock:a", 1, nx=True)
        refusal = pytest.raises(redis.ResponseError, match="--home-for python-redis-lock")
        with contextlib.nullcontext() if works else refusal:
            assert london.eval(release, 2, "lock:a", "lock-signal:a") == 1


@pytest.mark.parametrize(
    "options", [("--exact", "paris,london"), ("--exact", "a,a,b"), ("--free", ""), (*EXACT, "--free", "**")]
)
def test_options_that_cannot_hold_are_refused(causal_cluster, options):
    with pytest.raises(CommandError, match=options[-2]):
        causal_cluster.site("paris", *options)
