"""WAIT and WAITAOF cover every earlier write of their connection, wherever it ran."""

import asyncio
import itertools

import pytest
import redis

from causalcast.testing import Cluster
from tests.store.server.peers.support import ask, cut, store

PLACES = "--place", "eu:*=paris,london", "--place", "jp:*=tokyo,paris", "--place", "fr:*=paris"


def counts(client, wanted=2, ms=300):
    """Return the count of WAIT, which must be that of WAITAOF."""
    count = client.wait(wanted, ms)
    assert client.waitaof(1, wanted, ms) == [1, count]
    return count


async def virtual_time():
    return asyncio.get_running_loop().time()


def after_writes(cluster, site, *keys):
    client = cluster[site].client(socket_timeout=30)
    for key in keys:
        client.incr(key)
    return client


@pytest.mark.parametrize("site", ["paris", "tokyo"])
def test_the_count_is_that_of_the_write_with_the_fewest_copies(site):
    def check(copies):
        for keys in itertools.product(copies, repeat=2):
            assert counts(after_writes(cluster, site, *keys)) == min(map(copies.get, keys)), keys

    with store(*PLACES) as cluster:
        check({"eu:n": 1, "jp:n": 1, "fr:n": 0, "n": 2})
        cluster["london"].kill()
        check({"eu:n": 0, "jp:n": 1, "n": 1})


@pytest.mark.parametrize("site", ["paris", "tokyo"])
def test_a_flush_is_a_write_to_every_place(site):
    with store(*PLACES[:2]) as cluster:
        after_writes(cluster, site, "eu:n", "n")
        cluster["london"].kill()
        client = cluster[site].client()
        client.flushall()
        assert counts(client) == 0


def test_one_timeout_covers_all_places_even_if_a_holder_hangs():
    with store(*PLACES) as cluster:
        cluster["london"].kill()
        client = after_writes(cluster, "tokyo", "eu:n", "fr:n")
        cluster["paris"].stop()
        client.pipeline(transaction=False).incr("jp:n").incr("n").execute()
        began = cluster.run(virtual_time())
        assert client.wait(1, 1000) == 0
        assert 1 <= cluster.run(virtual_time()) - began < 2
        cluster["paris"].resume()


def test_wait_does_not_await_more_copies_than_a_place_can_have():
    with store(*PLACES) as cluster:
        assert counts(after_writes(cluster, "tokyo", "eu:n", "n"), ms=0) == 1


@pytest.mark.parametrize("options", [(), PLACES])
def test_a_write_at_a_home_counts_behind_a_command_that_has_changed_nothing(options):
    with store("--home", "lock=paris", *options) as cluster:
        cluster["london"].stop()
        client = after_writes(cluster, "tokyo", "lock")
        client.delete("missing")
        assert counts(client) == 1
        cluster["london"].resume()


@pytest.mark.sampled(3)
@pytest.mark.parametrize("site", ["paris", "tokyo"])
@pytest.mark.parametrize(("key", "copies"), [("eu:n", 1), ("fr:n", 0)])
@pytest.mark.parametrize("pause", [0, 60])
def test_a_pooled_connection_recovers_once_a_write_to_a_place_is_reported(site, key, copies, pause):
    with store(*PLACES) as cluster:
        client = after_writes(cluster, site, key, "n")
        for _ in range(2):  # to ask again is no way to a higher count
            cluster.advance(pause)
            assert counts(client) == copies
        for _ in range(2):
            client.incr("n")
            assert counts(client) == 2
        client.eval("return redis.call('get', KEYS[1])", 1, key)
        assert counts(client) == copies
        client.incr("n")
        assert counts(client) == 2


@pytest.mark.parametrize("site", ["paris", "tokyo"])
def test_a_reported_write_counts_until_all_holders_have_it_or_the_connection_is_reset(site):
    with store(*PLACES) as cluster:
        cluster["london"].kill()
        client, reset = (after_writes(cluster, site, "eu:n") for _ in range(2))
        reset.execute_command("RESET")
        reset.incr("n")
        assert reset.wait(1, 300) == 1
        for _ in range(3):
            client.incr("n")
            assert counts(client, 1) == 0
        cluster["london"].start()
        cluster.settle()
        client.incr("n")
        assert counts(client) == 2


def test_an_old_connection_outlives_the_holder_of_its_writes_and_follows_a_place():
    with store(*PLACES) as cluster:
        clients = [after_writes(cluster, site, "eu:n", "fr:n") for site in ("london", "tokyo")]
        assert ask(cluster, "paris", "causal", "place", "fr:*", "london,tokyo") == "OK"
        cluster.settle()
        cluster["paris"].kill()
        for client in clients:
            client.incr("n")
            assert counts(client, 1) == 1


def test_a_restarted_holder_confirms_no_write_that_the_other_holder_lacks():
    with store(*PLACES) as cluster:
        cluster["london"].disk.hung = True
        client = after_writes(cluster, "tokyo", "eu:n")
        cluster.kill("paris")
        cluster.restart("paris")
        assert counts(client, 1) == 0
        cluster["london"].disk.hung = False
        assert counts(client, 1, 20_000) == 1


def test_a_write_that_is_lost_with_its_holder_is_never_confirmed():
    with store(*PLACES[:2], "--strict-place", "secret=paris,london") as cluster:
        cut(cluster, "paris", "london")
        client = after_writes(cluster, "tokyo", "eu:n", "n")
        cluster["paris"].restore_disk({})
        cluster.heal()
        cluster["paris"].start()
        cluster.advance(60)
        assert ask(cluster, "london", "get", "eu:n") is None
        with pytest.raises(redis.ResponseError, match="PLACEDOWN paris ran this connection's last write"):
            client.wait(1, 300)
        with pytest.raises(redis.ConnectionError):
            client.ping()
        client.incr("eu:n")
        assert counts(client) == 1


@pytest.mark.parametrize("site", ["paris", "tokyo"])
def test_a_wait_does_not_make_waitaof_forget_a_write_that_no_other_disk_has(site):
    with Cluster(seed=1) as cluster:
        for name in ("paris", "london", "tokyo"):
            cluster.site(name, *PLACES[:2], journal=name != "london")
        cluster.settle()
        client = after_writes(cluster, site, "eu:n")
        assert client.wait(1, 300) == 1
        client.incr("n")
        assert client.wait(2, 300) == 2
        assert client.waitaof(1, 1, 300) == [1, 0]
        client.incr("n")
        assert client.waitaof(1, 1, 300) == [1, 1]
