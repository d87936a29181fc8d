"""A leave that is disturbed after its OK ends truthfully."""

from tests.store.server.peers.support import NAMES, ask, store


def sites_at(cluster, name):
    return cluster[name].client().info("causal")["sites"]


def test_a_site_whose_leave_nobody_hears_ends_with_an_error():
    with store() as cluster:
        assert ask(cluster, "tokyo", "causal", "leave") == "OK"
        cluster.partition("tokyo")
        cluster.advance(20)
        assert (cluster["tokyo"].exit_status, sites_at(cluster, "paris")) == (2, 3)
        assert "repeat CAUSAL LEAVE" in str(cluster["tokyo"].error)


def test_a_site_that_is_killed_while_it_leaves_goes_on_leaving():
    with store() as cluster:
        for name in NAMES[:2]:
            cluster.link("tokyo", name, round_trip=0.2)
        assert ask(cluster, "tokyo", "causal", "leave") == "OK"
        cluster.advance(0.3)
        cluster.kill("tokyo")
        cluster["tokyo"].start()
        cluster.advance(10)
        assert any("continues to leave" in text for _, text in cluster["tokyo"].log)
        assert (cluster["tokyo"].exit_status, sites_at(cluster, "paris")) == (0, 2)
