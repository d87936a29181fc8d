"""A member of an overlay reports the neighbours whose slow links keep making it pause the group's bulk senders.

A backlog comes and goes under a steady load, so the pauses for one neighbour are added up. A member cannot tell which
end of its link is slow. The member on the slow network link is the one that all reports have in common.
"""

import logging
import time
from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

from causalcast.model import ProcessId

REPORTED_AFTER_S: Final = 10.0
"""A neighbour is reported as a bottleneck once its link has paused the senders for this many seconds in total."""
FORGOTTEN_AFTER_S: Final = 30.0
"""A neighbour stops counting as a bottleneck once its link has caused no pause for this many seconds."""


@dataclass(slots=True)
class _Pauses:
    seconds: float = 0.0
    carried_bytes: int = 0
    last_at: float = 0.0

    @property
    def rate(self) -> int:
        return round(self.carried_bytes / self.seconds)


class BottleneckReport:
    """Adds up, for each of a member's links, how long the link's congestion has recently paused the senders."""

    def __init__(self, log: Callable[[int, str], None]) -> None:
        self._log = log
        self._pauses: dict[ProcessId, _Pauses] = {}

    def add(self, peer: ProcessId, seconds: float, carried_bytes: int) -> None:
        """Record that senders were paused for `seconds`, during which the link to `peer` carried `carried_bytes`."""
        self._pauses = self._recent()
        pauses = self._pauses.setdefault(peer, _Pauses())
        was_named = pauses.seconds >= REPORTED_AFTER_S
        pauses.seconds += seconds
        pauses.carried_bytes += carried_bytes
        pauses.last_at = time.monotonic()
        if pauses.seconds >= REPORTED_AFTER_S and not was_named:
            self._log(
                logging.WARNING,
                f"its link to {peer} carries {pauses.rate:,} bytes a second, and paces the group's bulk senders; send "
                "less, or check the network link and the load of the member that all such warnings name",
            )

    def rates(self) -> dict[ProcessId, int]:
        """Return the neighbours that are bottlenecks, each with its link's mean bytes a second during the pauses."""
        return {peer: each.rate for peer, each in self._recent().items() if each.seconds >= REPORTED_AFTER_S}

    def _recent(self) -> dict[ProcessId, _Pauses]:
        now = time.monotonic()
        return {peer: each for peer, each in self._pauses.items() if now - each.last_at < FORGOTTEN_AFTER_S}
