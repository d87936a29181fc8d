"""TCB's liveness reports what the `reachability` package has found out, in the terms that all protocols share.

A peer is reachable over its own link or through a relay. Its lag counts the messages that its application has not
consumed, which the protocol's ledger knows, and not the frames in its link. This role has no state of its own.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping
from typing import TYPE_CHECKING, override

from msgspec.structs import replace

from causalcast.model import MembershipChanged, ProcessId, Tag
from causalcast.runtime.hosts.durable.liveness import DurableLiveness
from causalcast.runtime.hosts.lag_watch import Unacknowledged
from causalcast.runtime.hosts.tcb.reachability.link_report import described
from causalcast.runtime.transport.endpoint import LinkState, with_frames
from causalcast.runtime.transport.health import LinkHealth

if TYPE_CHECKING:
    from causalcast.runtime.hosts.tcb.host import TCBHost


class TCBLiveness(DurableLiveness):
    """The liveness of the peers of a TCB member."""

    _host: TCBHost

    @property
    def needs_no_majority(self) -> bool:
        """Whether this member is a bus, and no other member has a journal or a state."""
        return self._host.reachability.needs_no_majority

    @override
    def link_states(self) -> tuple[LinkState, ...]:
        self._host.grants.end()
        self._host.outgoing.push()
        return super().link_states()

    @override
    def _raw_link_states(self) -> tuple[LinkState, ...]:
        host = self._host
        sizes = host.protocol.backlog_sizes()
        batched, _ = host.grants.unsent()
        links = (with_frames(each, *host.outgoing.unqueued(each.peer)) for each in host.mesh.states())
        return tuple(described(each, host, host.reachability, sizes.get(each.peer, 0), batched) for each in links)

    @override
    def unacknowledged(self, counts: Mapping[type, int]) -> Iterator[Unacknowledged]:
        # Use the protocol's count of each peer's lag. Unlike the link's count, it includes messages that are in the
        # backlog, are relayed, or wait for the peer's application.
        for peer, lag in self._host.protocol.lags().items():
            yield Unacknowledged("own messages", counts[Tag], lag, (peer,))

    @override
    def is_behind_on(self, peer: ProcessId) -> bool:
        host = self._host
        # Check all links, because an acknowledgement also waits for its causal predecessors, which may arrive over any
        # link.
        return any(map(host.mesh.is_behind_on, host.links))

    @override
    def link_health(self, peer: ProcessId) -> LinkHealth:
        health = super().link_health(peer)
        supplier = self._host.reachability.supplier_of(peer)
        return replace(health, relayed_by=supplier) if supplier else health

    @property
    @override
    def suspects(self) -> dict[ProcessId, float]:
        host = self._host
        # Omit former members, because the failure detector's last poll may be older than an eviction.
        return {name: seconds for name, seconds in host.reachability.silent.items() if host.protocol.accepts(name)}

    @property
    @override
    def watched(self) -> Collection[ProcessId]:
        return self._host.protocol.active_members()

    @override
    def relay_of(self, name: ProcessId) -> ProcessId | None:
        return self._host.reachability.supplier_of(name) or None

    @override
    def heard_s(self, name: ProcessId) -> float | None:
        last_heard = self._host.reachability.last_heard
        return last_heard.silence_s(name) if last_heard.was_ever_heard(name) or last_heard.was_relayed(name) else None

    @override
    def announce_suspicions(self, unstarted: Collection[ProcessId] = ()) -> MembershipChanged | None:
        host = self._host
        if self.suspects and host.storage.recorder is None:
            # Count acknowledgements now, because an eviction erases what the suspect has acknowledged.
            host.departure.count_acknowledged()
        return super().announce_suspicions(unstarted)
