"""Replicas and groups for the tests of an application: the code of production, on a network and a clock in memory.

    def test_both_sides_count(causal_cluster):
        paris, tokyo = causal_cluster.replica("paris"), causal_cluster.replica("tokyo")
        causal_cluster.partition("paris")
        paris.counter("visits").increment()
        tokyo.counter("visits").increment()
        causal_cluster.heal()
        causal_cluster.settle()
        assert paris["visits"] == tokyo["visits"] == 2

From the bottom: `network` (connections), `loop` (the event loop and its clock), `seams` (what leads the runtime to
them), and `cluster`. The fixture is in `causalcast.pytest_plugin`.
"""

from causalcast.testing.cluster import Cluster

__all__ = ["Cluster"]
