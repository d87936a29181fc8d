"""This module tells the application which members have consumed a message, and lets it wait for more members.

`Group.holders`, `replicated`, `disks` and `stored` call it. It owns the `requests` for prompt acknowledgements and the
`waiters`. The counts come from the protocol, so nothing here is journalled or replayed.
"""

from __future__ import annotations

from collections.abc import Awaitable
from typing import TYPE_CHECKING

from causalcast.model import ProcessId, Tag
from causalcast.model.roster import member_name
from causalcast.runtime.hosts.tcb.ack_requests import AckRequests
from causalcast.runtime.hosts.tcb.ack_waiters import AckWaiters
from causalcast.runtime.transport.identity import is_expected_back

if TYPE_CHECKING:
    from causalcast.runtime.hosts.tcb.host import TCBHost


class TCBAcknowledgements:
    """Tracks which members have acknowledged a message on TCB, and lets the application wait for more."""

    def __init__(self, host: TCBHost) -> None:
        self._host = host
        self.requests = AckRequests(host, change=host.change, hurry=host.storage.hurry)
        self.waiters = AckWaiters(host, self.requests, change=host.change)
        self.has_waiters = False
        """Whether callers waited for acknowledgements at the last tick."""

    def count_receivers(self, tag: Tag) -> int:
        host = self._host
        host.grants.end()
        # Count names, not identities: a member that has lost its state has two identities until the first is evicted.
        return len(set(map(member_name, host.protocol.multicast.acknowledged_by(tag))))

    def watch(self, tag: Tag) -> None:
        host = self._host
        if host.mesh.defers and host.settings.stable:
            host.mesh.stop_deferring()
            self.requests.ask(tag.origin, tag.counter)

    def request(self, tag: Tag, *, more_follow: bool) -> None:
        self.requests.ask(tag.origin, tag.counter, more_follow=more_follow)

    def change(self, tag: Tag) -> Awaitable[None]:
        # Schedule an early tick, which repeats the acknowledgement request if it was lost.
        self._host.reachability.poll_soon()
        return self.waiters.add(tag.origin, tag.counter)

    def disks(self, tag: Tag | None) -> frozenset[str]:
        host = self._host
        host.grants.end()
        identities = host.membership.members if tag is None else host.protocol.multicast.acknowledged_by(tag)
        return frozenset(member_name(each) for each in identities if self._has_journal(each))

    def _has_journal(self, identity: ProcessId) -> bool:
        host = self._host
        if identity == host.name:
            return host.storage.recorder is not None
        incarnation = host.mesh.book.incarnation(identity)
        return incarnation != 0 and is_expected_back(incarnation)

    def tick(self) -> None:
        """Repeat lost requests, and have all waiters check their conditions again."""
        self.requests.tick()
        self.has_waiters = bool(self.waiters)
        self.waiters.wake_all()
