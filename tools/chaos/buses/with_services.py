"""Run buses with callers and responders under random faults. The seeds and options are those of `chaos.buses`."""

import sys

from msgspec.structs import replace

from chaos.buses import plan
from chaos.buses.run import find_limits, simulate
from chaos.groups.command import Command
from chaos.groups.plan import Plan


def draw(seed: int, kinds: tuple[str, ...] = ()) -> Plan:
    """Return the plan of a seed, in which each server also makes requests, and most answer them."""
    return replace(plan.draw(seed, kinds), has_services=True)


if __name__ == "__main__":
    find_limits()
    sys.exit(Command("chaos.buses.with_services", __doc__, "services", plan.FAULTS, draw, simulate).main())
