"""`Suspects` notices that members have terminated behind a partition, so that their last messages never arrive.

A suspected member may go on publishing. If it returns, its messages come with it, or it announces their loss. If a new
process of its name comes instead, nobody may be left to do either. But a machine that has rebooted looks the same, and
so does a killed container. So the successor causes a gap only if the silence had the marks of a partition:

1. Members on at least two hosts were suspected within `TOGETHER_S` of each other.
2. None of these members was heard again, has left, or had a port that refused connections.
3. They were at least as many as the members that this bus still reached, itself included.
4. The successor is first heard more than `RESTART_S` after the suspicion.

A member of an overlay watches only its neighbours. When it loses the last one, it also *presumes* the other members
that it knows of to be unreachable, until it meets any process that was running at that time.

For example, a subscriber is unreachable for a minute, while the other two members publish, flush and are deployed. It
gets a gap when it meets the first successor. If two of ten members are killed and restarted, nobody gets one.

This class is pure. `tests/runtime/bus/test_suspects.py` checks it on all small fleets.
"""

from __future__ import annotations

from typing import Final, NamedTuple

from causalcast.runtime.limits import HANDSHAKE_S, SESSIONS

TOGETHER_S: Final = 15.0
"""The longest time between the suspicions of two members that fell silent together."""
RESTART_S: Final = HANDSHAKE_S
"""A successor that is heard so soon may have taken the port before a probe could see it refuse."""
KNOWN_NAMES: Final = SESSIONS
"""The most names whose process is remembered, and the most suspects. The latest ones are kept."""


class _Suspect(NamedTuple):
    since: float
    host: str
    partition_size: int
    """How many members this bus still reached, itself included, once all had fallen silent that did so together."""
    is_presumed: bool


class Suspects:
    """The members that one bus has lost without evidence of their end, by name. Times are in seconds."""

    def __init__(self) -> None:
        self._processes: dict[str, int] = {}
        """The id of the bus that has last sent a hello under each name."""
        self._suspects: dict[str, _Suspect] = {}

    def suspect(self, name: str, host: str, partition_size: int, now: float, *, is_presumed: bool = False) -> None:
        """Note that a member on `host` has fallen silent, and that `partition_size` members remain."""
        self._suspects.setdefault(name, _Suspect(now, host, partition_size, is_presumed))
        _trim(self._suspects)
        for other, each in self._together_with(now).items():
            self._suspects[other] = each._replace(partition_size=min(each.partition_size, partition_size))

    def acquit(self, name: str) -> None:
        """Note that a member was heard again or has left, or that its port has refused a connection."""
        self._suspects.pop(name, None)

    def acquit_all(self) -> None:
        """Forget all suspects, because the subscriptions get a gap for another reason."""
        self._suspects.clear()

    def meet(self, name: str, process: int, started_at: float, now: float) -> bool:
        """Note the hello of the bus `process`, and return whether the subscriptions must get a gap."""
        known = self._processes.pop(name, None)
        self._processes[name] = process
        _trim(self._processes)
        found = self._suspects.pop(name, None)
        self._suspects = {
            other: each for other, each in self._suspects.items() if not (each.is_presumed and started_at < each.since)
        }
        if found is None or now - found.since <= RESTART_S:
            return False
        if known == process or (known is None and started_at < found.since):  # it is no successor
            return False
        others = self._together_with(found.since)
        together = (found, *others.values())
        if len({each.host for each in together}) == 1 or len(together) < found.partition_size:
            return False
        for other in others:  # one gap stands for them all
            del self._suspects[other]
        return True

    def _together_with(self, since: float) -> dict[str, _Suspect]:
        return {name: each for name, each in self._suspects.items() if abs(each.since - since) <= TOGETHER_S}


def _trim[T](table: dict[str, T]) -> None:
    if len(table) > KNOWN_NAMES:
        del table[next(iter(table))]
