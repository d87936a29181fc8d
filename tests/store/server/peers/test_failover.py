"""Which site is the master after an absence, where its clients end, and who serves when no site is fit."""

import asyncio
import contextlib

import pytest
import redis
from redis.asyncio.sentinel import Sentinel

from causalcast.store.engine.coordination.seniority import Seniority
from causalcast.store.engine.coordination.sentinel import MOVING_S, REFUSAL_S
from tests.store.server.peers.support import EXACT, NAMES, ask, store

QUESTION = "sentinel", "get-master-addr-by-name", "mymaster"


def masters(cluster, names=NAMES):
    return {ask(cluster, name, *QUESTION)[0] for name in names}


def worker(master="mymaster"):
    return Sentinel([(name, 6379) for name in NAMES], socket_timeout=5).master_for(master)


async def site_of(client):
    """Return the site that serves a client within a few seconds."""
    for _ in range(5):
        with contextlib.suppress(redis.RedisError):
            return (await client.info("causal"))["site"]
        await asyncio.sleep(1)
    return None


ABSENCES = {
    "pause": (lambda cluster, name: cluster[name].stop(), lambda cluster, name: cluster[name].resume()),
    "cut": (lambda cluster, name: cluster.partition(name), lambda cluster, _: cluster.heal()),
    "restart": (lambda cluster, name: cluster.kill(name), lambda cluster, name: cluster.restart(name)),
}


def be_away(cluster, name, absence, seconds=20):
    begin, end = ABSENCES[absence]
    begin(cluster, name)
    cluster.advance(seconds)
    end(cluster, name)
    cluster.advance(15)


@pytest.mark.sampled(1)
@pytest.mark.parametrize("absence", ABSENCES)
def test_a_master_that_was_away_ranks_last_whatever_its_clock_says_and_keeps_no_client(absence):
    with store() as cluster:
        idle = worker()
        assert cluster.run(site_of(idle)) == "paris"
        cluster["paris"].set_clock(-3600)
        be_away(cluster, "paris", absence)
        assert masters(cluster) == {"london"} == {cluster.run(site_of(idle))}
        be_away(cluster, "london", absence)
        assert masters(cluster) == {"tokyo"} == {cluster.run(site_of(idle))}


@pytest.mark.parametrize("absence", ["pause", "cut"])
def test_a_junior_site_that_was_away_ranks_last_too(absence):
    with store() as cluster:
        be_away(cluster, "london", absence)
        assert masters(cluster) == {"paris"}
        cluster.kill("paris")
        cluster.advance(15)
        assert masters(cluster, NAMES[1:]) == {"tokyo"}


@pytest.mark.sampled(2)
@pytest.mark.parametrize(
    ("name", "absence", "master"),
    [("london", each, "paris") for each in ABSENCES] + [("paris", "pause", "london"), ("paris", "restart", "london")],
)
def test_of_two_sites_the_one_that_has_served_stays_the_master(name, absence, master):
    with store(names=NAMES[:2]) as cluster:
        be_away(cluster, name, absence)
        assert masters(cluster, NAMES[:2]) == {master}


def test_a_master_that_has_not_noticed_its_absence_is_overtaken_all_the_same():
    paris, london = Seniority(), Seniority()
    well = {"serves": True, "has_majority": True}
    for now in range(2):
        paris.update(now, [], [], **well)
        london.update(now, [paris.rank], [paris.rank], **well)
    assert paris.rank < london.rank
    tokyo = london.rank + 1
    london.update(2, [paris.rank, tokyo], [], **well)
    assert london.rank < paris.rank
    paris.update(2, [london.rank, tokyo], [london.rank], **well)
    assert tokyo < paris.rank


def test_the_last_site_of_an_exact_store_serves_free_keys_and_gives_its_clients_up_to_a_fit_site():
    with store(*EXACT, "--free", "cache:*") as cluster:
        cluster.kill("paris")
        cluster.kill("london")
        cluster.advance(15)
        client = worker("paris")
        assert cluster["tokyo"].why_not_ready()
        assert cluster.run(site_of(client)) == "tokyo"
        assert cluster.run(client.set("cache:a", 1))
        cluster.restart("paris")
        cluster.advance(15)
        assert cluster.run(site_of(client)) == "paris"


def test_an_unfit_site_answers_only_a_connection_that_asks_again():
    with store(*EXACT) as cluster:
        cluster.partition("paris")
        cluster.advance(20)
        client = cluster["paris"].client(protocol=2)
        for _ in range(2):
            with pytest.raises(redis.ResponseError, match="IDONTKNOW"):
                client.execute_command(*QUESTION)
            cluster.advance(MOVING_S + 0.1)
            assert ask(cluster, "paris", *QUESTION).startswith("-IDONTKNOW")
            assert client.execute_command(*QUESTION)[0] == b"paris"
            cluster.advance(REFUSAL_S)
        client.close()
        assert cluster.run(site_of(worker())) == "london"
