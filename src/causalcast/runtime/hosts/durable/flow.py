"""Flow control over durable links has two bounds: each link's resend buffer, and the number of unstable messages.

The host adds a link to `full` when a push reaches the link's bound, calls `spend` after each broadcast, and calls
`drop_failed_links` and `forget_drained` after each input while a link is full. The allowance never exceeds the true
send window, so `has_room` needs to count only when the allowance is used up.
"""

from typing import override

from causalcast.runtime.hosts.durable.host import DurableHost
from causalcast.runtime.hosts.roles.flow import FlowControl
from causalcast.runtime.limits import UNSTABLE_MESSAGES
from causalcast.runtime.links.link import DurableLink


class DurableFlow(FlowControl):
    """The send window of a host with durable links."""

    _host: DurableHost

    def __init__(self, host: DurableHost) -> None:
        super().__init__(host)
        self.full: set[DurableLink] = set()
        """The links whose resend buffer is full. Broadcasts wait while this set is not empty."""
        self.allowance = 0
        """How many more broadcasts fit the send window even if nothing becomes stable. It is a cache for `has_room`."""

    @override
    def has_room(self) -> bool:
        """Return whether a broadcast may be sent now."""
        return not self.full and (self.allowance > 0 or self.renew_allowance())

    def renew_allowance(self) -> bool:
        """Recompute how many broadcasts fit the send window, and return whether any does."""
        self.allowance = UNSTABLE_MESSAGES - self._host.process.unstable
        return self.allowance > 0

    @property
    @override
    def obstacle(self) -> str:
        """A description of what blocks broadcasts: missing acknowledgements, or too many unstable messages."""
        if self.full:
            return f"{', '.join(sorted(link.peer for link in self.full))} to acknowledge"
        return f"own messages to become stable ({self._host.process.unstable} are not)"

    def on_no_room(self) -> None:
        """React to a broadcast that has filled the send window. Subclasses may stop waiting for failed members here."""

    def spend(self) -> None:
        """Charge a message that was just sent to the send window."""
        self.allowance -= 1
        if self.full or self.allowance <= 0:
            self.on_no_room()

    def drop_failed_links(self) -> None:
        """Stop blocking broadcasts on full links to failed peers. By default, every full link keeps blocking them."""

    def forget_drained(self) -> None:
        """Stop blocking broadcasts on the links whose resend buffer is no longer full."""
        self.full = {link for link in self.full if link.full}

    def find_full_links(self) -> None:
        """Block broadcasts on the links whose resend buffer is full after a journal replay."""
        self.full = {link for link in self._host.links.values() if link.full}
