"""This module gives a replica the time of day, so that one wrong clock harms no other member's data.

The runtime measures the other members' clocks. Each machine has one vote, since its workers share a clock. If all
members are on one machine by their names, each member has one.

Example: paris, tokyo and lima are members, and the clock of lima is an hour ahead. Lima reads -3,600 s for both others.
Two of three agree, so lima takes an hour off its time, for its writes and its deadlines. Paris reads 0 and +3,600 s,
and belongs to the majority itself. Without tokyo there is no majority. Each then keeps its own time, and expired
entries are removed only by the earlier one.

A member that is partitioned keeps the majority's time, unless it has restarted or its clock has stepped since. It then
uses its own time, and leaves the removal of expired entries to the others. A member that is ahead does not change how
later conflicts among the others are decided, except for a batch that also edits a text, a sequence or a cell's string
or float: that ranks after every write that its replica has seen.
"""

from statistics import median_low

from causalcast.datatypes.hosting.machines import voters_of
from causalcast.runtime import Group
from causalcast.runtime.api.internals import GroupInternals
from causalcast.runtime.limits import CLOCK_TOLERANCE_S
from causalcast.support.printable import logger_named

_log = logger_named("causalcast.datatypes")


class GroupClock:
    """The time at one member that has entered its group. Reading it costs O(1), and O(members) after a measurement."""

    def __init__(self, group: Group) -> None:
        self._group = group
        self._clocks = GroupInternals(group).clocks
        self._revision = -1
        """The revision of the measurements from which `_correction_us` was computed."""
        self._correction_us = 0

    def now_us(self) -> int:
        """Return the time of day in microseconds: by this member's clock, unless a majority agrees on another time."""
        now_ns = self._clocks.notice_step()
        if self._revision != self._clocks.revision:
            self._correct()
        return now_ns // 1000 + self._correction_us

    def earliest_s(self) -> float | None:
        """Return a time in seconds that the majority's clocks have all reached, or without a majority all known clocks.

        Returns `None` if there are other voters and none was measured: this member's clock may then be the wrong one.
        """
        now_s = self._clocks.notice_step() / 1e9
        votes, voters = self._votes()
        if len(votes) == 1 < voters:
            return None
        return now_s + min(_majority(votes, voters) or votes)

    def _correct(self) -> None:
        self._revision = self._clocks.revision
        offset_s = median_low(_majority(*self._votes()) or [0.0])
        is_wrong = abs(offset_s) > CLOCK_TOLERANCE_S
        if is_wrong and not self._correction_us:
            _log.warning(
                "the clock of %s is %.0f s %s that of most members, whose time it now uses; set this machine's clock",
                self._group.name,
                abs(offset_s),
                "behind" if offset_s > 0 else "ahead of",
            )
        self._correction_us = round(offset_s * 1e6) if is_wrong else 0

    def _votes(self) -> tuple[list[float], int]:
        """Return the offset of each voter that was measured, this one's 0 included, and the number of all voters."""
        voters = voters_of({*self._group.members, self._group.identity})
        votes = {voters[peer]: offset for peer, offset in self._clocks.offsets.items() if peer in voters}
        votes[voters[self._group.identity]] = 0.0
        return list(votes.values()), len(set(voters.values()))


def _majority(votes: list[float], voters: int) -> list[float]:
    """Return the offsets that agree with the median, if they are those of more than half of the `voters`."""
    middle = median_low(votes)
    agreeing = [offset for offset in votes if abs(offset - middle) <= CLOCK_TOLERANCE_S]
    return agreeing if 2 * len(agreeing) > voters else []
