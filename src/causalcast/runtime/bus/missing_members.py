"""`MissingMembers` tracks the members that vanished without a graceful shutdown, and the evidence that they terminated.

A bus whose messages nobody has acknowledged may stop waiting only if no member is left that could lack them. A closed
connection does not prove that, since a proxy closes connections too. The following evidence counts:

| Evidence | `flush` returns | `close` logs instead of raising |
|---|---|---|
| The member has left gracefully, or its slot's lock is free | yes | yes |
| It is evicted, and its port refuses connections or another member listens there | yes | yes |
| Its port refuses connections | no | yes |
| It was evicted over `LONG_EVICTED_S` ago | no | yes |

A member of this deployment that runs in a second group, after a split brain, counts as just evicted. So does each seed
while the bus has reached no address of its list, even if other members have come and gone.

An acknowledgement shows only that one member has a message. For example, two buses share a network link that is down,
and a deploy closes both. Each acknowledges the other's messages, and the members behind the link never get them. The
second bus to close cannot tell those members from dead ones, so an error would fail every survivor of a crash. It logs
a warning instead.
"""

import time
from collections.abc import Callable
from typing import Final, NamedTuple

from causalcast.model import MembershipChanged, ProcessId
from causalcast.model.roster import member_name
from causalcast.runtime.hosts.base import BaseHost
from causalcast.runtime.limits import MISSED_S
from causalcast.runtime.transport.address import Address
from causalcast.runtime.transport.port_probes import PortProbes

MAX_MISSING: Final = 64
"""The most evicted members, and the most unreachable members, that a bus remembers. The latest are kept."""
LONG_EVICTED_S: Final = 600.0
"""How long after its eviction from the group a member that cannot be reached still makes `close` raise an error."""


class _MissingMember(NamedTuple):
    address: Address | None
    evicted_s: float | None
    """The seconds since the member was evicted, or `None` if it is not evicted."""


class MissingMembers:
    """Tracks the members that a bus has evicted or cannot reach, to decide whether they have terminated."""

    def __init__(self) -> None:
        self._silent: list[ProcessId] = []
        self._evicted_at: dict[ProcessId, float] = {}
        """The members that were evicted while unreachable, each with the time of its eviction."""
        self._addresses: dict[ProcessId, Address | None] = {}
        """The last listening addresses of the unreachable and the evicted members."""
        self._joined_at: dict[str, float] = {}
        """When each member name last joined the group.

        The time is recorded only on protocols that send joiners no earlier messages, where the names are a fixed list.
        """
        self._side = 1
        """The size of this member's partition at the last membership event: the reachable members and itself."""

    def note(self, event: MembershipChanged, host: BaseHost) -> None:
        """Update the unreachable and evicted members from a membership event. This costs O(members)."""
        now = time.monotonic()
        evicted_at = self._evicted_at
        if self._side > len(evicted_at):
            # If this bus is in the larger network partition, forget evicted members after `MISSED_S`. Otherwise one
            # crash would make every later `close` log a warning.
            evicted_at = {name: at for name, at in evicted_at.items() if now - at < MISSED_S}
        evicted_at |= {name: now for name in event.evicted if name in self._silent}
        silent = [name for name in (*self._silent, *event.silent) if name not in event.evicted]
        # A restarted member may join before or after its previous process is reported as unreachable.
        heard = host.liveness.peers.reachable()
        returned = set(map(member_name, (*event.joined, *event.back, *event.left, *heard)))
        self._evicted_at = {
            name: at for name, at in [*evicted_at.items()][-MAX_MISSING:] if member_name(name) not in returned
        }
        self._silent = [name for name in silent[-MAX_MISSING:] if member_name(name) not in returned]
        absent = (*self._silent, *self._evicted_at)
        self._addresses = {name: self._addresses.get(name) or host.membership.address_of(name) for name in absent}
        if self._evicted_at:
            taken = {host.settings.own_address, *map(host.membership.address_of, heard)} - {None}
            self._evicted_at = {name: at for name, at in self._evicted_at.items() if self._addresses[name] not in taken}
        self._side = 1 + len(heard)
        if not host.departure.gives_joiners_its_backlog:
            self._joined_at |= dict.fromkeys(map(member_name, event.joined), now)

    def have_all_ended(self, host: BaseHost, probes: PortProbes, has_ended: Callable[[ProcessId], bool]) -> bool:
        """Return whether all other members are known to have terminated. `has_ended` supplies further evidence."""
        # A membership event that is still queued may report an eviction that `note` has not seen.
        if any(map(host.liveness.is_connected, host.departure.recipients)) or MembershipChanged in map(
            type, host.inbox.queue
        ):
            return False
        unproved = [each for name, each in self._missing(host).items() if not has_ended(name)]
        # Probe the port of every member that may still run, without short-circuiting, since `seem_to_have_ended` needs
        # all results later.
        refusals = [probes.refuses(each.address) and each.evicted_s is not None for each in unproved]
        return all(refusals)

    def seem_to_have_ended(self, host: BaseHost, probes: PortProbes, has_ended: Callable[[ProcessId], bool]) -> bool:
        """Return whether all missing members have probably terminated, so that `close` logs instead of raising.

        Call this after a wait that has polled `have_all_ended`.
        """
        return not any(map(host.liveness.is_connected, host.departure.recipients)) and all(
            has_ended(name) or probes.refuses(each.address) or (each.evicted_s or 0) > LONG_EVICTED_S
            for name, each in self._missing(host).items()
        )

    def _missing(self, host: BaseHost) -> dict[ProcessId, _MissingMember]:
        now = time.monotonic()
        evicted = {name: _MissingMember(self._addresses[name], now - at) for name, at in self._evicted_at.items()}
        apart = {**{str(address): address for address in host.mesh.unreached_seeds}, **host.membership.split_off}
        evicted |= {name: _MissingMember(address, 0.0) for name, address in apart.items()}
        return evicted | {
            name: _MissingMember(host.membership.address_of(name), host.membership.evicted_s(name))
            for name in host.departure.recipients
        }

    def watch_close(self, host: BaseHost, *, waits: bool) -> Callable[[], set[ProcessId]]:
        """Call this before `host` closes. The returned function then lists the unreached members, if no peer remains.

        A peer does not count as remaining, since it forwards nothing, if it closes concurrently, or does not answer a
        close that `waits`. Neither does a peer that joined during the partition without a backlog, as the new processes
        in a deploy of VCube-PS do.
        """
        began = time.monotonic()
        missing = host.departure.missing
        cut_at = began - max((host.liveness.heard_s(peer) or 0.0 for peer in missing), default=0.0)
        heard = [
            peer for peer in host.liveness.peers.reachable() if self._joined_at.get(member_name(peer), cut_at) <= cut_at
        ]
        seeds = (str(address) for address, has_refused in host.mesh.unreached_seeds.items() if not has_refused)
        missed = {*missing, *self._evicted_at, *host.membership.split_off, *seeds}

        def missed_by_last() -> set[ProcessId]:
            staying = [peer for peer in heard if not host.departure.is_known_to_leave(peer)]
            silent = [
                peer for peer in staying if waits and host.departure.has_ignored_close(peer, time.monotonic() - began)
            ]
            return missed.union(silent) if silent == staying else set()

        return missed_by_last
