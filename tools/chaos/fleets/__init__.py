"""A fleet's ordinary days on all five systems, with the production hosts and default limits, in virtual time.

The world and the oracle are those of `chaos.groups`, without its excuses for evictions and gaps. `world` lays the fleet
out, `fleet` has what an operator does and the strict check, and `days` tells the stories. `meter` counts what an
operation costs, and `growth` bounds these costs. `run` plays the days and compares them.
"""

from chaos.moved_modules import PATHS_UP_TO_0_10, alias_moved_modules

alias_moved_modules(PATHS_UP_TO_0_10, unless="support")
