"""How long a client waits for another site, on simulated machines whose time passes only for disks and links."""

from collections import Counter
from functools import partial

import pytest

from causalcast import Group
from causalcast.testing import Cluster

NAMES = ("paris", "london", "tokyo")
WRITES = 60
LINK_S = 0.00001
SYNC_S = 0.002
"""Much longer than a link takes, and much shorter than the pace of `interval`."""


def seconds(client):
    whole, micro = client.time()
    return whole + micro / 1e6


def mean_wait(cluster, site, key):
    client = cluster[site].client()
    for _ in range(10):  # so many use up the syncs that `interval` allows without a pause
        client.incr(key)
    began = seconds(client)
    for _ in range(WRITES):
        client.incr(key)
    return (seconds(client) - began) / WRITES


@pytest.mark.sampled(1)
@pytest.mark.parametrize("durability", ["every-message", "interval"])
def test_a_write_at_another_site_waits_for_two_syncs_and_never_for_their_pace(durability):
    rules = "--home", f"voted={','.join(NAMES)}", "--home", "single=paris", "--place", "placed=paris,london"
    with Cluster(seed=1) as cluster:
        for name in NAMES:
            cluster.site(name, "--durability", durability, *rules).disk.mean_sync_s = SYNC_S
        cluster.settle()
        cluster.network.delay = lambda _sender, _receiver: LINK_S
        cases = ("paris", "voted"), ("tokyo", "voted"), ("tokyo", "single"), ("tokyo", "placed")
        syncs = {case: mean_wait(cluster, *case) / SYNC_S for case in cases}
    assert max(syncs.values()) < 2.6, syncs


def test_a_request_waits_for_its_sites_disk_only_after_a_write_that_the_disk_may_lack(monkeypatch):
    early = []
    call = Group.call

    async def observed(group, member, request, **options):
        early.append(options["early"])
        return await call(group, member, request, **options)

    monkeypatch.setattr(Group, "call", observed)
    with Cluster(seed=1) as cluster:
        for name in NAMES:
            cluster.site(name, "--durability", "interval", "--home", f"voted={','.join(NAMES)}")
        cluster.settle()
        cluster.network.delay = lambda _sender, _receiver: LINK_S
        tokyo = cluster["tokyo"].client()
        tokyo.incr("voted")
        tokyo.incr("voted")
        tokyo.pipeline(transaction=False).incr("ordinary").incr("voted").execute()
        tokyo.incr("voted")
    assert early == [True, True, False, True]


@pytest.mark.sampled(1)
@pytest.mark.parametrize("command", ["incr", "get"])
def test_no_site_syncs_for_an_acknowledgement_that_the_next_write_would_carry(command):
    syncs = []
    with Cluster(seed=1) as cluster:
        for name in NAMES:
            cluster.site(name, "--exact", ",".join(NAMES)).disk.mean_sync_s = SYNC_S
        cluster.settle()
        cluster.network.delay = lambda _sender, _receiver: LINK_S
        tokyo = cluster["tokyo"].client()
        for name in NAMES:
            cluster[name].disk.before_sync = partial(syncs.append, name)
        for _ in range(WRITES):
            tokyo.incr("voted")
            getattr(tokyo, command)("voted")
    writes = 2 * WRITES if command == "incr" else WRITES
    assert all(0.8 * writes < count < 1.2 * writes for count in map(syncs.count, NAMES)), Counter(syncs)
