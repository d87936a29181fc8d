"""The memory that an absence takes counts as backlog: at its bound writes are refused, or the site is evicted."""

import pytest
import redis

BOUND = "--set=backlog-memory=200kb"


def churn(cluster, client, rounds, pause):
    """Fill and empty a hundred sets in each round, which leaves no key."""
    for turn in range(rounds):
        pipeline = client.pipeline(transaction=False)
        for number in range(100):
            pipeline.sadd(f"online:{turn}:{number}", "x").srem(f"online:{turn}:{number}", "x")
        pipeline.execute()
        cluster.advance(pause)


def test_writes_are_refused_at_the_bound_until_the_site_is_back(causal_cluster):
    paris = causal_cluster.site("paris", BOUND).client()
    causal_cluster.site("tokyo")
    paris.set("old", 1)
    causal_cluster.settle()
    causal_cluster.kill("tokyo")
    with pytest.raises(redis.ResponseError, match=r"no more can be kept for tokyo.*CONFIG SET backlog-memory"):
        churn(causal_cluster, paris, 20, 0.2)
    info = paris.info()
    assert info["unsettled_limit"] <= info["unsettled_bytes"] < min(info["used_memory"], 1.5 * info["unsettled_limit"])
    assert (info["accepts_writes"], paris.delete("old")) == (0, 1)
    paris.config_set("backlog-memory", "1mb")
    causal_cluster.advance(0.2)
    assert paris.set("raised", 1)
    paris.config_set("backlog-memory", "200kb")
    causal_cluster.advance(1)
    tokyo = causal_cluster.restart("tokyo").client()
    causal_cluster.settle()
    causal_cluster.advance(1)
    assert paris.set("back", 1)
    causal_cluster.settle()
    causal_cluster.advance(5)
    assert (paris.info()["unsettled_bytes"], sorted(tokyo.keys())) == (0, [b"back", b"raised"])


@pytest.mark.sampled(1)
@pytest.mark.parametrize("names", [("paris", "tokyo"), ("paris", "london", "tokyo")])
def test_the_policy_evict_ends_the_absence_at_the_bound(causal_cluster, names):
    for name in names:
        causal_cluster.site(name, "--backlog-policy=evict", *[BOUND] * (name == "paris"))
    paris = causal_cluster["paris"].client()
    causal_cluster.settle()
    causal_cluster.kill("tokyo")
    causal_cluster.advance(15)
    assert paris.info()["sites"] == len(names)
    churn(causal_cluster, paris, 10, 2)
    assert (paris.info()["sites"], paris.info()["accepts_writes"]) == (len(names) - 1, 1)


def test_with_all_sites_present_writes_only_wait(causal_cluster):
    paris = causal_cluster.site("paris", "--set=backlog-memory=10kb").client()
    causal_cluster.site("tokyo")
    causal_cluster.settle()
    churn(causal_cluster, paris, 5, 0.1)
    assert "errorstat_BACKLOG" not in paris.info("errorstats")
