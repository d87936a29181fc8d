"""Back-off for jobs that Spark has failed. A busy machine fails jobs that are sound."""

import time
from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

from causalcast.audit.errors import EnvironmentUnusable, JobFailed

PAUSES: Final = (1.0, 2.0, 4.0, 8.0, 16.0)
"""Seconds before each further attempt."""
GOES_ON: Final = "started again, watch goes on where it was"


@dataclass
class Attempts:
    """The consecutive failures of one job, and the pause after the last. `say` is told of each failure."""

    say: Callable[[str], None]
    advice: str = GOES_ON
    """What the user is told to do after the last attempt."""
    failures: int = 0
    _next: float = 0.0

    @property
    def due(self) -> bool:
        """Whether the pause after the last failure is over."""
        return time.monotonic() >= self._next

    def wait(self) -> None:
        """Sleep until the next attempt is due."""
        time.sleep(max(0.0, self._next - time.monotonic()))

    def succeeded(self) -> None:
        self.failures = 0

    def failed(self, error: JobFailed) -> None:
        """Begin the next pause, or raise `EnvironmentUnusable` after the last."""
        if self.failures == len(PAUSES):
            raise EnvironmentUnusable(f"{error} ({self.failures + 1} times in a row); {self.advice}") from error
        self.say(f"Trying again in {PAUSES[self.failures]:g} s, since {error}")
        self._next = time.monotonic() + PAUSES[self.failures]
        self.failures += 1
