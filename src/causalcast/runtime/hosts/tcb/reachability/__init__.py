"""This package says whether a peer can be reached, and by which route: its own link, a relay, or the collector.

`Reachability` owns the components that find this out, and the rest of the host asks only `Reachability`:

* `last_heard` has the times at which each peer was heard, and their thresholds.
* `failure_detector` polls these times periodically, reports silent members, and votes on evictions.
* `relay` routes around a bad link, and `collector` is the relay that replaces heartbeats in a large group.
* `repair_pacing` keeps the protocol from fetching messages that are still in flight on one of these routes.
* `link_report` tells an operator what a peer lacks, and why.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable, Mapping
from typing import TYPE_CHECKING

from causalcast.model import ProcessId
from causalcast.protocols.tcb.delivery.relay import RelayCursor
from causalcast.runtime.hosts.tcb.reachability.collector import Collector, Subscription
from causalcast.runtime.hosts.tcb.reachability.failure_detector import FailureDetector, is_patient
from causalcast.runtime.hosts.tcb.reachability.last_heard import LastHeard
from causalcast.runtime.hosts.tcb.reachability.relay import Relays
from causalcast.runtime.hosts.tcb.reachability.repair_pacing import RepairPacing
from causalcast.runtime.links.rpc import OpenRelay, Rpc
from causalcast.support.waiting import QUICK_POLL_S, poll_until

if TYPE_CHECKING:
    from causalcast.runtime.hosts.tcb.core import MemberCore


class Reachability:
    """Tracks whether one member reaches each other member, directly or through a relay."""

    def __init__(
        self,
        host: MemberCore,
        *,
        on_poll: Callable[[], None],
        is_out_of_room: Callable[[], bool],
        has_work: Callable[[], bool],
        takes_messages: Callable[[], bool],
        next_relayed: Callable[[RelayCursor], bytes],
        defers: Callable[[], bool],
    ) -> None:
        """`on_poll` is called after each poll of the failure detector. `defers` tells whether phantoms are deferred.

        The other callbacks are the host's methods.
        """
        self._host = host
        self.last_heard = LastHeard(host.mesh)
        """When each peer was last heard, directly or through a member that relays its messages or heartbeats."""
        self._relays = Relays(host, self.last_heard, takes_messages, next_relayed)
        self._collector = Collector(host, self.last_heard, next_relayed, defers)
        self._subscription = Subscription(
            host, self.last_heard, self.poll_soon, defers, is_patient=is_patient(host.settings)
        )
        self._detector = FailureDetector(
            host,
            self.last_heard,
            self._subscription,
            on_poll,
            is_out_of_room,
            lambda: self._relays.has_work or has_work(),
        )
        self._pacing = RepairPacing(host, self._relays)

    # ------------------------------------------------------------------ questions

    @property
    def silent(self) -> dict[ProcessId, float]:
        """The members that have long been silent, directly and through relays, each with its seconds of silence."""
        return self._detector.silent

    @property
    def unheard(self) -> set[ProcessId]:
        """The peers whose link was down or had missed heartbeats at the last poll. A tick checks only these peers."""
        return self._detector.unheard

    @property
    def needs_no_majority(self) -> bool:
        """Whether this member is a bus, and no other member has a journal or a state."""
        return self._detector.needs_no_majority

    @property
    def postpones_a_vote(self) -> bool:
        """Whether this member has just regained a majority, and gives a silent member a few seconds to return too."""
        return self._detector.postpones_a_vote

    def total_silence(self) -> dict[ProcessId, float]:
        """Return each silent member's seconds of silence, including the time counted before this member joined."""
        return self._detector.total_silence()

    def inherit_silence(self, silence: Mapping[ProcessId, float]) -> None:
        """Continue counting the members' silence from the values of the member that admits this joiner."""
        self._detector.inherit(silence)

    def is_reachable(self, name: ProcessId) -> bool:
        """Return whether the messages of `name` currently arrive, over its own link or through a relay."""
        return self.has_way_from(name) and name not in self.silent

    def has_way_from(self, name: ProcessId) -> bool:
        """Return whether the member `name` is connected directly, or another member relays its messages."""
        return self._host.mesh.is_connected(name) or bool(self._relays.supplier_of(name))

    async def wait_for_listener(self, unless: Callable[[], bool] = bool) -> bool:
        """Wait until some member has responded and acknowledged all frames so far, or no other member is left.

        Only a response after this call counts. The wait also ends once `unless()` is true. Returns whether a member has
        responded.
        """
        mesh = self._host.mesh
        protocol = self._host.protocol
        asked_at = asyncio.get_running_loop().time()
        sent = {name: link.next_number for name, link in mesh.links.items()}

        def listens(name: ProcessId) -> bool:
            if name in protocol.parked:
                # The messages that this member lacks are in the backlog, and not yet in its link.
                sent.pop(name, None)
            # Calling `health` also sends a probe, which makes the peer respond.
            if name in protocol.parked or mesh.health(name).is_silent:
                return False
            link = mesh.links[name]
            has_all = link.next_number - link.unacknowledged >= sent.setdefault(name, link.next_number)
            return has_all and self.last_heard.has_returned_since(name, asked_at)

        def is_over() -> bool:
            others = protocol.present()
            return not (self._host.membership.is_member and others) or unless() or any(map(listens, others))

        await poll_until(is_over, every_s=QUICK_POLL_S)
        return self._host.membership.is_member and any(map(listens, protocol.present()))

    def supplier_of(self, origin: ProcessId) -> ProcessId:
        """Return the member that relays `origin` now; empty if none does."""
        return self._relays.supplier_of(origin)

    async def arrivals_of(self, origins: Iterable[ProcessId]) -> None:
        """Wait until the messages that `origins` have sent so far have arrived, or have no working link or relay."""
        await self._pacing.arrivals_of(origins)

    async def catch_up_with(self, name: ProcessId) -> bool:
        """Wait until all that `name` has sent or acknowledged so far is delivered, and return whether it is."""
        protocol = self._host.protocol
        await self._pacing.arrivals_of((name,))
        is_heard = bool(self.supplier_of(name)) or not self._host.mesh.health(name).is_silent
        if not (is_heard and self.is_reachable(name)) or protocol.fetches_from(name):
            return False
        missing = protocol.missing_dots()
        return await poll_until(lambda: not (protocol.awaits_causes and any(protocol.lacks(*dot) for dot in missing)))

    def delay_repair(self, fire: Callable[[], None]) -> None:
        """Call `fire` once no message that the protocol's repair would request is still in flight."""
        self._pacing.delay(fire)

    # ------------------------------------------------------------------ what the host does

    def start(self) -> None:
        """Start the failure detector's periodic polling of the members."""
        self._detector.start()

    def stop(self) -> None:
        """Stop the failure detector's polling."""
        self._detector.stop()

    def poll_soon(self) -> None:
        """Make the failure detector poll soon, because an event may have changed the members' state."""
        self._detector.poll_soon()

    def tick(self) -> None:
        """Start any needed relays around bad links, and choose the member that relays everyone's heartbeats."""
        self._relays.tick(self.unheard)
        self._subscription.tick()

    async def serve(self, rpc: Rpc, request: OpenRelay) -> None:
        """Relay to another member until it ends the RPC, which raises `LinkError`."""
        if request.origins:
            await self._relays.serve(rpc, request)
        else:
            await self._collector.serve(rpc)
