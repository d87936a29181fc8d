"""The check that an eviction loses no message in silence.

A sender survives its eviction, and can send again what the group lacks. So each of its own messages must arrive, or
come back to it: in a `Lost` event, also after it has joined again with its journal, or in `EvictedError.unconfirmed`.

| Page in docs/protocols | A message need do neither if |
|---|---|
| all | A member has got it, and has then died. |
| groups, Lost messages | Its sender has lost its disk before the `Lost` events could come. |
| tcb, Two groups of one name | Its sender has given way, and the error says how many messages the group may lack. |
| vcube-ps, Two groups | Its publisher need not keep it any more, and the error says how many the group may lack. |
| locamu, Replacing a node | Another node has got it, and was evicted too. |

Add a reason only together with its sentence in the manual.
"""

from __future__ import annotations

import re
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from causalcast import Lost
    from chaos.groups.oracle import Life, Oracle


class Losses:
    """The messages of the evicted lives, and which of them were reported."""

    def __init__(self, oracle: Oracle, system: str) -> None:
        self._oracle = oracle
        self._system = system
        self._owed: dict[Life, int] = {}
        """By evicted life, its messages that must arrive or be reported."""
        self._reported = 0
        """The messages that have come back to their own senders."""
        self._died_with_a_holder = 0

    def reported(self, name: str, lost: Lost) -> None:
        """Record that the program of the member `name` was told of a lost message. Only its own count."""
        oracle = self._oracle
        oracle.counts["lost messages reported"] += 1
        bit = 1 << oracle.number_of(lost.payload)
        if any(life.own & bit for life in oracle.lives if life.name == name):
            self._reported |= bit

    def evicted(self, life: Life, error: str) -> None:
        """Record that the program of `life` has learnt of its eviction, in the words `error`."""
        own = life.own & ~life.doubtful
        count = re.search(r"any of its (\d+) (publications|messages)", error.replace(",", ""))
        if count is not None and int(count[1]) >= own.bit_count() and self._system != "locamu":
            # TCB keeps no message that all their own members had.
            own = own & ~self._oracle.gaps.not_retained_by(life) if self._system == "vcube-ps" else 0
        self._owed[life] = own

    def judge_given_back(self, life: Life) -> None:
        """Fail unless `life`, which has given way to another group, has got all its messages back by now."""
        self._oracle.counts["members that gave way"] += 1
        if untold := self._owed[life] & ~self._reported:
            self._oracle.fail("lost", f"{life.identity} was not told that it has lost {self._oracle.describe(untold)}")

    def life_ended(self, life: Life, held: int) -> None:
        """Record the end of `life`, which may have had the messages `held`."""
        if life in self._owed:
            held = held & ~life.own if self._system == "locamu" else 0
        self._died_with_a_holder |= held & (1 << len(self._oracle.messages)) - 1

    def disk_lost(self, name: str) -> None:
        """Record that the journal of the member `name` is gone, with the reports that it may still have owed."""
        self._owed = {life: own for life, own in self._owed.items() if life.name != name}

    def unreported(self) -> int:
        """Return the messages of evicted senders that must still arrive."""
        return sum(self._owed.values()) & ~self._reported & ~self._died_with_a_holder
