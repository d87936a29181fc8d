"""Every row of the manual's table of the three kinds of homes, on simulated sites."""

import re

import pytest
import redis

from causalcast.testing import Cluster
from harness.processes import ROOT

PAGE = (ROOT / "docs/addons/store/leaders.md").read_text(encoding="utf-8")
HEAD, _, *ROWS = (
    line[2:-2].split(" | ") for line in re.search(r"(?m)^\| Case \| One site.*\n(\|.*\n)+", PAGE)[0].splitlines()
)
SITES = ("paris", "london", "tokyo")


def outcome(client, *command):
    """Return the table's words for the reply to a command."""
    try:
        client.execute_command(*command)
    except redis.BusyLoadingError:
        return "`-LOADING`"
    except redis.ResponseError as error:
        return f"`-{str(error).split()[0]}`"
    return "succeeds"


def cut_off(cluster, site, *command):
    cluster.partition(site)
    cluster.advance(10)  # an exact site without a quorum closes its clients twice, and is past that then
    return outcome(cluster[site].client(), *command)


def write_after(cluster, end_paris):
    end_paris()
    cluster.advance(5)
    return outcome(cluster["tokyo"].client(), "SET", "lock:a", 1)


def flush_in_a_transaction(cluster):
    try:
        cluster["paris"].client().pipeline().flushall().execute()
    except redis.ResponseError:
        return "is refused"
    return "succeeds"


def undone_change(cluster):
    paris = cluster["paris"].client()
    paris.set("lock:a", 1)
    cluster.settle()
    with cluster["tokyo"].client().pipeline() as watcher:
        watcher.watch("lock:a")
        # The change is still on its way to tokyo at EXEC, so only the leader can notice it.
        cluster.link("paris", "tokyo", round_trip=0.4)
        cluster.link("london", "tokyo", round_trip=0.4)
        paris.set("lock:a", 2)
        paris.set("lock:a", 1)
        watcher.multi()
        try:
            watcher.set("lock:a", 3).execute()
        except redis.WatchError:
            return "is noticed"
    return "is missed"


def eviction(cluster):
    paris = cluster["paris"].client()
    locks = [f"lock:{number}" for number in range(20)]
    paris.mset(dict.fromkeys(locks, 1))
    paris.config_set("maxmemory-policy", "allkeys-lru")
    paris.config_set("maxmemory", paris.info("memory")["used_memory"] + 50_000)
    for number in range(40):
        paris.set(f"cache:{number}", bytes(5000))
        cluster.advance(0.05)
    assert paris.info("stats")["evicted_keys"]
    return "spares locks" if paris.exists(*locks) == len(locks) else "evicts locks"


CASES = {
    "A read at tokyo, which is partitioned": lambda cluster: cut_off(cluster, "tokyo", "GET", "lock:a"),
    "A write at tokyo, which is partitioned": lambda cluster: cut_off(cluster, "tokyo", "SET", "lock:a", 1),
    "A write at paris, which is partitioned": lambda cluster: cut_off(cluster, "paris", "SET", "lock:a", 1),
    "A write after paris has stopped gracefully": lambda cluster: write_after(cluster, cluster["paris"].terminate),
    "A write after paris has crashed": lambda cluster: write_after(cluster, cluster["paris"].kill),
    "One request writes `lock:a` and `b`": lambda cluster: outcome(
        cluster["tokyo"].client(), "MSET", "lock:a", 1, "b", 2
    ),
    "`FLUSHALL` in a transaction": flush_in_a_transaction,
    "A watched key is changed and changed back": undone_change,
    "`maxmemory` with `allkeys-lru`": eviction,
}


def test_the_table_has_every_case():
    assert [row[0] for row in ROWS] == list(CASES)


@pytest.mark.sampled(4)
@pytest.mark.parametrize("column", [1, 2, 3], ids=["one site", "several sites", "exact"])
@pytest.mark.parametrize("row", ROWS, ids=lambda row: row[0])
def test_a_kind_of_home_does_what_the_table_says(row, column):
    options = re.search("`(.*)`", HEAD[column])[1].replace("'", "").split()
    with Cluster(seed=1) as cluster:
        for name in SITES:
            cluster.site(name, *options)
        cluster.settle()
        assert CASES[row[0]](cluster) == row[column]
