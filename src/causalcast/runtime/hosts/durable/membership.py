"""The membership logic of all hosts with durable links, which handles a member that has lost state.

The mesh calls `outdated` when a peer refuses this process because it has lost state. The launcher calls `first_hello`
to find out whether the peers of an old journal run a compatible release.
"""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING

from causalcast.model import ProcessId
from causalcast.runtime.hosts.roles.membership import Membership
from causalcast.runtime.limits import REDIAL_MOST_S
from causalcast.runtime.transport.versions import OLDEST_RELEASE

if TYPE_CHECKING:
    from causalcast.runtime.hosts.durable.host import DurableHost


class DurableMembership(Membership):
    """The membership of a host with durable links."""

    _host: DurableHost

    async def first_hello(self) -> None:
        """Wait until any member's handshake is accepted, or for as long as a running member would take to redial."""
        host = self._host
        await host.until(lambda: self.is_evicted or host.mesh.versions.has_accepted_member, 1.5 * REDIAL_MOST_S)

    @property
    def may_have_old_peers(self) -> bool:
        """Whether the journal has peers, and was last written by a release too old to connect to this release."""
        host = self._host
        has_run = host.storage.recorder is not None and host.storage.recorder.journal.generation > 1
        return has_run and bool(host.links) and host.replay.release < OLDEST_RELEASE

    def outdated(self, peer: ProcessId, reason: str) -> None:
        """Treat this member as evicted, because `peer` has seen a later state of it than it has now."""
        host = self._host
        if not self.is_evicted:
            self.is_evicted = True
            self.ending = reason
            host.log(logging.ERROR, str(self.eviction()))
            host.inbox.on_arrival()
            host.notify()
