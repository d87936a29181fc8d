"""Random mutants of all conditions in the bus, its back ends, and the rules by which groups are founded and meet.

`chaos.sites.mutants` has the method and the options. A survivor gets a test, or its condition is deleted, or
`chaos/groups/harmless_mutants.toml` says why it does no harm.
"""

from __future__ import annotations

import itertools
import sys
from typing import Final

from chaos import conditions
from chaos.buses.plan import draw
from chaos.groups.mutants import HARMLESS
from chaos.sites.mutants import Area, Simulator, main

_BUS_TESTS: Final = (
    "runtime/bus",
    *(f"runtime/contract/test_{name}.py" for name in ("bad_days", "bus", "subscriptions", "unattended")),
)
_FOUNDING: Final = (
    *(f"protocols/{name}.py" for name in ("deployments", "founding", "giving_way", "unattended")),
    *(f"runtime/hosts/tcb/{name}.py" for name in ("bootstrap", "fork_detector", "founders", "rivals")),
    *(f"runtime/hosts/locamu/{name}.py" for name in ("bootstrap", "older_tree", "unattended")),
    "runtime/hosts/overlay/bootstrap.py",
    "runtime/transport/foreigners.py",
    "runtime/transport/join_list.py",
)
_FOUNDING_TESTS: Final = (
    *_BUS_TESTS,
    *(f"protocols/test_{name}.py" for name in ("founding", "giving_way")),
    *(f"runtime/contract/test_{name}.py" for name in ("deployments", "ids", "networks", "starts")),
    "runtime/api/test_redelivery.py",
    *(f"runtime/hosts/tcb/test_{name}.py" for name in ("forks", "founders", "founding", "members", "rivals")),
    *(f"runtime/hosts/tcb/test_{name}.py" for name in ("transfer", "two_groups")),
    *(f"runtime/hosts/overlay/test_{name}.py" for name in ("healing", "lost_seeds")),
    *(f"runtime/hosts/locamu/test_{name}.py" for name in ("late_returns", "networks", "sockets")),
    "runtime/transport/test_join_list.py",
)
AREAS: Final = {
    "bus": Area(("runtime/bus/*.py",), (*_BUS_TESTS, "web"), conditions.all_mutations),
    "web": Area(("web/*.py",), ("web",), conditions.all_mutations),
    "founding": Area(_FOUNDING, _FOUNDING_TESTS, conditions.all_mutations),
}

if __name__ == "__main__":
    sys.exit(main(Simulator("chaos.buses", AREAS, lambda: map(draw, itertools.count()), HARMLESS)))
