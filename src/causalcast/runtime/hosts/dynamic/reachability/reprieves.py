"""While a partition heals, a member suspends its votes, since those that are still silent may be about to return.

For example, a, b and c are each cut off for longer than the grace period, and each votes against the other two. When a
and b meet, they are a majority against c, whose links come up a second later. So b's return gives c a reprieve at a.

Each name postpones a vote against a member only once during that member's silence. So members that come and go all the
time delay the eviction of a dead one by at most one reprieve each. The module has no input or output.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Collection

    from causalcast.model import ProcessId


class Reprieves:
    """The silent members against which this member does not vote yet. It keeps O(members) names for each."""

    def __init__(self, seconds: float) -> None:
        """A reprieve lasts for so many `seconds`."""
        self._seconds = seconds
        self._until: dict[ProcessId, float] = {}
        self._postponed_by: dict[ProcessId, set[str]] = {}

    def __contains__(self, member: ProcessId) -> bool:
        return member in self._until

    def grant(self, member: ProcessId, now: float) -> None:
        """Begin a reprieve for `member`, or renew it."""
        self._until[member] = now + self._seconds

    def postpone(self, member: ProcessId, returned: str, now: float) -> None:
        """Grant `member` a reprieve from a vote that is due, unless the name `returned` has caused one before."""
        names = self._postponed_by.setdefault(member, set())
        if returned not in names:
            names.add(returned)
            self.grant(member, now)

    def expire(self, silent: Collection[ProcessId], now: float) -> None:
        """End the reprieves whose time is up, and forget the members that are no longer `silent`."""
        self._until = {member: until for member, until in self._until.items() if member in silent and until > now}
        self._postponed_by = {member: names for member, names in self._postponed_by.items() if member in silent}
