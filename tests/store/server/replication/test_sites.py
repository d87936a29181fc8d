"""Two real sites: the manual's table, sessions, messages and homes."""

import re
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
import redis

from causalcast.store.resp import flat
from causalcast.store.server.monitoring.info_fields import BACKUP_FIELDS, CAUSAL_FIELDS, LINK_FIELDS
from harness.store_sites import Cluster, connect, until

MANUAL = Path(__file__).parents[4] / "docs/addons/store/conflicts.md"


@pytest.fixture(scope="module")
def pair(tmp_path_factory):
    options = "--home=home:*=paris", "--home=far:*=lima", "--set=home-timeout=60000", "--durability=interval"
    with Cluster(tmp_path_factory.mktemp("sites"), *options, "--set=compare-interval=1") as made:
        made.add("paris")
        made.add("tokyo")
        yield made
    assert not any("after the same writes" in site.log.read_text() for site in made.sites)


@pytest.fixture
def clients(pair):
    until(lambda: all(site.client.info("causal")["sites_connected"] == 2 for site in pair.sites))
    pair.converge()
    pair.sites[0].client.flushall()
    pair.converge()
    return [site.client for site in pair.sites]


def replies(site, database, lines):
    client = connect(site.port, db=database, protocol=2, decode_responses=True)
    client.response_callbacks.clear()
    found = [client.execute_command(*line.split()) for line in lines]
    return list(map(as_text, found))


def as_text(reply):
    return " ".join(map(as_text, reply)) if isinstance(reply, list) else str(reply)


@pytest.mark.parametrize("share", range(4))
@pytest.mark.usefixtures("clients")
def test_every_row_of_the_manuals_table(pair, share):
    tables = re.findall(r"(?m)^\| Before \|.*\n.*\n((?:\|.*\n)+)", MANUAL.read_text())
    lines = "".join(tables).splitlines()
    rows = [[re.findall("`(.*?)`", cell) for cell in line.split("|")[1:-1]] for line in lines[share::4]]
    assert len(rows) >= 9
    paris, tokyo = pair.sites
    for database, row in enumerate(rows):
        replies(paris, database, row[0])
    pair.converge()
    with pair.apart(tokyo):
        for column, site in enumerate(pair.sites, 1):
            time.sleep(0.01)
            for database, row in enumerate(rows):
                replies(site, database, row[column])
    pair.converge()
    for site in pair.sites:
        assert [replies(site, database, row[3]) for database, row in enumerate(rows)] == [row[4] for row in rows]
    assert paris.client.info("causal")["conflicts"]["value"] > 0
    until(lambda: not any(site.client.info("causal")["unsettled_keys"] for site in pair.sites))


@pytest.mark.usefixtures("clients")
def test_info_has_exactly_the_fields_that_the_manual_explains(pair):
    client = pair.sites[0].client
    causal = client.info("causal")
    assert list(causal) == [*CAUSAL_FIELDS, "link0"]
    assert list(causal["link0"]) == list(LINK_FIELDS)
    assert [name for name in client.info("persistence") if name.startswith("rdb_")] == list(BACKUP_FIELDS)


def test_a_token_and_wait_tell_whether_a_write_has_arrived(pair, clients):
    paris, tokyo = clients
    with pair.apart(pair.sites[1]):
        _, token = paris.pipeline(transaction=False).set("k", 1).execute_command("CAUSAL", "TOKEN").execute()
        assert (paris.wait(1, 50), tokyo.get("k")) == (0, None)
        with pytest.raises(redis.ResponseError, match="TIMEOUT tokyo still lacks writes of paris"):
            pair.sites[1].causal("AFTER", token, 50)
    pair.sites[1].causal("AFTER", token, 0)
    assert (tokyo.get("k"), paris.wait(1, 0), paris.wait(0, 0), paris.wait(2, 20)) == (b"1", 1, 1, 1)
    with pytest.raises(redis.ResponseError, match="not a token"):
        pair.sites[1].causal("AFTER", token[:-3])


def test_a_subscriber_elsewhere_finds_the_write_and_hears_its_expiry(clients):
    paris, tokyo = clients
    paris.config_set("notify-keyspace-events", "Ex")
    with tokyo.pubsub() as listener:
        listener.psubscribe("*")
        heard = listener.listen()
        next(heard)
        paris.pipeline(transaction=False).set("k", "v").publish("news", "k").set("brief", 1, px=1).execute()
        assert tokyo.get(next(heard)["data"]) == b"v"
        assert (next(heard)["channel"], tokyo.exists("brief")) == (b"__keyevent@0__:expired", 0)
    until(lambda: tokyo.dbsize() == 1)  # the removal waits for the answers of the other sites
    paris.config_set("notify-keyspace-events", "")


def test_another_sites_write_wakes_a_blocked_client_and_breaks_a_watch(clients):
    paris, tokyo = clients
    with ThreadPoolExecutor() as pool, tokyo.pipeline() as watcher:
        watcher.watch("k")
        waiting = [pool.submit(tokyo.blpop, "q"), pool.submit(tokyo.xread, {"s": "$"}, block=0)]
        until(lambda: tokyo.info()["blocked_clients"] == 2)
        paris.pipeline().set("k", 1).rpush("q", "x").xadd("s", {"f": "x"}).execute()
        assert all("b'x'" in str(each.result()) for each in waiting)
        watcher.multi()
        with pytest.raises(redis.WatchError):
            watcher.set("k", 2).execute()


def test_a_lock_and_a_watch_with_a_home_exclude(clients):
    def optimistic(pipeline):
        count = int(pipeline.get("home:count") or 0)
        pipeline.multi()
        pipeline.set("home:count", count + 1)

    def work(client):
        for _ in range(10):
            # The counter has no home: the lock carries its last holder's writes along.
            with client.lock("home:lock", timeout=600, sleep=0.005):
                client.set("count", int(client.get("count") or 0) + 1)
            client.transaction(optimistic, "home:count")

    with ThreadPoolExecutor(4) as pool:
        list(pool.map(work, clients * 2))
    assert clients[0].mget("count", "home:count") == [b"40", b"40"]


def test_an_element_of_a_queue_with_a_home_is_popped_once(clients):
    def consume(client):
        return list(iter(lambda: int(client.brpop("home:queue")[1]), -1))

    with ThreadPoolExecutor(4) as pool:
        taken = pool.map(consume, clients * 2)
        for number in [*range(60), -1, -1, -1, -1]:
            clients[number % 2].lpush("home:queue", number)
        assert sorted(flat(taken)) == list(range(60))
    assert clients[1].brpop("home:queue", 0.05) is None


@pytest.mark.parametrize(
    ("words", "error"),
    [
        (("SET", "far:k", 1), "HOMEDOWN lima"),
        (("MSET", "far:k", 1, "home:k", 1), r"CROSSHOME .*\(lima, paris\)"),
        (("EVAL", "redis.call('set', 'k', 1) redis.call('set', 'far:k', 1)", 0), "HOMEDOWN lima"),
        (("EVAL", "redis.call('set', 'home:k', 1) redis.call('set', 'far:k', 1)", 0), "CROSSHOME .* 'far:k' is lima"),
    ],
)
def test_no_write_goes_round_its_home(clients, words, error):
    with pytest.raises(redis.ResponseError, match=error):
        clients[1].execute_command(*words)
    assert clients[1].dbsize() == 0


def test_a_forwarded_script_has_only_its_users_rights(pair, clients):
    clients[1].execute_command("ACL", "SETUSER", "app", "on", ">pw", "~home:*", "+@all")
    with pytest.raises(redis.exceptions.NoPermissionError):
        connect(pair.sites[1].port, username="app", password="pw").eval("return redis.call('get', 'k')", 1, "home:k")


def test_functions_reach_every_site(pair, clients):
    clients[0].function_load(
        "#!lua name=l\nredis.register_function('f', function(k) return redis.call('incr', k[1]) end)"
    )
    pair.converge()
    assert [clients[1].fcall("f", 1, key) for key in ("k", "home:k")] == [1, 1]
