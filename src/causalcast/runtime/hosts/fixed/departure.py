"""The departure from a fixed group waits until the links have no unacknowledged frame.

`Group.close` calls it. A member with a journal does not wait, because it sends the rest when it returns. Silent members
are not waited for, unless all are silent.
"""

from typing import override

from causalcast.runtime.hosts.durable.host import DurableHost
from causalcast.runtime.hosts.fixed.liveness import FixedLiveness
from causalcast.runtime.hosts.roles.departure import Departure


class FixedDeparture(Departure):
    """The graceful shutdown of one member of a group with fixed members."""

    _host: DurableHost

    def __init__(self, host: DurableHost, liveness: FixedLiveness) -> None:
        super().__init__(host)
        self._liveness = liveness

    @property
    def settled(self) -> bool:
        """Whether all sent frames are acknowledged, and the process has no timer left that could send more."""
        host = self._host
        links = [link for link in host.links.values() if not link.departed]
        # A member that reaches nobody may itself be partitioned. It waits for all peers then, since nobody else could
        # forward its messages.
        heard = [link for link in links if not self._liveness.is_bypassed(link)]
        return not host.timers.pending and not any(link.unacknowledged for link in heard or links)

    @property
    @override
    def has_unacknowledged(self) -> bool:
        """Whether a message of this member waits in a link, and no peer has acknowledged all frames sent to it."""
        host = self._host
        links = [link for link in host.links.values() if link.incarnation or link.unacknowledged]
        if any(not link.unacknowledged and (link.fate == "left" or not link.departed) for link in links):
            return False
        waiting = (host.decode(body) for link in links for body in link.unacknowledged_bodies())
        identity = host.membership.identity
        return any(carried.origin == identity for each in waiting for carried in each.carries(host.roster))

    @override
    async def finish(self) -> None:
        host = self._host
        if (gossip := self._liveness.gossip) is not None:
            gossip.poll()
        while self.leaves and not host.membership.is_evicted and not self.settled:
            await host.change()
