"""The void messages of each *stream*, which decide whether a later message of that stream is void too.

A stream is a held topic, or a topic together with named recipients. A sender that is a recipient writes into each
header how many messages of the stream were void for it. If a receiver counts another number in the message's past, the
sender had applied one that is lost, and the effect must not come without its cause. A void message is remembered by
its dot, so that its sender can be told. Once it is stable it is in the past of all that comes. Source: ours.
"""

from __future__ import annotations

from bisect import bisect_left
from typing import TYPE_CHECKING

import msgspec

if TYPE_CHECKING:
    from collections.abc import Callable

    from causalcast.model import ProcessId, RawDot


class Voids(msgspec.Struct, array_like=True):
    """The void messages of one stream."""

    total: int = 0
    recent: dict[str, list[int]] = {}
    """By origin, the counters of those that may not be stable, in order."""
    stable: dict[str, list[int]] = {}
    """Those of the others."""

    def __contains__(self, dot: RawDot) -> bool:
        origin, counter = dot
        lists = self.recent.get(origin, []), self.stable.get(origin, [])
        return any(each[(place := bisect_left(each, counter)) : place + 1] == [counter] for each in lists)

    def add(self, origin: ProcessId, counter: int) -> None:
        """One more is void."""
        self.total += 1
        self.recent.setdefault(origin, []).append(counter)

    def within(self, is_in: Callable[[RawDot], bool]) -> int:
        """How many are in a past that has all the stable ones. O(origins * log(void messages))."""
        return self.total - sum(len(each) - _place(origin, each, is_in) for origin, each in self.recent.items())

    def cut(self, is_in: Callable[[RawDot], bool]) -> Voids:
        """Those in such a past."""
        recent = {origin: each[: _place(origin, each, is_in)] for origin, each in self.recent.items()}
        return Voids(self.within(is_in), recent, dict(self.stable))

    def sweep(self, is_over: Callable[[ProcessId, int], bool]) -> None:
        """Set the stable ones apart."""
        for origin, each in list(self.recent.items()):
            if not each or is_over(origin, each[-1]):
                self.stable[origin] = self.stable.get(origin, []) + self.recent.pop(origin)


def _place(origin: ProcessId, counters: list[int], is_in: Callable[[RawDot], bool]) -> int:
    return bisect_left(counters, True, key=lambda counter: not is_in((origin, counter)))
