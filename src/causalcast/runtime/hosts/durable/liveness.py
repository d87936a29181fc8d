"""The facts about peers that follow from durable links alone: connections, refusals and unacknowledged frames.

Subclasses add a failure detector, and call `announce_suspicions` when its verdicts change. The resulting event is
recorded as an input, because no failure detector runs during a replay.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping
from typing import TYPE_CHECKING, override

from causalcast.model import MembershipChanged, ProcessId
from causalcast.runtime.hosts.lag_watch import Unacknowledged
from causalcast.runtime.hosts.roles.liveness import Liveness
from causalcast.runtime.journal.inputs import Noticed
from causalcast.runtime.transport.health import LinkHealth

if TYPE_CHECKING:
    from causalcast.runtime.hosts.durable.host import DurableHost


class DurableLiveness(Liveness):
    """The liveness of the peers of a host with durable links."""

    _host: DurableHost

    def prepare(self) -> None:
        """Restore the suspicions of a recovered protocol. `DurableHost.start` calls this before it listens."""

    async def start(self) -> None:
        """Start a failure detector that runs from the moment at which the host listens."""

    def stop(self) -> None:
        """Stop the failure detector, and any other work that `prepare` and `start` have begun."""

    @override
    def unacknowledged(self, counts: Mapping[type, int]) -> Iterator[Unacknowledged]:
        for peer, link in self._host.links.items():
            if link.unacknowledged:
                yield Unacknowledged(link, link.next_number, link.unacknowledged, (peer,))

    @override
    def is_behind_on(self, peer: ProcessId) -> bool:
        return self._host.mesh.is_behind_on(peer)

    @override
    def connected(self) -> list[ProcessId]:
        return sorted([peer for peer, link in self._host.links.items() if link.connected])

    @property
    @override
    def watched(self) -> Collection[ProcessId]:
        return self._host.links

    @override
    def refusal(self, name: ProcessId) -> str:
        return self._host.mesh.refusal(name)

    def announce_suspicions(self, unstarted: Collection[ProcessId] = ()) -> MembershipChanged | None:
        """Queue and return an event for changed suspicions. It is journalled, as a replay has no failure detector."""
        news = self.peers.news(unstarted)
        if news is not None:
            self._host.perform(Noticed(news))
        return news

    @override
    def link_health(self, peer: ProcessId) -> LinkHealth:
        return self._host.mesh.health(peer)
