"""Duplicate detection for protocols whose messages arrive in any order: `flood` and `plumtree`.

Each origin has a sliding window of message numbers. An origin that stays silent for two periods is forgotten, which
bounds the memory.
"""

from typing import Final

from causalcast.model import ProcessId

WINDOW: Final = 1024
"""The size of the duplicate detection window. A message this far behind its origin's latest counts as seen."""


class Seen:
    """A duplicate filter: for each origin, the highest message number and a bit for each of the `WINDOW` below it.

    Origins are kept in two generations. One that stays silent through two calls of `age` is dropped.
    """

    __slots__ = ("_old", "_young")

    def __init__(self) -> None:
        self._young: dict[ProcessId, tuple[int, int]] = {}
        self._old: dict[ProcessId, tuple[int, int]] = {}

    def add(self, origin: ProcessId, number: int) -> bool:
        """Record a message as seen, and return whether it was new."""
        known = self._young.get(origin)
        if known is None:
            known = self._old.pop(origin, None)
            if known is None:
                self._young[origin] = (number, 1)
                return True
        highest, bits = known
        ahead = number - highest
        if ahead > 0:
            self._young[origin] = (number, ((bits << ahead) | 1) & _MASK if ahead < WINDOW else 1)
            return True
        new = -ahead < WINDOW and not bits >> -ahead & 1
        self._young[origin] = (highest, bits | 1 << -ahead) if new else known
        return new

    def age(self) -> bool:
        """End a period: drop the origins that were silent in it. Return whether any origin is left."""
        self._old = self._young
        self._young = {}
        return bool(self._old)

    def knows(self, origin: ProcessId) -> bool:
        """Whether any message of `origin` is remembered."""
        return origin in self._young or origin in self._old

    def __len__(self) -> int:
        return len(self._young) + len(self._old)

    def __contains__(self, message: tuple[ProcessId, int]) -> bool:
        origin, number = message
        known = self._young.get(origin) or self._old.get(origin)
        if known is None or number > known[0]:
            return False
        behind = known[0] - number
        return behind >= WINDOW or bool(known[1] >> behind & 1)


_MASK: Final = (1 << WINDOW) - 1
