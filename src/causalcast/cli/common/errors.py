"""This module lets a sub-command end with a line and an exit status of its choice."""

from typing import Final

from causalcast.model import CausalcastError

EXIT_PASS: Final = 0
EXIT_VIOLATED: Final = 1
EXIT_FAILED: Final = 1
EXIT_UNDECIDED: Final = 2
EXIT_NO_NODE: Final = 2
EXIT_INCONCLUSIVE: Final = 4
EXIT_EVICTED: Final = 4
"""The exit status of a member that the others have evicted."""

TRACEBACK_VARIABLE: Final = "CAUSALCAST_TRACEBACK"
"""Where this environment variable is set, a defect shows its traceback."""


class CommandError(CausalcastError):
    """Ends the command with this line on stderr and this exit status. `below` is printed under it as it is."""

    def __init__(self, reason: str, exit_code: int, below: str = "") -> None:
        super().__init__(reason.removesuffix(below))
        self.below = below
        self.exit_code = exit_code
