"""This module remembers which recent batches were empty, so that a status can count writes instead of messages."""

from bisect import bisect_right
from typing import Final

REMEMBERED: Final = 4096
"""The most empty batches of one origin that are remembered. Older ones, and those before a restart, count as writes."""
ORIGINS: Final = 1024
"""The most origins that are remembered. The earliest is dropped."""


class EmptyBatches:
    """The counters of each origin's empty batches, in rising order."""

    def __init__(self, remembered: int = REMEMBERED) -> None:
        self._remembered = remembered
        self._counters: dict[str, list[int]] = {}

    def add(self, origin: str, counter: int) -> None:
        """Note an empty batch."""
        counters = self._counters.setdefault(origin, [])
        counters.append(counter)
        if len(counters) > self._remembered:
            del counters[: self._remembered // 2]
        if len(self._counters) > ORIGINS:
            del self._counters[next(iter(self._counters))]

    def writes(self, origin: str, after: int, last: int) -> int:
        """Return how many batches of an origin beyond the counter `after`, and up to `last`, are not known as empty."""
        counters = self._counters.get(origin, ())
        return last - after - (bisect_right(counters, last) - bisect_right(counters, after))
