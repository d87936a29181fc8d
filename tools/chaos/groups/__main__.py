"""Run the five systems under random faults. Without arguments, fresh seeds run on all cores for a minute.

The status is 1 if a run fails. The plan and the whole log of each failure are kept in build/simulate.
"""

import sys

from chaos.groups.command import Command
from chaos.groups.plan import FAULTS, draw
from chaos.groups.run import simulate

if __name__ == "__main__":
    sys.exit(Command("chaos.groups", __doc__, "group", FAULTS, draw, simulate).main())
