"""A leader is lost before its successor has had a round trip with it. Locks must keep their time to go."""

import pytest

from causalcast.store.server.peers import probes
from causalcast.testing import Cluster
from tests.store.server.peers.support import ALL, ask

HOME = "--home", f"lock*={ALL}"
TTL_MS = 60_000


@pytest.fixture(autouse=True)
def no_round_trips(monkeypatch):
    """Every echo counts as too slow, which prolongs a store's first moments."""
    monkeypatch.setattr(probes, "MAX_ROUND_TRIP_MS", -1)


def now_ms(cluster):
    seconds, microseconds = map(int, ask(cluster, "tokyo", "time"))
    return 1000 * seconds + microseconds // 1000


def require_lock_is_held_for_its_ttl(cluster, taken_at):
    assert ask(cluster, "london", "set", "lock", "bob", "nx") is None
    left_ms = ask(cluster, "london", "eval", "return redis.call('pttl', KEYS[1])", 1, "lock")
    due_ms = TTL_MS - (now_ms(cluster) - taken_at)
    assert due_ms - 50 <= left_ms <= due_ms + 1000


@pytest.mark.sampled(3)
@pytest.mark.parametrize("ahead_s", [100, 0, -100])
@pytest.mark.parametrize("successor", ["votes", "is away", "joins later"])
def test_a_lock_keeps_its_time_to_go_at_a_successor_that_has_never_measured_the_leaders_clock(successor, ahead_s):
    with Cluster(seed=1) as cluster:
        for name in ("paris", "tokyo", "london"):
            cluster.site(name, *HOME, start=False).set_clock(ahead_s if name == "london" else 0)
            if name != "london" or successor != "joins later":
                cluster[name].start()
                cluster.advance(3)
        if successor == "is away":
            cluster.partition("london")
        taken_at = now_ms(cluster)
        assert ask(cluster, "paris", "set", "lock", "alice", "nx", "px", TTL_MS) == "OK"
        if successor == "joins later":
            cluster["london"].start()
        cluster.advance(15)
        cluster["paris"].kill()
        cluster.heal()
        cluster.advance(15)

        require_lock_is_held_for_its_ttl(cluster, taken_at)
