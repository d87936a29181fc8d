"""`Suspects` notices that members have terminated behind a partition, so that their last messages never arrive.

A suspected member may go on publishing. If it returns, it brings its messages or announces their loss. If a new process
with its name (a successor) appears instead, nobody may be left to do either. But a rebooted machine or a killed
container is indistinguishable from that. So the successor causes a gap only if the outage had the signs of a partition:

1. Members on at least two hosts were suspected within `TOGETHER_S` of each other.
2. None of these members was heard again, has left, or had a port that refused connections. When a partition heals, the
   successor may be the first to be heard, so the others have `RETURN_S` more.
3. They were at least as many as the members that this bus still reached, itself included.
4. The successor is first heard more than `RESTART_S` after the suspicion.

A member of an overlay watches only its neighbours. When it loses the last one, it also *presumes* the other members
that it knows of to be unreachable, until it meets any process that was running at that time.

For example, a subscriber is unreachable for a minute, while the other two members publish, flush and are deployed. It
gets a gap soon after it meets the first successor. If two of ten members are killed and restarted, nobody gets one.

This class is pure. `tests/runtime/bus/test_suspects.py` checks it on all small fleets.
"""

from typing import Final, NamedTuple

from causalcast.runtime.limits import HANDSHAKE_S, SESSIONS

TOGETHER_S: Final = 15.0
"""The longest time between the suspicions of two members for which they count as lost in one network partition."""
RESTART_S: Final = HANDSHAKE_S
"""A peer that restarts within this time of being suspected is assumed to have lost no messages.

Its new process may have bound the port before any probe could find the port closed.
"""
RETURN_S: Final = 2 * HANDSHAKE_S
"""The time from a restarted peer's handshake until the bus decides whether to report lost messages (a gap).

A hung connection attempt is retried within this time. No message that arrives meanwhile depends on a lost message,
since its sender would have the lost message or would announce the loss.
"""
KNOWN_NAMES: Final = SESSIONS
"""The most member names whose process id is remembered, and the most suspected members. The latest are kept."""


class _Suspect(NamedTuple):
    since: float
    host: str
    partition_size: int
    """How many members the bus still reached, itself included, after it lost contact with the suspected member.

    Other members that became unreachable at about the same time are not counted.
    """
    is_presumed: bool


class Suspects:
    """The members that a bus cannot reach and that are not known to have terminated, by name. Times are in seconds."""

    def __init__(self) -> None:
        self._processes: dict[str, int] = {}
        """For each member name, the id of the bus process that last sent a handshake under it."""
        self._suspects: dict[str, _Suspect] = {}
        self._replaced: dict[str, _Suspect] = {}
        """The suspected members that a new process has replaced, until the bus decides whether messages were lost."""

    def suspect(self, name: str, host: str, partition_size: int, now: float, *, is_presumed: bool = False) -> None:
        """Suspect the unreachable member `name` on `host`. `partition_size` members are still reachable."""
        self._suspects.setdefault(name, _Suspect(now, host, partition_size, is_presumed))
        _trim(self._suspects)
        for other, each in _together_with(now, self._suspects).items():
            self._suspects[other] = each._replace(partition_size=min(each.partition_size, partition_size))

    def acquit(self, name: str) -> None:
        """Stop suspecting a member, because it has reconnected, has left, or its port has refused a connection."""
        self._suspects.pop(name, None)

    def acquit_all(self) -> None:
        """Forget all suspected members, because subscribers are told of lost messages for another reason."""
        self._suspects.clear()
        self._replaced.clear()

    def meet(self, name: str, process: int, started_at: float, now: float) -> bool:
        """Record a handshake from the bus with the id `process`, under the member name `name`.

        Return whether `is_lost` must check after `RETURN_S` if the name's previous process has lost messages.
        """
        known = self._processes.pop(name, None)
        self._processes[name] = process
        _trim(self._processes)
        found = self._suspects.pop(name, None)
        self._suspects = {
            other: each for other, each in self._suspects.items() if not (each.is_presumed and started_at < each.since)
        }
        if found is None or now - found.since <= RESTART_S:
            return False
        if known == process or (known is None and started_at < found.since):  # the suspected process itself is back
            return False
        self._replaced.setdefault(name, found)
        _trim(self._replaced)
        return True

    def is_lost(self, name: str) -> bool:
        """Return whether the previous process of the member `name` may have lost messages that subscribers need."""
        if (found := self._replaced.pop(name, None)) is None:
            return False
        silent = _together_with(found.since, self._suspects)
        replaced = _together_with(found.since, self._replaced)
        together = (silent | replaced | {name: found}).values()
        if len({each.host for each in together}) == 1 or len(together) < found.partition_size:
            return False
        # One gap covers all members that were suspected together.
        for table, others in (self._suspects, silent), (self._replaced, replaced):
            for other in others:
                del table[other]
        return True


def _together_with(since: float, table: dict[str, _Suspect]) -> dict[str, _Suspect]:
    return {name: each for name, each in table.items() if abs(each.since - since) <= TOGETHER_S}


def _trim[T](table: dict[str, T]) -> None:
    if len(table) > KNOWN_NAMES:
        del table[next(iter(table))]
