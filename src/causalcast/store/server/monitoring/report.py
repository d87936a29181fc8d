"""This module gathers the section `causal` of INFO from the parts of a site."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from causalcast import (
    Group,
    Status,
    member_name,
)
from causalcast.store.engine.info import as_field
from causalcast.store.server.peers.probes import CLOCK_TOLERANCE_MS, Probes

if TYPE_CHECKING:
    from causalcast.store.data.replication.replica import SiteReplica
    from causalcast.store.engine.group.peers import Peers
    from causalcast.store.engine.homes.contention import Contention
    from causalcast.store.engine.homes.placement import Placement
    from causalcast.store.engine.homes.routing import Homes
    from causalcast.store.engine.notifications.pubsub import Outbox
    from causalcast.store.engine.places.directory import PlaceDirectory
    from causalcast.store.engine.places.duties import PlaceDuties
    from causalcast.store.server.peers.membership import SiteMembership
    from causalcast.store.server.peers.readiness import Readiness
    from causalcast.store.server.recovery.lost_writes import LostWrites
    from causalcast.store.server.replication.comparisons import Comparisons
    from causalcast.store.server.replication.lag import Lag
    from causalcast.store.server.replication.receiver import BatchReceiver
    from causalcast.store.server.replication.unsettled_memory import UnsettledMemory


class CausalReport:
    """Reads the parts of one site, and changes nothing."""

    def __init__(
        self,
        group: Group,
        replica: SiteReplica,
        peers: Peers,
        places: PlaceDirectory,
        outbox: Outbox,
        placement: Placement,
        contention: Contention,
        homes: Homes,
        place_duties: PlaceDuties,
        membership: SiteMembership,
        lag: Lag,
        receiver: BatchReceiver,
        probes: Probes,
        readiness: Readiness,
        unsettled: UnsettledMemory,
        comparisons: Comparisons,
        lost: LostWrites,
    ) -> None:
        self._group = group
        self._replica = replica
        self._peers = peers
        self._places = places
        self._outbox = outbox
        self._placement = placement
        self._contention = contention
        self._homes = homes
        self._place_duties = place_duties
        self._membership = membership
        self._lag = lag
        self._receiver = receiver
        self._probes = probes
        self._readiness = readiness
        self._unsettled = unsettled
        self._comparisons = comparisons
        self._lost = lost

    def fields(self) -> dict[str, Any]:
        """Return the fields by their names."""
        status = self._group.status()
        replica = self._replica
        connected = self._membership.connected()
        catch_up = self._readiness.catch_up
        awaited = status.awaited_message
        links = self._links(status, connected)
        return {
            "site": self._peers.own_name,
            "identity": replica.identity,
            "site_address": status.address,
            "store_format": replica.format,
            "sites": len(links) + 1,
            "sites_connected": len(connected) + 1,
            "unready": as_field(self._readiness.unmet),
            "accepts_writes": int(self._group.has_room),
            "isolated": int(status.isolated),
            "unstable_batches": status.unstable,
            "oldest_unstable_seconds": int(self._lag.of(status.unstable, replica.now)[1]),
            "behind_seconds": round(catch_up.behind_s, 3) if catch_up else 0,
            "backlog_bytes": status.backlog_bytes,
            "backlog_limit": self._group.backlog_limit,
            "total_net_repl_input_bytes": status.received_bytes,
            "total_net_repl_output_bytes": status.sent_bytes,
            "total_net_repl_saved_bytes": status.saved_bytes,
            "unsettled_keys": len(replica.keyspace.unsettled),
            "unsettled_bytes": self._unsettled.bytes,
            "unsettled_limit": self._unsettled.limit,
            "clocks_off": sum(abs(link["clock_offset_ms"]) > CLOCK_TOLERANCE_MS for link in links),
            **self._homes.summary(),
            **self._place_duties.summary(),
            "places_behind": max(len(self._places.held_by(awaited[1])), 1) if awaited else 0,
            "places_wait_for": member_name(awaited[0]) if awaited else "",
            "voided_batches": self._receiver.voided,
            "comparisons": self._comparisons.rounds,
            "differing_keys": len({name for _, name in self._comparisons.differences()}),
            "causal_conflict": as_field(status.conflict),
            "causal_exposure": as_field(status.exposure),
            "causal_difference": as_field(status.difference),
            "missing_homes": as_field("; ".join(self._contention.missing_homes())),
            "held_messages": len(self._outbox.delayed),
            "dropped_messages": self._outbox.dropped,
            "lost_commands": self._lost.count,
            "lost_batches": {**self._lost.batches, "given_up_ranges": len(status.given_up)},
            "conflicts": {
                kind: replica.keyspace.conflicts[kind] for kind in ("value", "type", "removal", "lease", "expiry")
            },
            **{f"link{number}": link for number, link in enumerate(links)},
        }

    def _links(self, status: Status, connected: list[str]) -> list[dict[str, Any]]:
        """Return the fields about each other site."""
        batches = {link.peer: link.lag for link in status.links}
        kept = {link.peer: max(link.resend_bytes, link.backlog_bytes) for link in status.links}
        links: list[dict[str, Any]] = []
        for peer in self._membership.others():
            probe = self._probes.last_of.get(member_name(peer))
            writes, seconds = self._lag.of(batches.get(peer, 0), self._replica.now)
            links.append(
                {
                    "site": member_name(peer),
                    "up": int(peer in connected),
                    "lag_writes": writes,
                    "lag_seconds": seconds,
                    "kept_bytes": kept.get(peer, 0),
                    "clock_offset_ms": self._peers.clock_offsets.get(member_name(peer), 0),
                    "newest_format": probe.newest_format if probe else 0,
                    "homes_differ": int(probe is not None and probe.homes != self._placement.flags),
                }
            )
        return links
