"""Run buses under random faults. Without arguments, fresh seeds run on all cores for a minute.

The status is 1 if a run fails. The plan and the whole log of each failure are kept in build/simulate.
"""

import sys

from chaos.buses.plan import FAULTS, draw
from chaos.buses.run import find_limits, simulate
from chaos.groups.command import Command

if __name__ == "__main__":
    find_limits()
    sys.exit(Command("chaos.buses", __doc__, "bus", FAULTS, draw, simulate).main())
