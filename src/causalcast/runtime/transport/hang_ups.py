"""`HangUps` remembers the peers that have ended their connection after all frames for them were written.

Such a peer has most likely ended, as a process that is killed does. It will confirm nothing any more, and may well
have had those frames. So a bus neither waits for it nor reports a loss.

A proxy that restarts ends connections too. So a hang-up counts only once the link has had `RECONNECT_S` to come back.
"""

from __future__ import annotations

import time
from typing import TYPE_CHECKING, Final

from causalcast.runtime.transport.frames import HungUpError

if TYPE_CHECKING:
    from collections.abc import Callable

    from causalcast.model import ProcessId
    from causalcast.runtime.transport.frames import LinkError

RECONNECT_S: Final = 0.5
"""A link whose peer still runs is up again within this time after a reset."""
HANG_UPS: Final = 256
"""So many hang-ups are remembered, the latest ones. Any other peer counts as silent."""


class HangUps:
    """The latest hang-ups at one member."""

    def __init__(self) -> None:
        self.withholds: Callable[[ProcessId], bool] = lambda _: True
        """Whether the host has own messages for a peer that are not in its link yet. Without it, nothing is noted."""
        self._times: dict[ProcessId, float] = {}

    def ended(self, peer: ProcessId, error: LinkError, *, unsent: int) -> None:
        """Take note that an open connection to `peer` has ended, while `unsent` frames waited to be written."""
        self._times.pop(peer, None)
        if isinstance(error, HungUpError) and not unsent and not self.withholds(peer):
            self._times[peer] = time.monotonic() - error.age_s
            if len(self._times) > HANG_UPS:
                del self._times[next(iter(self._times))]

    def reconnected(self, peer: ProcessId) -> None:
        """Forget the hang-up of a peer that is back."""
        self._times.pop(peer, None)

    def since(self, moment: float) -> set[ProcessId]:
        """Return the peers that were sent all messages up to a `moment` of `time.monotonic`, and have hung up since."""
        settled = time.monotonic() - RECONNECT_S
        return {peer for peer, at in self._times.items() if moment < at <= settled}
