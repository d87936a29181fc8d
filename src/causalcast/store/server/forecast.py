"""This module estimates when a site's backlog will be full, so that an operator learns of it long before."""

import logging
import time
from collections import deque
from typing import Final

from causalcast import Group, member_name
from causalcast.store.server.replication.unsettled_memory import UnsettledMemory
from causalcast.store.server.upkeep import Tick

logger = logging.getLogger("causalcast")

SAMPLE_S: Final = 10.0
SAMPLES: Final = 60
"""The rate of growth is that of the last ten minutes."""
LEAST_SAMPLES: Final = 4
"""A restart of another site is over before there is an estimate."""
LOGGED_S: Final = 24 * 3600, 3600, 600
"""The log warns when the estimate first falls below each of these."""


class BacklogForecast:
    """A `Job` that follows the growth of the backlog, on disk and in memory, while some site is away."""

    def __init__(self, group: Group, unsettled: UnsettledMemory) -> None:
        self._group = group
        self._unsettled = unsettled
        self._samples: deque[tuple[float, int, int]] = deque(maxlen=SAMPLES)
        """Each has a time, the bytes on disk, and the bytes in memory."""
        self._warnings = 0
        """How many of `LOGGED_S` were passed during this absence."""

    def causal_fields(self) -> dict[str, int]:
        """Return the estimate for the section `causal` of INFO."""
        return {"backlog_full_seconds": self._seconds_left()}

    def tick(self, tick: Tick) -> None:
        absent = set(tick.others).difference(tick.connected)
        if not absent:
            self._samples.clear()
            self._warnings = 0
            return
        now = time.monotonic()
        if self._samples and now - self._samples[-1][0] < SAMPLE_S:
            return
        self._samples.append((now, self._group.status().backlog_bytes, self._unsettled.bytes))
        seconds = self._seconds_left()
        if (passed := sum(0 < seconds < each for each in LOGGED_S)) > self._warnings:
            self._warnings = passed
            logger.warning(
                "the backlog for %s will be full in about %d minutes, and %s will then refuse writes",
                ", ".join(sorted(map(member_name, absent))),
                round(seconds / 60),
                self._group.name,
            )

    def is_idle(self) -> bool:
        return True

    def _seconds_left(self) -> int:
        """Return the time until the first of the two limits is reached; 0 if neither is being approached."""
        if len(self._samples) < LEAST_SAMPLES:
            return 0
        began, *first = self._samples[0]
        ended, *last = self._samples[-1]
        limits = self._group.backlog_limit, self._unsettled.limit
        times = [
            max(limit - used, 0) / (used - before) * (ended - began)
            for before, used, limit in zip(first, last, limits, strict=True)
            if used > before
        ]
        return max(round(min(times)), 1) if times else 0
