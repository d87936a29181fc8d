"""`AnnouncingBus` keeps the announcements of named channels from delaying a close, and from causing its warnings.

A bus that closes waits for an acknowledgement of all that it has published, and warns if a member may lack a message.
But the application has sent no announcement, and the others also notice the end of a receiver by its link or its lease.
The exception is a withdrawal that names an heir: the jobs under way are lost without it, so the bus waits for it.
"""

from typing import Final, override

from causalcast.runtime.bus.closing import ClosingRules
from causalcast.runtime.bus.workers import WorkerBus
from causalcast.web.named_channels import names_an_heir

ANNOUNCEMENTS: Final = "channels-receivers"
"""The topic of presences and withdrawals. All protocols of a `WorkerBus` keep one causal order across topics."""


class AnnouncingBus(WorkerBus):
    """A `WorkerBus` that one task publishes to, as that of an outbox does."""

    _closing_rules = ClosingRules(quiet_keys=frozenset({ANNOUNCEMENTS}))

    @override
    def _reset_state(self) -> None:
        super()._reset_state()
        # A gap ends the clients' connections. The next beat replaces a lost announcement, so that is no reason for one.
        self._table.keys_without_gaps = frozenset({ANNOUNCEMENTS})

    @override
    async def publish(self, topic: str, payload: bytes) -> None:
        """See `Bus.publish`. An announcement gives `flush` and `close` nothing to wait for, unless it names an heir."""
        is_dispensable = topic == ANNOUNCEMENTS and not names_an_heir(payload) and self._closing.is_all_acknowledged
        await super().publish(topic, payload)
        if is_dispensable:
            self._closing.waive()
