"""A site that cannot serve says so everywhere, and its clients move. One that is only slow keeps them."""

import asyncio
import contextlib

import pytest
import redis
from redis.asyncio.retry import Retry
from redis.asyncio.sentinel import Sentinel
from redis.backoff import NoBackoff

from causalcast.store.operating.problems import problems_of
from causalcast.store.server.peers.fitness import DISK, QUORUM, RELAPSE_HOLD_S, FitnessVerdict, Unfitness
from tests.store.server.peers.support import ALL, EXACT, NAMES, ask, cut, store

STRICT = "--strict-place", "eu:*=london,paris"
MOVING_S = 15


def master_at(cluster, name):
    return ask(cluster, name, "sentinel", "get-master-addr-by-name", "mymaster")[0]


def hang_the_disk(cluster):
    cluster["paris"].disk.hung = True


def fill_the_disk(cluster):
    cluster["paris"].disk.full = True
    while ask(cluster, "paris", "set", "filler", "x" * 200_000) == "OK":
        pass


def cut_off(cluster):
    cluster.partition("paris")


def open_a_gap(cluster):
    cut(cluster, "paris", "london")
    ask(cluster, "london", "set", "eu:a", 1)


def mend(cluster):
    cluster["paris"].disk.hung = False
    cluster["paris"].disk.full = False
    cluster.heal()


TROUBLES = {
    "hung disk": (EXACT, hang_the_disk, "disk"),
    "full disk": ((), fill_the_disk, "disk"),
    "no quorum": (EXACT, cut_off, "quorum"),
    "missing write": (STRICT, open_a_gap, "deliveries"),
}


@pytest.mark.sampled(2)
@pytest.mark.parametrize(("options", "harm", "kind"), TROUBLES.values(), ids=TROUBLES)
def test_all_read_one_verdict_and_a_client_of_sentinel_moves_once(options, harm, kind):
    served_by = []

    async def work(seconds):
        """Write through one pool, which asks the sentinels only when it has lost its connection."""
        ends = asyncio.get_running_loop().time() + seconds
        while asyncio.get_running_loop().time() < ends:
            with contextlib.suppress(redis.RedisError):
                await master.incr("count")
                served_by.append((await master.info("causal"))["site"])
            await asyncio.sleep(0.5)

    with store(*options) as cluster:
        paris = cluster["paris"]
        sentinel = Sentinel([(name, 6379) for name in NAMES], socket_timeout=2, retry=Retry(NoBackoff(), 0))
        master = sentinel.master_for("mymaster")
        cluster.run(work(1))
        harm(cluster)
        cluster.run(work(MOVING_S))
        assert served_by[0] == "paris"
        assert served_by[-1] == master_at(cluster, "london") == master_at(cluster, "tokyo") == "london"

        info = {name: str(value) for name, value in paris.client().info("causal").items() if "link" not in name}
        assert info["unfit"] == kind
        assert paris.why_not_ready()
        assert (paris.metrics()["ready"], paris.metrics()[f"unfit{{trouble={kind}}}"]) == (0, 1)
        assert any(each.text.startswith("cannot serve: it waits for") for each in problems_of(info))
        assert not cluster["london"].why_not_ready()

        mend(cluster)
        served_by.clear()
        cluster.run(work(20))
        assert not paris.why_not_ready()
        assert {*served_by, *(master_at(cluster, name) for name in NAMES)} == {"london"}


@pytest.mark.parametrize("harm", [hang_the_disk, fill_the_disk])
def test_requests_for_a_place_go_to_the_holder_that_has_a_disk(harm):
    with store("--place", "eu:*=paris,london") as cluster:
        ask(cluster, "paris", "rpush", "eu:jobs", "a", "b")
        cluster.settle()
        harm(cluster)
        ask(cluster, "london", "set", "other", 1)  # only a sync shows that a disk hangs
        cluster.advance(8)
        assert [ask(cluster, "tokyo", "lpop", "eu:jobs") for _ in range(2)] == ["a", "b"]
        mend(cluster)


def test_requests_for_a_place_pass_a_holder_that_applies_no_writes():
    with store(*STRICT, "--place", "us:*=paris,oslo", names=(*NAMES, "oslo")) as cluster:
        open_a_gap(cluster)
        cluster.advance(MOVING_S)
        began = cluster.network.loop.time()
        assert ask(cluster, "tokyo", "incr", "us:count") == 1
        assert cluster.network.loop.time() - began < 0.5


def slow_the_disk(cluster):
    cluster["paris"].disk.mean_sync_s = 0.6


def slow_the_links(cluster):
    cluster.network.latency_s.update({pair: 1.5 for name in NAMES[1:] for pair in (("paris", name), (name, "paris"))})


def cut_one_link(cluster):
    cut(cluster, "paris", "london")


@pytest.mark.sampled(1)
@pytest.mark.parametrize("harm", [slow_the_disk, slow_the_links, cut_one_link])
def test_what_is_slow_or_relayed_causes_no_failover(harm):
    with store(*EXACT, "--free", "free:*") as cluster:
        harm(cluster)
        for _ in range(20):
            ask(cluster, "paris", "incr", "free:count")
            cluster.advance(1)
        assert not any("is not ready" in text for name in NAMES for _, text in cluster[name].log)
        assert {master_at(cluster, name) for name in NAMES} == {"paris"}


def test_a_site_alone_names_itself_and_keeps_its_readers_while_its_disk_is_full():
    with store(names=["paris"]) as cluster:
        reader = cluster["paris"].client()
        reader.set("a", 1)
        fill_the_disk(cluster)
        cluster.advance(8)
        assert cluster["paris"].why_not_ready()
        assert (master_at(cluster, "paris"), reader.get("a")) == ("paris", b"1")
        mend(cluster)


def test_a_home_of_some_keys_without_a_quorum_takes_no_site_out_of_service():
    with store("--home", f"lock:*={ALL}") as cluster:
        cut_off(cluster)
        cluster.advance(20)
        assert not cluster["paris"].why_not_ready()


def test_a_cluster_settles_beside_an_exact_site_that_is_cut_off():
    with store(*EXACT) as cluster:
        cut_off(cluster)
        cluster.advance(20)
        cluster.settle()
        assert "quorum" in cluster["paris"].why_not_ready()


def test_the_comparison_of_an_unused_strict_place_stops_nothing_at_a_cut_link():
    with store(*STRICT, "--set", "compare-interval=1000") as cluster:
        ask(cluster, "tokyo", "set", "session", "alice")
        cut_one_link(cluster)
        cluster.advance(20)
        ask(cluster, "tokyo", "del", "session")
        cluster.advance(1)
        assert [(ask(cluster, name, "exists", "session"), cluster[name].why_not_ready()) for name in NAMES] == [
            (0, "")
        ] * 3


def test_a_short_trouble_counts_for_nothing_and_a_relapse_for_longer():
    def unfit_seconds(troubled, kind):
        verdict = FitnessVerdict()
        for second in range(100):
            verdict.update([Unfitness(kind, "")] * (second in troubled), second)
            if verdict.trouble:
                yield second

    assert list(unfit_seconds({0, 1, 2, 4, 5, 6}, QUORUM)) == []
    hanging_again_and_again = {second for second in range(40) if second % 8 < 2}
    assert list(unfit_seconds(hanging_again_and_again, DISK)) == [1, *range(9, 33 + int(RELAPSE_HOLD_S))]
