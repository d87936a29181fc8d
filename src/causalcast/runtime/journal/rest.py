"""This module detects when a member becomes idle after much writing, so that its journal can release disk space.

The file shrinks once more than half of it is free space. That happens above 64 MiB after a snapshot, and above 1 MiB
at `close` or when a member that was busy has been idle for 5 s with no member unreachable. Without space for a copy of
the data, the file keeps its size.
"""

from causalcast.runtime.limits import BUSY_BYTES, IDLE_LOG_BYTES, REST_S


class IdleDetector:
    """Detects the idle time after a burst of writes or a peer's outage, when a journal can release its free pages."""

    def __init__(self) -> None:
        self._logged = 0
        self._written = 0
        """The bytes that were logged since the journal last released its free space."""
        self._quiet_since: float | None = None

    def has_begun(self, logged: int, now: float, *, keeps_backlog: bool) -> bool:
        """Return true once in each idle period that follows heavy writing, when the journal should release free space.

        Call this at every tick. `logged` is the number of bytes logged since the last snapshot.
        """
        grown = logged - self._logged if logged >= self._logged else logged
        self._logged = logged
        self._written += grown
        if keeps_backlog or grown >= IDLE_LOG_BYTES or self._quiet_since is None:
            self._quiet_since = now
        if self._written < BUSY_BYTES or now - self._quiet_since < REST_S:
            return False
        self._written = 0
        return True
