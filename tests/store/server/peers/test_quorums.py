"""What a quorum has acknowledged stays, whatever an operator does at a minority."""

import pytest

from causalcast.runtime.limits import DROP_LINK_S
from causalcast.store.operating.problems import problems_of
from tests.store.server.peers.support import EXACT, NAMES, ask, cut, store


def info_at(cluster, name):
    return cluster[name].client().info("causal")


@pytest.mark.sampled(1)
@pytest.mark.parametrize("cut_for_s", [0, 12])
def test_a_minority_evicts_a_quorum_only_with_force(cut_for_s):
    with store(*EXACT) as cluster:
        cluster.partition("paris")
        cluster.advance(cut_for_s)
        replies = [ask(cluster, "paris", "causal", "evict", name) for name in NAMES[1:]]
        assert "add FORCE" in replies[-1]
        assert ask(cluster, "london", "set", "lock", "alice", "nx") == "OK"
        cluster.heal()
        cluster.advance(30)
        assert [ask(cluster, name, "get", "lock") for name in NAMES] == ["alice"] * 3


def test_a_quorum_evicts_the_minority_which_then_joins_again_by_itself():
    with store(*EXACT) as cluster:
        ask(cluster, "paris", "rpush", "orders", 1)
        cluster.partition("paris")
        cluster.advance(12)
        assert ask(cluster, "london", "causal", "evict", "paris") == "OK"
        ask(cluster, "london", "rpush", "orders", 2)
        cluster.heal()
        cluster.advance(15)
        assert [ask(cluster, name, "llen", "orders") for name in NAMES] == [2] * 3


@pytest.mark.parametrize("restarts", [False, True])
def test_a_quorum_that_was_evicted_by_force_reports_a_conflict_and_keeps_its_writes(restarts):
    with store(*EXACT) as cluster:
        cluster.partition("paris")
        cluster.advance(12)
        for name in NAMES[1:]:
            ask(cluster, "paris", "causal", "evict", name, "force")
        assert [ask(cluster, "london", "rpush", "orders", order) for order in range(3)] == [1, 2, 3]
        cluster.advance(DROP_LINK_S)
        for name in NAMES[1:] * restarts:
            cluster.kill(name)
        cluster.heal()
        for name in NAMES[1:] * restarts:
            cluster[name].start()
        cluster.advance(20)
        assert all(info_at(cluster, name)["causal_conflict"] for name in NAMES)
        assert ask(cluster, "london", "rpush", "orders", 3) == 4

        assert ask(cluster, "paris", "causal", "resync", "london") == "OK"
        cluster.advance(15)
        assert [ask(cluster, name, "llen", "orders") for name in NAMES] == [4] * 3
        assert not any(info_at(cluster, name)["causal_conflict"] for name in NAMES)


def test_a_quorum_that_is_told_of_its_eviction_over_the_link_keeps_its_data_and_waits_for_the_operator():
    with store(*EXACT) as cluster:
        cluster.partition("paris")
        cluster.advance(12)
        assert ask(cluster, "london", "rpush", "orders", 1) == 1
        for name in NAMES[1:]:
            ask(cluster, "paris", "causal", "evict", name, "force")
        for name in NAMES[1:]:  # new connections come about before paris has let the links go
            cluster.kill(name)
        cluster.heal()
        for name in NAMES[1:]:
            cluster[name].start()
        cluster.advance(10)
        assert all("paris lacks data" in info_at(cluster, name)["causal_conflict"] for name in NAMES[1:])
        assert ask(cluster, "london", "causal", "found") == "OK"
        cluster.advance(10)
        assert ask(cluster, "paris", "causal", "resync", "london") == "OK"
        cluster.advance(20)
        assert [ask(cluster, name, "llen", "orders") for name in NAMES] == [1] * 3


def test_a_site_that_is_relayed_is_not_replaced_without_force():
    with store(*EXACT) as cluster:
        cut(cluster, "paris", "london")
        cluster.advance(15)
        assert "london runs" in ask(cluster, "paris", "causal", "replace", "london", "tokyo")
        assert info_at(cluster, "paris")["sites"] == 3


def test_with_a_dead_voter_the_quorum_warns_early_then_refuses_writes_and_goes_on_after_the_eviction():
    def problems():
        info = {name: str(value) for name, value in info_at(cluster, "paris").items() if "link" not in name}
        return "; ".join(each.text for each in problems_of(info))

    with store(*EXACT, "--set", "backlog-memory=200kb") as cluster:
        paris = cluster["paris"].client()
        paris.rpush("jobs", "a", "b")
        cluster.kill("tokyo")
        for number in range(40):
            paris.incrby(f"key:{number}", number)
            cluster.advance(1)
        assert "its backlog will be full in about" in problems()
        assert "its backlog has" not in problems()
        assert any("the backlog for tokyo will be full in about" in text for _, text in cluster["paris"].log)

        for name in NAMES[:2]:
            ask(cluster, name, "config", "set", "backlog-memory", 1)
        cluster.advance(3)
        assert "refuses writes with -BACKLOG" in problems()
        assert not cluster["paris"].why_not_ready()
        for refused in (("set", "a", 1), ("lpop", "jobs"), ("del", "key:1")):
            assert ask(cluster, "london", *refused).startswith("-BACKLOG no more can be kept for tokyo")
        assert ask(cluster, "london", "get", "key:1") == "1"

        assert ask(cluster, "paris", "causal", "evict", "tokyo") == "OK"
        cluster.advance(3)
        assert ask(cluster, "london", "lpop", "jobs") == "a"
        assert "1 of the voters of its homes are no longer in the store" in problems()
