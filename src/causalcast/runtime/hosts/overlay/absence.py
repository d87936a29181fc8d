"""A member of an overlay notices that it has been away, so that it does not bring old messages back as new ones.

Members forget an origin that has been silent for ten minutes, if there are many such origins. That is safe only if no
copy of a message is older than those ten minutes. A process that was frozen or asleep has skipped the timers that
expire its messages. It also has unread messages in its sockets, and so has a process whose application was stuck. After
`ABSENCE_S` the host therefore discards both the unexpired messages and the unread ones. Its neighbours then send what
it lacks, or tell it of the gap.

The monotonic clock stands still while a laptop sleeps, and the time of day may be set back. So either clock can show
an absence. A time of day that is set forward costs one reconnection.
"""

import asyncio
import time
from collections.abc import Callable

from causalcast.runtime.limits import ABSENCE_S


class AbsenceWatch:
    """Detects that this process was suspended or did not read its links for more than `ABSENCE_S`."""

    def __init__(self, is_reading: Callable[[], bool], on_absence: Callable[[float], None]) -> None:
        """`on_absence` gets the seconds for which this process was paused, before it reads from a link again."""
        self._is_reading = is_reading
        self._on_absence = on_absence
        self._monotonic = time.monotonic()
        self._time_of_day = time.time()
        self._timer: asyncio.TimerHandle | None = None

    def start(self) -> None:
        """Check now and periodically whether this process was paused, since an idle member has no reads to check."""
        self._timer = asyncio.get_running_loop().call_later(ABSENCE_S / 3, self.start)
        self.was_away(is_reading=self._is_reading())

    def stop(self) -> None:
        """Stop the periodic check for a pause of this process."""
        if self._timer is not None:
            self._timer.cancel()

    def was_away(self, *, is_reading: bool = True) -> bool:
        """Return whether this process has just resumed after over `ABSENCE_S`. Call this before handling any input."""
        monotonic = time.monotonic()
        time_of_day = time.time()
        seconds = max(monotonic - self._monotonic, time_of_day - self._time_of_day)
        if is_reading or seconds > ABSENCE_S:
            self._monotonic = monotonic
            self._time_of_day = time_of_day
        if seconds > ABSENCE_S:
            self._on_absence(seconds)
        return seconds > ABSENCE_S
