"""`AnnouncingBus` keeps the announcements of named channels from delaying a close, and from causing its warnings.

A bus that closes waits for an acknowledgement of all that it has published, and warns if a member may lack a message.
But the application has sent no announcement, and the others also notice the end of a receiver by its link or its lease.
The exception is a withdrawal that names an heir: the jobs under way are lost without it, so the bus waits for it.
"""

from __future__ import annotations

import math
from typing import Final

from causalcast.runtime.bus.workers import WorkerBus
from causalcast.web.named_channels import names_an_heir

ANNOUNCEMENTS: Final = "channels-receivers"
"""The topic of presences and withdrawals. All protocols of a `WorkerBus` keep one causal order across topics."""


class AnnouncingBus(WorkerBus):
    """A `WorkerBus` that one task publishes to, as that of an outbox does."""

    async def publish(self, topic: str, payload: bytes) -> None:
        """See `Bus.publish`. An announcement gives `flush` and `close` nothing to wait for, unless it names an heir."""
        is_dispensable = topic == ANNOUNCEMENTS and not names_an_heir(payload) and self._is_all_acknowledged
        await super().publish(topic, payload)
        if is_dispensable:
            self._published_at = -math.inf

    @property
    def _is_all_acknowledged(self) -> bool:
        """Whether `flush` would return at once."""
        if self._published_at == -math.inf:
            return True
        if self._is_rejoining or self._group.evicted or self._has_reached_nobody:
            return False
        return not self._traffic.member.host.departure.has_unacknowledged

    def _warns_of(self, key: str) -> bool:
        return key != self._table.key_of(ANNOUNCEMENTS)
