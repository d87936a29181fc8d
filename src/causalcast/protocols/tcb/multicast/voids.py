"""The void multicasts (discarded because a payload was lost) of each *stream*, whose dependants are void too.

A stream is a held topic, or a topic together with named recipients. A sender that is a recipient writes into each
header how many messages of the stream were void for it. If a receiver counts another number in the message's past, the
sender had applied a message that is lost, and the effect must not come without its cause. A void message is remembered
by its dot, so that its sender can be told. Once it is stable it is in the past of all later messages. Source: ours.
"""

from bisect import bisect_left
from collections.abc import Callable

import msgspec

from causalcast.model import ProcessId, RawDot


class Voids(msgspec.Struct, array_like=True):
    """The void messages of one multicast stream: the messages that were discarded because a payload was lost."""

    total: int = 0
    recent: dict[str, list[int]] = {}
    """The sorted counters of each origin's void (lost) messages that are not yet known to be stable."""
    stable: dict[str, list[int]] = {}
    """The sorted counters of each origin's void (lost) messages that are stable."""

    def __contains__(self, dot: RawDot) -> bool:
        return _is_listed(dot, self.recent) or _is_listed(dot, self.stable)

    def is_recent(self, dot: RawDot) -> bool:
        """Whether the message `dot` is void (lost) and not yet known to be stable."""
        return _is_listed(dot, self.recent)

    def add(self, origin: ProcessId, counter: int) -> None:
        """Record that the multicast `counter` of `origin` is void: it is discarded because a payload was lost."""
        self.total += 1
        self.recent.setdefault(origin, []).append(counter)

    def within(self, is_in: Callable[[RawDot], bool]) -> int:
        """Count the void (lost) messages in a causal past, whose predicate `is_in` must accept all stable messages.

        This costs O(origins * log(voids)).
        """
        return self.total - sum(len(each) - _count_in(origin, each, is_in) for origin, each in self.recent.items())

    def cut(self, is_in: Callable[[RawDot], bool]) -> Voids:
        """Return the void (lost) messages in a causal past, whose predicate `is_in` must accept all stable messages."""
        recent = {origin: each[: _count_in(origin, each, is_in)] for origin, each in self.recent.items()}
        return Voids(self.within(is_in), recent, dict(self.stable))

    def sweep(self, is_over: Callable[[ProcessId, int], bool]) -> None:
        """Move an origin's lost multicasts from the table `recent` to `stable` once all are causally stable."""
        for origin, each in list(self.recent.items()):
            if not each or is_over(origin, each[-1]):
                self.stable[origin] = self.stable.get(origin, []) + self.recent.pop(origin)


def _is_listed(dot: RawDot, by_origin: dict[str, list[int]]) -> bool:
    origin, counter = dot
    counters = by_origin.get(origin, [])
    index = bisect_left(counters, counter)
    return counters[index : index + 1] == [counter]


def _count_in(origin: ProcessId, counters: list[int], is_in: Callable[[RawDot], bool]) -> int:
    """Count the sorted `counters` of `origin` that are in the causal past described by the predicate `is_in`."""
    return bisect_left(counters, True, key=lambda counter: not is_in((origin, counter)))
