"""An old deadline that passes at one site changes no merge, is announced at once, and takes bounded memory."""

import pytest

from causalcast.store.engine.keys import held_keys
from causalcast.testing import Cluster

NAMES = "paris", "london", "tokyo"


@pytest.fixture
def cluster():
    with Cluster(seed=1) as cluster:
        yield cluster


def clients_of(cluster):
    return [cluster.site(name).client() for name in NAMES]


def run(client, lines):
    return [client.execute_command(*line.split()) for line in lines.split("; ") if line]


@pytest.mark.parametrize("first_to_meet", ["london", "tokyo"])
@pytest.mark.parametrize(
    ("before", "at_london", "at_tokyo", "read", "wanted"),
    [
        ("set k ann", "expire k 900", "del k", "exists k", 0),
        ("hset k user ann", "persist k", "del k", "exists k", 0),
        ("set k 10", "incrby k 100; expire k 900", "incrby k 1000; expire k 900", "get k", b"1110"),
        ("hset k f 10", "hincrby k f 100; expire k 900", "hincrby k f 1000; persist k", "hget k f", b"1110"),
        ("sadd k x y", "expire k 900", "srem k x", "scard k", 1),
        ("set k x", "append k a; expire k 900", "append k b; expire k 900", "strlen k", 3),
        ("set k 10", "incr k", "incr k", "dbsize", 0),
    ],
)
def test_a_deadline_that_passes_in_a_partition_changes_no_merge(
    cluster, first_to_meet, before, at_london, at_tokyo, read, wanted
):
    paris, london, tokyo = sites = clients_of(cluster)
    run(paris, f"{before}; expire k 5")
    cluster.advance(1)
    cluster.partition(*NAMES)
    run(london, at_london)
    run(tokyo, at_tokyo)
    cluster.advance(20)
    assert not paris.exists("k")
    cluster.partition(*{"london", "tokyo"} - {first_to_meet})
    cluster.advance(10)
    cluster.heal()
    cluster.advance(15)
    assert [run(site, read) for site in sites] == [[wanted]] * 3


def test_renewals_on_slow_links_all_count(cluster):
    paris, london, tokyo = sites = clients_of(cluster)
    for pair, round_trip in (("paris", "london"), 0.1), (("paris", "tokyo"), 0.1), (("london", "tokyo"), 0.6):
        cluster.link(*pair, round_trip=round_trip)
    paris.set("used", 10, px=5000)
    cluster.advance(1)
    cluster.advance((paris.pttl("used") - 20) / 1000)
    assert london.pipeline().incrby("used", 100).expire("used", 900).execute() == [110, True]
    assert tokyo.pipeline().incrby("used", 1000).expire("used", 900).execute() == [1010, True]
    cluster.advance(5)
    assert [site.get("used") for site in sites] == [b"1110"] * 3


def test_sites_that_reach_each_other_remove_an_expired_key_without_waiting_for_a_periodic_probe(cluster):
    sites = clients_of(cluster)
    cluster.advance(15)
    for _ in range(5):
        sites[0].set("k", 1, px=100)
        cluster.advance(1.5)
        assert [site.dbsize() for site in sites] == [0] * 3


@pytest.mark.parametrize("events", ["Ex", "Kx"])
@pytest.mark.parametrize("is_cut", [False, True])
@pytest.mark.parametrize("afterwards", ["", "set k again", "incr k"])
def test_an_expiry_is_announced_at_once_and_only_once(cluster, events, is_cut, afterwards):
    paris, london, _ = clients_of(cluster)
    london.config_set("notify-keyspace-events", events)
    subscriber = london.pubsub(ignore_subscribe_messages=True)
    subscriber.psubscribe("__key*")
    cluster.advance(2)
    if is_cut:
        cluster.partition("tokyo")

    def heard():
        return sum(subscriber.get_message(timeout=0.001) is not None for _ in range(5))

    paris.set("k", 1, px=1000)
    cluster.advance(1.25)
    assert heard() == 1
    run(london, afterwards)
    cluster.advance(20)
    cluster.heal()
    cluster.advance(15)
    assert (heard(), paris.dbsize()) == (0, bool(afterwards))


@pytest.mark.parametrize("bound", ["own", "maxmemory"])
def test_expired_keys_take_bounded_memory_in_a_partition(cluster, limits, bound):
    paris, london, _ = clients_of(cluster)
    if bound == "own":
        limits(held_keys, MAX_HELD_BYTES=50_000)
    cluster.partition("tokyo")
    for number in range(200):
        paris.set(f"k{number}", bytes(1000), ex=1)
    if bound == "maxmemory":
        paris.config_set("maxmemory", 60_000)
    cluster.advance(10)
    assert (30 if bound == "own" else 0) <= paris.dbsize() == london.dbsize() < 50
    assert paris.set("more", 1)
    cluster.heal()
    cluster.advance(15)
    assert paris.dbsize() == 1


def test_a_key_that_expired_under_a_wrong_clock_delays_the_removal_of_no_other(cluster):
    paris, *_ = sites = clients_of(cluster)
    paris.set("session", "ann", ex=3600)
    cluster.advance(1)
    cluster.set_clock("paris", 7200)
    cluster.advance(5)
    cluster.set_clock("paris", 0)
    paris.set("brief", "x", ex=1)
    cluster.advance(30)
    assert [(site.dbsize(), site.get("session")) for site in sites] == [(1, b"ann")] * 3


@pytest.mark.parametrize("clock_ahead_s", [0, 7200])
def test_a_site_that_is_short_of_memory_removes_the_expired_keys_that_another_holds(cluster, clock_ahead_s):
    paris, london, _ = clients_of(cluster)
    cluster.partition("tokyo")
    cluster.advance(15)
    paris.set("session", "ann", ex=3600)
    for number in range(100):
        paris.set(f"k{number}", bytes(1000), ex=1)
    london.config_set("maxmemory", 60_000)
    cluster.advance(0.5)
    cluster.set_clock("london", clock_ahead_s)
    cluster.advance(70 if clock_ahead_s else 25)
    assert london.set("more", 1)
    assert paris.get("session") == b"ann"


@pytest.mark.parametrize("policy", ["noeviction", "allkeys-lru"])
def test_keys_that_another_site_has_held_for_long_make_room_as_soon_as_it_is_needed(cluster, policy):
    paris, london, _ = clients_of(cluster)
    london.config_set("maxmemory", 200_000, "maxmemory-policy", policy)
    cluster.partition("tokyo")
    cluster.advance(15)
    for number in range(100):
        paris.set(f"expired{number}", bytes(1000), ex=1)
    cluster.advance(145)
    assert london.dbsize() == 100
    for number in range(100):
        london.set(f"live{number}", bytes(1000))
        cluster.advance(0.1)
    assert len(london.keys("live*")) == 100
    assert london.info("stats")["evicted_keys"] == 0
