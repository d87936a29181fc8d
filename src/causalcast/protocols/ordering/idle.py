"""When an idle member speaks of what it has taken, so that others can tell what is stable (Younes 2023, 5.4)."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from causalcast.protocols.port import Port, Timer

PHANTOM_DELAY_NS: Final = 50_000_000
"""How long a member of a small group stays silent about what it has taken."""

PHANTOM_SHARE_NS: Final = 10_000_000
"""How much each member adds to that where it is more: a whole group sends at most 100 phantoms a second."""


def phantom_delay_ns(members: int) -> int:
    """Return how long a member of a group of so many `members` stays silent about what it has taken."""
    return max(PHANTOM_DELAY_NS, members * PHANTOM_SHARE_NS)


def gathering_ns(members: int) -> int:
    """Return the part of `phantom_delay_ns` that is left to a collector, which gathers the phantoms of all."""
    return phantom_delay_ns(members) // 3


class Idle:
    """Asks for a phantom once something has been taken for a time and no broadcast has spoken of it.

    That is `PHANTOM_DELAY_NS`, or `PHANTOM_SHARE_NS` for each of the `members`, whichever is longer. It is also the
    shortest time between two phantoms of a member.
    """

    __slots__ = ("_delay_ns", "_gathering_ns", "_port", "_timer", "is_collected", "news")

    def __init__(self, port: Port, timer: str, members: int) -> None:
        self.members(members)
        self._port = port
        self._timer = timer
        self.is_collected = False
        """Whether phantoms go through a collector. They then leave earlier, by the time that they may wait there."""
        self.news = False
        """Whether something was taken that no broadcast or phantom has acknowledged. The timer is set while this is."""

    def members(self, members: int) -> None:
        """Set the delay for a group of so many `members`."""
        self._delay_ns = phantom_delay_ns(members)
        self._gathering_ns = gathering_ns(members)

    def took(self) -> None:
        """Record that the application has taken a message, and set the timer unless it is set."""
        if not self.news:
            self.news = True
            head_start_ns = self._gathering_ns if self.is_collected else 0
            self._port.set_timer(self._delay_ns - head_start_ns, self._timer)

    def spoke(self) -> None:
        """Record that a broadcast has acknowledged all that was taken, and cancel the timer."""
        if self.news:
            self.news = False
            self._port.cancel_timer(self._timer)

    def must_speak(self, timer: Timer) -> bool:
        """Handle a due `timer`, and return whether a phantom must be sent now."""
        if timer != self._timer:
            return False
        news = self.news
        self.news = False
        return news

    def restore(self, news: bool) -> None:
        """Continue from a snapshot. A timer that was set starts anew."""
        if news:
            self.took()
