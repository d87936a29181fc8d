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
    """By origin, the counters of the void messages that may not be stable, in order."""
    stable: dict[str, list[int]] = {}
    """By origin, the counters of the void messages that are stable, in order."""

    def __contains__(self, dot: RawDot) -> bool:
        return _is_listed(dot, self.recent) or _is_listed(dot, self.stable)

    def is_recent(self, dot: RawDot) -> bool:
        """Whether `dot` is void, and may not be stable."""
        return _is_listed(dot, self.recent)

    def add(self, origin: ProcessId, counter: int) -> None:
        """Record one more void message."""
        self.total += 1
        self.recent.setdefault(origin, []).append(counter)

    def within(self, is_in: Callable[[RawDot], bool]) -> int:
        """How many void messages are in the past `is_in`, which has all stable ones. O(origins * log(voids))."""
        return self.total - sum(len(each) - _count_in(origin, each, is_in) for origin, each in self.recent.items())

    def cut(self, is_in: Callable[[RawDot], bool]) -> Voids:
        """The void messages in the past `is_in`, which has all stable ones."""
        recent = {origin: each[: _count_in(origin, each, is_in)] for origin, each in self.recent.items()}
        return Voids(self.within(is_in), recent, dict(self.stable))

    def sweep(self, is_over: Callable[[ProcessId, int], bool]) -> None:
        """Move the void messages of each origin from `recent` to `stable` once all of them are stable."""
        for origin, each in list(self.recent.items()):
            if not each or is_over(origin, each[-1]):
                self.stable[origin] = self.stable.get(origin, []) + self.recent.pop(origin)


def _is_listed(dot: RawDot, by_origin: dict[str, list[int]]) -> bool:
    origin, counter = dot
    counters = by_origin.get(origin, [])
    index = bisect_left(counters, counter)
    return counters[index : index + 1] == [counter]


def _count_in(origin: ProcessId, counters: list[int], is_in: Callable[[RawDot], bool]) -> int:
    """How many of the ordered `counters` of `origin` are in the past `is_in`."""
    return bisect_left(counters, True, key=lambda counter: not is_in((origin, counter)))
