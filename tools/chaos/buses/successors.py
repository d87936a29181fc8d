"""The gap for a deploy behind a partition. This module knows the faults, and never asks a bus.

A subscriber gets a gap when it meets the successor of a member, if members on at least two hosts fell silent within
`TOGETHER_S`, were not heard again, and left it in the minority. A bus notices a silence only after some seconds, so
there are cases in which the gap is allowed, and clearer ones in which it is due.
"""

import math
from typing import Final

from chaos.buses.reach import RECONNECTING_S, SETTLING_S, TRAVEL_S, Reach
from chaos.buses.record import Life, Record

TOGETHER_S: Final = 15.0


class Successors:
    """The judge of these gaps in one run."""

    def __init__(self, record: Record, reach: Reach) -> None:
        self._record = record
        self._reach = reach

    def allow_a_gap(self, life: Life) -> bool:
        """Return whether `life` may get such a gap now."""
        return any(
            self._allows_a_gap(life, former, met_at)
            for former in self._record.lives
            for successor in self._successors(former)
            if (met_at := self._reach.met_at(life, successor)) < math.inf
        )

    def _allows_a_gap(self, life: Life, former: Life, met_at: float) -> bool:
        """A member that can be reached as soon as the successor counts as heard again."""
        silent = self._silences(life, met_at + TRAVEL_S)
        if (at := silent.get(former)) is None:
            return False
        together = {each.host for each, then in silent.items() if abs(then - at) <= TOGETHER_S + RECONNECTING_S}
        moments = (then for then in silent.values() if abs(then - at) <= TOGETHER_S + SETTLING_S)
        return len(together) > 1 and any(self._lead(life, each) <= 0 for each in moments)

    def owed_a_gap(self, life: Life) -> int:
        """Return the publications whose loss `life` must have been told by such a gap, when all faults are over."""
        reach = self._reach
        silent = {
            each: at
            for each, at in self._silences(life, self._record.now()).items()
            if each.end
            and not each.has_journal
            and each.ended_at > at + SETTLING_S
            and reach.stayed_together(life, each, max(at - SETTLING_S, 0), at)
        }
        owed = 0
        for former, at in silent.items():
            together = [each for each, then in silent.items() if then == at]
            is_replaced = all(any(not each.end for each in self._successors(one)) for one in together)
            if len({each.host for each in together}) > 1 and is_replaced and self._lead(life, at) < 0:
                owed |= former.own
        return 0 if life.woke_at > 0 or self._has_a_refusing_proxy() else owed

    def _has_a_refusing_proxy(self) -> bool:
        return any(fault.kind == "proxy-restart" for fault in self._record.plan.faults)

    def _silences(self, life: Life, until: float) -> dict[Life, float]:
        """Return the processes that `life` had lost by a time without a sign of their end, each with its time."""
        found = {}
        for other in self._record.lives:
            at = None if other is life else self._reach.parted_at(life, other, until)
            if at is not None and (at < other.ended_at or other.end == "crash"):
                found[other] = at
        return found

    def _successors(self, former: Life) -> list[Life]:
        return [each for each in self._record.lives if each.name == former.name and each.started_at > former.started_at]

    def _lead(self, life: Life, at: float) -> int:
        """Return by how many the side of `life` outnumbered the members that were silent just after a time."""
        at += 1e-3
        near = {each.name for each in self._record.lives if each is life or self._reach.have_met(life, each, at, at)}
        return len(near) - len({each.name for each in self._silences(life, at)} - near)
