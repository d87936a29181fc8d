"""This module tells an operator what another member lacks, and why."""

from __future__ import annotations

from typing import TYPE_CHECKING

from msgspec.structs import replace

from causalcast.model import ProcessId
from causalcast.runtime.hosts.tcb.reachability import Reachability
from causalcast.runtime.transport.endpoint import LinkState

if TYPE_CHECKING:
    from causalcast.runtime.hosts.tcb.core import MemberCore


def described(
    link: LinkState, host: MemberCore, reachability: Reachability, backlog_bytes: int, batched: int
) -> LinkState:
    """Return the state of `link` with the peer's backlog, lag and obstacle added. This costs O(members).

    `batched` is the number of own messages in the open batch, which the protocol has not been given yet.
    """
    peer = link.peer
    unsent = batched if host.protocol.listens_to(peer) else 0
    count_writes = host.settings.count_writes
    lacking = {origin: count_writes(origin, *counts) for origin, counts in host.protocol.lacking(peer).items()}
    return replace(
        link,
        backlog_bytes=backlog_bytes,
        lag=host.protocol.lag(peer) + unsent,
        lacks=sum(lacking.values()) + unsent,
        obstacle=_obstacle(link, host, reachability, [origin for origin, count in lacking.items() if count]),
    )


def _obstacle(link: LinkState, host: MemberCore, reachability: Reachability, origins: list[ProcessId]) -> str:
    """Return the most likely reason why a reachable peer lacks messages of `origins`, or would lack new ones."""
    peer = link.peer
    # While the journal is unwritable, nothing is sent or accepted, so every peer would seem to be at fault.
    if host.storage.unwritable:
        return f"{host.name} sends it nothing while it waits for {host.storage.unwritable}"
    if link.connected and reachability.last_heard.has_missed_heartbeats(peer):
        return "it has stopped answering"
    if not origins:
        return ""
    if peer in host.protocol.parked:
        return "it is catching up, since it was unreachable or too slow"
    if link.connected and link.unacknowledged and host.name in origins:
        return f"{link.resend_bytes:,} bytes are in flight, which it has not acknowledged yet"
    return f"it has yet to get or to apply writes of {', '.join(origins[:3])}{' and others' if origins[3:] else ''}"
