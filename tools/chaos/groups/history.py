"""What the programs of a run have met beside their messages: errors, evictions and waits. No verdict rests on it.

`chaos.compare` holds the history of a run against that of the last release.
"""

from collections import defaultdict
from collections.abc import Callable


class History:
    """The errors and waits of one run. Each key is a phrase that begins with a member's name."""

    def __init__(self, now: Callable[[], float]) -> None:
        self.errors: defaultdict[str, list[float]] = defaultdict(list)
        """The times at which each error has come."""
        self.waits: defaultdict[str, float] = defaultdict(float)
        """The longest time that each call has taken, apart for each way in which it can end."""
        self._now = now
        self._evicted: set[str] = set()

    def raised(self, name: str, error: Exception) -> None:
        """Record that the program of the member `name` has got `error`."""
        self.errors[f"{name} gets {type(error).__name__}"].append(self._now())

    def evicted(self, name: str, identity: str) -> None:
        """Record that a program was told of the eviction of `identity`. Only the first to be told counts."""
        if identity not in self._evicted:
            self._evicted.add(identity)
            self.errors[f"{name} is evicted"].append(self._now())

    def waited(self, name: str, what: str, began: float) -> None:
        """Record that a call has ended, which the member `name` made at the time `began`."""
        key = f"{name} waits {what}"
        self.waits[key] = max(self.waits[key], self._now() - began)
