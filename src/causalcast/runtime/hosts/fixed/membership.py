"""The membership of a fixed group is the list of `peers`. A member that has left or lost its state cannot return.

This part has no state: a member counts for as long as its link has not ended.
"""

from collections.abc import Collection
from typing import override

from causalcast.model import EvictedError, ProcessId
from causalcast.model.roster import member_name
from causalcast.protocols.vcube.state import CubeStack
from causalcast.runtime.hosts.durable.membership import DurableMembership
from causalcast.runtime.transport.address import Address


class FixedMembership(DurableMembership):
    """The membership of one member of a fixed group."""

    @property
    @override
    def counted(self) -> Collection[ProcessId]:
        return [peer for peer, link in self._host.links.items() if not link.departed]

    @override
    def address_of(self, peer: ProcessId) -> Address | None:
        return self._host.settings.peers.get(member_name(peer))

    @override
    def eviction(self) -> EvictedError:
        stack = self._host.stack
        if isinstance(stack, CubeStack):
            advice = (
                f"a group of {stack.name!r} readmits a member only with its latest journal, and only before it is "
                "evicted: start all members afresh, or use 'tcb-dynamic' or 'pc', which need neither"
            )
        elif stack.recovers:
            advice = (
                "a static group cannot readmit the member: start it with its latest journal, or restart all members "
                "without journals, on the default stack if members are to come back by themselves"
            )
        else:
            advice = (
                f"a group of {stack.name!r} cannot readmit a member: stop all members, then start them again, or use "
                "'tcb-dynamic' or 'pc', whose members can be restarted one by one"
            )
        return EvictedError(f"{self.ending}; {advice}")
