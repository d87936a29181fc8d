"""The liveness of VCube-PS reports peers by identity, and leaves out peers that have left or were evicted.

The failure detector is that of fixed members, and works with names. The lag of a peer also counts the publications that
wait in the protocol for a slow subscriber, see `slow_subscribers`. No suspicion is announced before a successor's own
join, which must be its first event.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping
from typing import TYPE_CHECKING, override

from msgspec.structs import replace

from causalcast.model import MembershipChanged, ProcessId
from causalcast.model.roster import member_name
from causalcast.runtime.hosts.fixed.liveness import FixedLiveness
from causalcast.runtime.hosts.lag_watch import Unacknowledged
from causalcast.runtime.hosts.vcube.slow_subscribers import SlowSubscribers
from causalcast.runtime.links.mesh import Mesh
from causalcast.runtime.transport.endpoint import LinkState
from causalcast.runtime.transport.health import LinkHealth

if TYPE_CHECKING:
    from causalcast.runtime.hosts.vcube.host import VCubeHost


class VCubeLiveness(FixedLiveness):
    """The liveness of the peers of a VCube-PS member."""

    _host: VCubeHost

    def __init__(self, host: VCubeHost, mesh: Mesh) -> None:
        super().__init__(host, mesh)
        self._slow_subscribers = SlowSubscribers()

    @override
    def unacknowledged(self, counts: Mapping[type, int]) -> Iterator[Unacknowledged]:
        host = self._host
        for each in super().unacknowledged(counts):
            yield each._replace(peers=tuple(map(host.membership.identity_of, each.peers)))
        yield from self._slow_subscribers.unacknowledged(host.pubsub, host.membership.identity_of)

    @override
    def probe_laggards(self) -> None:
        self._slow_subscribers.probe(self._host.pubsub, self._host.mesh)

    @override
    def is_behind_on(self, peer: ProcessId) -> bool:
        return super().is_behind_on(member_name(peer))

    @override
    def _suspicion_changed(self, peer: ProcessId) -> None:
        host = self._host
        super()._suspicion_changed(peer)
        host.gossip.review_soon()
        if peer not in self.detector.silent:
            host.departure.note_return(peer)

    @override
    def announce_suspicions(self, unstarted: Collection[ProcessId] = ()) -> MembershipChanged | None:
        host = self._host
        # Announce nothing yet if this process may replace an earlier member of its name, since its own join must be its
        # first event.
        is_entering = host.membership.claim is not None or host.pubsub.is_joining
        return None if is_entering or host.membership.is_evicted else super().announce_suspicions(unstarted)

    @property
    @override
    def watched(self) -> Collection[ProcessId]:
        host = self._host
        # A suspected peer may answer on a connection that ends at once. Keep watching the peer, so that the application
        # is still told of the peer's return.
        announced = self.peers.announced.intersection(host.membership.identities(host.links))
        return announced.union(host.membership.identities(super().watched))

    @property
    @override
    def suspects(self) -> dict[ProcessId, float]:
        return {self._host.membership.identity_of(peer): seconds for peer, seconds in super().suspects.items()}

    @override
    def connected(self) -> list[ProcessId]:
        return self._host.membership.identities(super().connected())

    @override
    def is_connected(self, name: ProcessId) -> bool:
        return super().is_connected(self._host.membership.name_of(name))

    @override
    def refusal(self, name: ProcessId) -> str:
        return super().refusal(self._host.membership.name_of(name))

    @override
    def heard_s(self, name: ProcessId) -> float | None:
        return super().heard_s(self._host.membership.name_of(name))

    @override
    def link_health(self, peer: ProcessId) -> LinkHealth:
        return super().link_health(self._host.membership.name_of(peer))

    @override
    def _raw_link_states(self) -> tuple[LinkState, ...]:
        host = self._host
        states = (state for state in super()._raw_link_states() if not host.links[state.peer].fate)
        return tuple(replace(state, peer=host.membership.identity_of(state.peer)) for state in states)

    @property
    def listeners(self) -> list[ProcessId]:
        """The connected peers that read this host's messages."""
        return [peer for peer, link in self._host.links.items() if link.connected]

    def forget_silence(self, peer: ProcessId) -> None:
        """Forget the suspicion of an incarnation of `peer` that has ended."""
        self.detector.silent.pop(peer, None)
        self._host.detours.forget(peer)
        self._unstarted.discard(peer)
        # An ended incarnation is never announced as reachable again. If it stayed listed as silent, the next
        # incarnation of its name would be watched even without a connection.
        self.peers.announced.discard(self._host.membership.identity_of(peer))

    @override
    def knows_who_is_there(self) -> bool:
        # A link to an evicted peer can reopen, so an eviction does no harm even if this member is in the minority
        # partition.
        return True
