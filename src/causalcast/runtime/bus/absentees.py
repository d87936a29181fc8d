"""`Absentees` knows the members that have disappeared without a graceful shutdown, and what shows that they have ended.

A bus whose publications nobody has acknowledged may stop waiting only if nobody is left who could lack them. A closed
connection does not show that, since a proxy closes connections too. These do:

| Evidence | `flush` returns | `close` logs instead of raising |
|---|---|---|
| The member has left gracefully, or its slot's lock is free | yes | yes |
| It is evicted, and its port refuses connections or another member listens there | yes | yes |
| Its port refuses connections | no | yes |
| It was evicted over `LONG_EVICTED_S` ago | no | yes |

A member of the same deployment that runs in a second group, after a split brain, counts as one that was just evicted.
So does each seed while the bus has reached none of its list, even if other members have come and gone.

An acknowledgement shows only that one member has a publication. For example, two buses share a network link that is
down, and a deploy closes both. Each acknowledges the other's publications, and the members behind the link never get
them. The last of the two cannot tell those members from dead ones, so an error would fail every survivor of a crash. It
logs a warning.
"""

from __future__ import annotations

import time
from typing import TYPE_CHECKING, Final, NamedTuple

from causalcast.model import MembershipChanged
from causalcast.model.roster import member_name
from causalcast.runtime.limits import MISSED_S

if TYPE_CHECKING:
    from collections.abc import Callable

    from causalcast.model import ProcessId
    from causalcast.runtime.hosts.base import BaseHost
    from causalcast.runtime.transport.address import Address
    from causalcast.runtime.transport.port_probes import PortProbes

GIVEN_UP: Final = 64
"""So many members that were evicted are remembered, and so many that are silent, the latest ones."""
LONG_EVICTED_S: Final = 600.0
"""After so long, a member that has not returned from its eviction makes no `close` fail."""


class _Absentee(NamedTuple):
    address: Address | None
    evicted_s: float | None
    """For how long it has been evicted, if it is."""


class Absentees:
    """The members that one member of a bus has evicted. Its host knows those that it still counts."""

    def __init__(self) -> None:
        self._silent: list[ProcessId] = []
        self._given_up: dict[ProcessId, float] = {}
        """The members that were evicted while they were silent, and when."""
        self._addresses: dict[ProcessId, Address | None] = {}
        """Where the members in `_silent` and `_given_up` have listened."""
        self._joined_at: dict[str, float] = {}
        """By name, when a member has last joined, if joiners get no backlog. Such a group has a fixed list of names."""
        self._side = 1
        """How many members this one has heard at the last event, itself included."""

    def note(self, event: MembershipChanged, host: BaseHost) -> None:
        """Take note of an event of `host`. This costs O(members)."""
        now = time.monotonic()
        given_up = self._given_up
        if self._side > len(given_up):
            # The larger side takes them for dead in the end. Otherwise one crash would make every later end warn.
            given_up = {name: at for name, at in given_up.items() if now - at < MISSED_S}
        given_up |= {name: now for name in event.evicted if name in self._silent}
        silent = [name for name in (*self._silent, *event.silent) if name not in event.evicted]
        # A successor may join before or after its predecessor is missed.
        heard = host.liveness.peers.reachable()
        returned = set(map(member_name, (*event.joined, *event.back, *event.left, *heard)))
        self._given_up = {name: at for name, at in [*given_up.items()][-GIVEN_UP:] if member_name(name) not in returned}
        self._silent = [name for name in silent[-GIVEN_UP:] if member_name(name) not in returned]
        absent = (*self._silent, *self._given_up)
        self._addresses = {name: self._addresses.get(name) or host.membership.address_of(name) for name in absent}
        if self._given_up:
            taken = {host.settings.own_address, *map(host.membership.address_of, heard)} - {None}
            self._given_up = {name: at for name, at in self._given_up.items() if self._addresses[name] not in taken}
        self._side = 1 + len(heard)
        if not host.departure.gives_joiners_its_backlog:
            self._joined_at |= dict.fromkeys(map(member_name, event.joined), now)

    def have_all_ended(self, host: BaseHost, probes: PortProbes, has_ended: Callable[[ProcessId], bool]) -> bool:
        """Return whether all other members are known to have ended. `has_ended` tells of a further proof."""
        # An event that `note` has not seen yet may tell of an eviction.
        if any(map(host.liveness.is_connected, host.departure.recipients)) or MembershipChanged in map(
            type, host.inbox.queue
        ):
            return False
        unproved = [each for name, each in self._absentees(host).items() if not has_ended(name)]
        # All are probed, since `seem_to_have_ended` needs the results later.
        refusals = [probes.refuses(each.address) and each.evicted_s is not None for each in unproved]
        return all(refusals)

    def seem_to_have_ended(self, host: BaseHost, probes: PortProbes, has_ended: Callable[[ProcessId], bool]) -> bool:
        """Return whether `close` only logs, at the end of a wait in which `have_all_ended` was asked."""
        return not any(map(host.liveness.is_connected, host.departure.recipients)) and all(
            has_ended(name) or probes.refuses(each.address) or (each.evicted_s or 0) > LONG_EVICTED_S
            for name, each in self._absentees(host).items()
        )

    def _absentees(self, host: BaseHost) -> dict[ProcessId, _Absentee]:
        now = time.monotonic()
        evicted = {name: _Absentee(self._addresses[name], now - at) for name, at in self._given_up.items()}
        apart = {**{str(address): address for address in host.mesh.unreached_seeds}, **host.membership.split_off}
        evicted |= {name: _Absentee(address, 0.0) for name, address in apart.items()}
        return evicted | {
            name: _Absentee(host.membership.address_of(name), host.membership.evicted_s(name))
            for name in host.departure.recipients
        }

    def watch_close(self, host: BaseHost, *, waits: bool) -> Callable[[], set[ProcessId]]:
        """Call this before `host` closes. Afterwards, the result returns whom it has missed, if it was the last to go.

        A member that closes at the same time, or does not answer a close that `waits`, passes nothing on. Nor does one
        that has joined during the partition without a backlog, as the successors in a deploy of VCube-PS do.
        """
        began = time.monotonic()
        missing = host.departure.missing
        cut_at = began - max((host.liveness.heard_s(peer) or 0.0 for peer in missing), default=0.0)
        heard = [
            peer for peer in host.liveness.peers.reachable() if self._joined_at.get(member_name(peer), cut_at) <= cut_at
        ]
        seeds = (str(address) for address, has_refused in host.mesh.unreached_seeds.items() if not has_refused)
        missed = {*missing, *self._given_up, *host.membership.split_off, *seeds}

        def missed_by_last() -> set[ProcessId]:
            staying = [peer for peer in heard if not host.departure.is_known_to_leave(peer)]
            silent = [
                peer for peer in staying if waits and host.departure.has_ignored_close(peer, time.monotonic() - began)
            ]
            return missed.union(silent) if silent == staying else set()

        return missed_by_last
