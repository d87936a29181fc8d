"""This module notices when a member has come to rest after much writing, so that its journal can give space back.

The file shrinks once more than half of it is free space. That happens above 64 MiB after a snapshot, and above 1 MiB
at `close` or when a member that was busy has been idle for 5 s with no member absent. Without space for a copy of the
data, the file keeps its size.
"""

from __future__ import annotations

from causalcast.runtime.limits import BUSY_BYTES, IDLE_LOG_BYTES, REST_S


class Rest:
    """A journal keeps spare pages for the next writes. After a burst or an absence it would keep them for ever."""

    def __init__(self) -> None:
        self._logged = 0
        self._written = 0
        """Bytes that were logged since the last rest."""
        self._quiet_since: float | None = None

    def has_begun(self, logged: int, now: float, *, keeps_backlog: bool) -> bool:
        """Return true once for each rest. Call it at every tick, with `Journal.logged`, which a snapshot resets."""
        grown = logged - self._logged if logged >= self._logged else logged
        self._logged = logged
        self._written += grown
        if keeps_backlog or grown >= IDLE_LOG_BYTES or self._quiet_since is None:
            self._quiet_since = now
        if self._written < BUSY_BYTES or now - self._quiet_since < REST_S:
            return False
        self._written = 0
        return True
