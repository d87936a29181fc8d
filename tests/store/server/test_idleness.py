"""An idle site leaves most ticks out, but not those for which something waits."""

import pytest

from causalcast.store.server.peers.membership import SiteMembership
from causalcast.store.server.upkeep import IDLE_TICKS, TICK_S
from causalcast.testing import Cluster


@pytest.mark.sampled(4)
@pytest.mark.parametrize("is_of_field", [False, True])
@pytest.mark.parametrize("life_ms", range(3000, 3000 + 100 * IDLE_TICKS, 100))
def test_an_idle_site_removes_what_has_expired_at_the_next_tick(life_ms, is_of_field):
    with Cluster(seed=1) as cluster:
        paris = cluster.site("paris")
        cluster.settle()
        client = paris.client()
        client.hset("key", "field", "value")
        client.execute_command(
            *(("HPEXPIRE", "key", life_ms, "FIELDS", 1, "field") if is_of_field else ("PEXPIRE", "key", life_ms))
        )
        cluster.advance(life_ms / 1000 + 1.2 * TICK_S)
        stats = client.info("stats")
        assert stats["expired_subkeys" if is_of_field else "expired_keys"] == 1


def test_idle_sites_make_less_than_half_of_their_ticks(monkeypatch):
    ticks = []
    monkeypatch.setattr(SiteMembership, "tick", lambda *_: ticks.append(1))
    with Cluster(seed=1) as cluster:
        cluster.site("paris").client().set("key", "value")
        cluster.site("tokyo")
        cluster.settle()
        ticks.clear()
        cluster.advance(20)
    assert 0 < len(ticks) < 20 / TICK_S
