"""The flow control of a fixed group stops waiting for a silent member once that member's resend buffer is full.

The host calls `drop_failed_links` after each input while a link is full. A member that is reachable, or that has never
started, blocks the senders instead, so it loses nothing.
"""

import logging
from typing import override

from causalcast.model import ProcessId
from causalcast.runtime.hosts.durable.flow import DurableFlow
from causalcast.runtime.hosts.durable.host import DurableHost
from causalcast.runtime.hosts.fixed.liveness import FixedLiveness
from causalcast.runtime.links.link import DurableLink


class FixedFlow(DurableFlow):
    """The send window of one member of a fixed group."""

    def __init__(self, host: DurableHost, liveness: FixedLiveness) -> None:
        super().__init__(host)
        self._liveness = liveness

    @override
    def on_no_room(self) -> None:
        if self.full:
            self._host.after_input(None)

    @override
    def drop_failed_links(self) -> None:
        while self.full and (link := self._full_link_of_suspect()) and self._liveness.knows_who_is_there():
            self.full.discard(link)
            self._host.log(logging.WARNING, f"evicts {link.peer}, which is silent: too much data is queued for it")
            self._evict(link.peer)

    def _full_link_of_suspect(self) -> DurableLink | None:
        return next((link for link in self.full if link.full and self._liveness.is_bypassed(link)), None)

    def _evict(self, peer: ProcessId) -> None:
        self._liveness.evict(peer)
