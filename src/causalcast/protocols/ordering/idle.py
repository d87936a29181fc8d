"""The timer for phantoms, by which an idle member acknowledges messages for causal stability (Younes 2023, 5.4)."""

from typing import Final

from causalcast.protocols.port import Port, Timer

PHANTOM_DELAY_NS: Final = 50_000_000
"""How long an idle member of a small group waits before it sends an explicit acknowledgement (phantom)."""

PHANTOM_SHARE_NS: Final = 10_000_000
"""An idle member's delay before it acknowledges, per group member: at most 100 acknowledgements a second in all."""


def phantom_delay_ns(members: int) -> int:
    """Return how long an idle member waits before it sends a phantom (acknowledgement) in a group of size `members`."""
    return max(PHANTOM_DELAY_NS, members * PHANTOM_SHARE_NS)


def gathering_ns(members: int) -> int:
    """Return the part of the acknowledgement delay that is reserved for a relay to gather all acknowledgements."""
    return phantom_delay_ns(members) // 3


class Idle:
    """Schedules a phantom (acknowledgement) when consumed messages stay unacknowledged by any broadcast for a delay.

    The delay is `PHANTOM_DELAY_NS`, or `PHANTOM_SHARE_NS` for each of the `members`, whichever is longer. It is also
    the shortest time between two phantoms of a member.
    """

    __slots__ = ("_delay_ns", "_gathering_ns", "_port", "_timer", "is_collected", "news")

    def __init__(self, port: Port, timer: str, members: int) -> None:
        self.members(members)
        self._port = port
        self._timer = timer
        self.is_collected = False
        """Whether a relay gathers this process's acknowledgements. They are then sent earlier, to offset the relay."""
        self.news = False
        """Whether a consumed message has yet to be acknowledged.

        The acknowledgement timer is set while this is true.
        """

    def members(self, members: int) -> None:
        """Set the delay before an idle member's acknowledgement (phantom), for a group of size `members`."""
        self._delay_ns = phantom_delay_ns(members)
        self._gathering_ns = gathering_ns(members)

    def took(self) -> None:
        """Record that the application has consumed a message, and start the acknowledgement timer if it is off."""
        if not self.news:
            self.news = True
            head_start_ns = self._gathering_ns if self.is_collected else 0
            self._port.set_timer(self._delay_ns - head_start_ns, self._timer)

    def spoke(self) -> None:
        """Record that a broadcast has acknowledged all consumed messages, and cancel the acknowledgement timer."""
        if self.news:
            self.news = False
            self._port.cancel_timer(self._timer)

    def must_speak(self, timer: Timer) -> bool:
        """Handle a due `timer`, and return whether an acknowledgement (phantom) must be sent now."""
        if timer != self._timer:
            return False
        news = self.news
        self.news = False
        return news

    def restore(self, news: bool) -> None:
        """Restore the state from a snapshot. A pending acknowledgement timer restarts with its full delay."""
        if news:
            self.took()
