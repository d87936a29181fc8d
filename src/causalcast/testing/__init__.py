"""Replicas, groups and sites for the tests of an application: the code of production, on simulated machines.

    def test_both_sides_count(causal_cluster):
        paris, tokyo = causal_cluster.replica("paris"), causal_cluster.replica("tokyo")
        causal_cluster.partition("paris")
        paris.counter("visits").increment()
        tokyo.counter("visits").increment()
        causal_cluster.heal()
        causal_cluster.settle()
        assert paris["visits"] == tokyo["visits"] == 2

`causalcast.virtual` has the machines, their network and the event loop. `site` runs a site of the store on them, which
`redis_client` talks to, and `cluster` is the interface. The fixture is in `causalcast.pytest_plugin`. Apart from all
these, `merges` checks the `merge` of an overlay's state.

Each machine has its own time of day. Since a reading of the clock takes time, budgets of time count work. A reader that
stops holds its writer up, and a broken link is silent. No virtual time passes until a forked child has ended.
"""

import sys

if sys.platform == "win32":
    raise ImportError("causalcast.testing simulates journals, which need Linux or macOS; on Windows, use WSL")

from causalcast.testing.cluster import Cluster
from causalcast.testing.merges import check_merge
from causalcast.testing.site import Site

__all__ = ["Cluster", "Site", "check_merge"]
