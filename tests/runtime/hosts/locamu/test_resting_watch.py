"""A node of a tree does not rest while a near node needs watching."""

import pytest

from causalcast.runtime.limits import SUSPECT_S, UNCONNECTED_S
from causalcast.testing import Cluster
from tests.runtime.contract.scene import until


@pytest.mark.parametrize(("dead", "witness"), [("r.a", "r"), ("r", "r.a")])
def test_an_idle_node_soon_suspects_a_neighbour_whose_connection_has_ended(dead, witness):
    with Cluster(1) as cluster:
        for name in ("r", "r.a"):
            cluster.group(name, stack="locamu")
        cluster.advance(10)
        cluster.kill(dead)
        cluster.advance(0.1)
        cluster.partition(dead)  # A refused dial would wake the witness.
        cluster.advance(UNCONNECTED_S + 1)
        assert [*cluster[witness].status().silent] == [dead]


@pytest.mark.parametrize(("sender", "receiver"), [("r", "r.a"), ("r.a", "r")])
@pytest.mark.parametrize("stall_s", [8, 20])
def test_a_neighbour_that_falls_silent_again_as_its_backlog_is_sent_is_soon_suspected(sender, receiver, stall_s):
    with Cluster(1) as cluster:
        for name in ("r", "r.a"):
            cluster.group(name, stack="locamu")
        node = cluster[sender]
        cluster.link(sender, receiver, round_trip=0.2)
        cluster.advance(10)
        cluster.stall(sender, receiver, stall_s)
        cluster.run(node.broadcast(b"unacknowledged"))
        cluster.run(until(lambda: node.status().silent))
        cluster.run(node.broadcast(b"held back"))
        cluster.run(until(lambda: not node.status().silent))
        cluster.stall(sender, receiver, 100)
        cluster.advance(SUSPECT_S + 3)
        assert [*node.status().silent] == [receiver]
