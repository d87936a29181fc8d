"""A site that serves one client alone syncs in its event loop. Its writes are as safe as any, and readers stop that."""

import pytest

from causalcast import Group
from causalcast.testing import Cluster

WRITES = 40


@pytest.fixture
def at_once(monkeypatch):
    """For each commit of a site, whether it has ended within its call."""
    results = []
    try_commit = Group.try_commit

    def observed(group, on_end, **options):
        results.append(try_commit(group, on_end, **options))
        return results[-1]

    monkeypatch.setattr(Group, "try_commit", observed)
    return results


@pytest.mark.sampled(2)
@pytest.mark.parametrize("failing_syncs", [0, 1])
@pytest.mark.parametrize("seed", range(3))
def test_what_a_lone_client_was_told_survives_a_loss_of_power(at_once, seed, failing_syncs):
    with Cluster(seed=seed) as cluster:
        paris = cluster.site("paris")
        cluster.settle()
        client = paris.client()
        # The disk must first prove to be quick. A later write may wait behind a commit that no client has caused.
        while not any(at_once):
            assert client.incr("n") < WRITES
        paris.disk.failing_syncs = failing_syncs
        told = client.incr("n")
        assert at_once[-1] == (not failing_syncs)
        paris.lose_power()
        paris.start()
        cluster.settle()
        assert int(paris.client().get("n")) == told


def test_the_loop_does_not_wait_for_the_disk_while_another_client_reads(at_once):
    with Cluster(seed=1) as cluster:
        paris = cluster.site("paris")
        cluster.settle()
        writer = paris.client()
        reader = paris.client()
        for _ in range(WRITES):
            reader.get("n")
            writer.incr("n")
    assert len(at_once) >= WRITES
    assert not any(at_once)
