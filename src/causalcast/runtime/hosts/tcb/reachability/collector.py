"""In a large group one member, the *collector*, relays the acknowledgements (phantoms) and liveness of all members.

Idle links then *rest*: they carry neither phantoms nor heartbeats.

Otherwise one message would cost a phantom between all pairs of members, and an idle group a heartbeat between all
pairs. The collector is the relay of `relay`, with every member as an origin and without dots. It builds each report
(`RelayPart`) once, for all subscribers.

Nothing has to be agreed. Each member subscribes to the reachable member with the smallest name. It then asks each
origin that the collector reaches to stop sending it phantoms and heartbeats. It withdraws the request as soon as the
collector omits that origin, or falls silent itself. So members with different collectors only cause more traffic. A
hung member is still noticed after `SILENCE_S`, since each report says when the collector last heard it.

Waking a process costs more than its periodic work. So an idle subscriber does that work when a report arrives.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import TYPE_CHECKING

from causalcast.model import ProcessId
from causalcast.protocols.ordering.idle import gathering_ns
from causalcast.protocols.tcb.delivery.relay import RelayCursor
from causalcast.runtime.hosts.tcb.reachability.last_heard import LastHeard
from causalcast.runtime.hosts.tcb.reachability.relay import RELAY_PART, RelayPart
from causalcast.runtime.journal.inputs import AskedToBeSpared, Relayed
from causalcast.runtime.limits import (
    ABSENT_S,
    COLLECTED_MEMBERS,
    COLLECTOR_REST_S,
    HEARTBEAT_S,
    SILENCE_S,
    STATE_WINDOW_BYTES,
)
from causalcast.runtime.links.rpc import OpenRelay, Rpc
from causalcast.runtime.transport.frames import LinkError

if TYPE_CHECKING:
    from causalcast.runtime.hosts.tcb.core import MemberCore


class Collector:
    """Relays all members' heartbeats and acknowledgements (phantoms) to the members that subscribe to its reports.

    A report costs O(members), and none is sent unasked.
    """

    def __init__(
        self,
        host: MemberCore,
        last_heard: LastHeard,
        next_relayed: Callable[[RelayCursor], bytes],
        defers: Callable[[], bool],
    ) -> None:
        """`defers` tells whether acknowledgements (phantoms) currently wait for heartbeats, see `deferral`."""
        self._defers = defers
        self._gathered = 0
        """How many acknowledgements (phantoms) have arrived since this member last relayed any to its subscribers."""
        self._last_heard = last_heard
        self._next_relayed = next_relayed
        self._host = host
        self._mesh = host.mesh
        self._loop = asyncio.get_running_loop()
        self._subscribers: dict[Rpc, None] = {}
        self._cursor: RelayCursor | None = None
        """The log position up to which acknowledgements were relayed to all subscribed members; `None` if none."""
        self._next_part: asyncio.TimerHandle | None = None
        self._next_part_at = 0.0
        self._is_gathering = False

    async def serve(self, rpc: Rpc) -> None:
        """Relay all members' heartbeats and acknowledgements to a subscriber until its RPC ends with `LinkError`."""
        host = self._host
        if not self._may_serve(rpc):
            raise LinkError(f"{host.name} collects nothing for {rpc.peer} now")
        own_cursor = host.protocol.relay_cursor((), {})
        rpc.send(self._part(own_cursor))
        if not self._subscribers:
            self._cursor = own_cursor
            host.protocol.watch_phantoms(self._gather)
            self._send_in(HEARTBEAT_S)
        self._subscribers[rpc] = None
        try:
            await rpc.until(lambda: False)
        finally:
            del self._subscribers[rpc]
            if not self._subscribers:
                self._stop()

    def _may_serve(self, rpc: Rpc) -> bool:
        host = self._host
        is_member = self._mesh.is_linked(rpc) and host.protocol.listens_to(rpc.peer)
        return host.membership.is_member and is_member and rpc.resend_bytes < STATE_WINDOW_BYTES

    def _stop(self) -> None:
        self._host.protocol.watch_phantoms(None)
        self._cursor = None
        self._is_gathering = False
        if self._next_part is not None:
            self._next_part.cancel()

    def _gather(self) -> None:
        """Schedule a report that relays a new acknowledgement (phantom) soon, with any that arrive meanwhile.

        Deferred phantoms wait for the next periodic report. More than one for each member indicates load, and then they
        are relayed soon too.
        """
        self._gathered += 1
        members = len(self._mesh.links) + 1
        if not self._is_gathering and (self._gathered > members or not self._defers()):
            self._is_gathering = True
            gathering_s = gathering_ns(members) / 1e9 * self._host.settings.phantom_slowdown(members)
            # Never postpone the next relay of acknowledgements to the other members, since it also carries everyone's
            # heartbeat.
            self._send_in(min(gathering_s, self._next_part_at - self._loop.time()))

    def _send_in(self, seconds: float) -> None:
        if self._next_part is not None:
            self._next_part.cancel()
        self._next_part_at = self._loop.time() + seconds
        self._next_part = self._loop.call_later(seconds, self._send)

    def _send(self) -> None:
        assert self._cursor is not None
        if not self._is_gathering:
            # Send this member's own heartbeats now, since the relayed heartbeats wake the other members anyway.
            self._mesh.share_tick()
        self._is_gathering = False
        self._gathered = 0
        self._send_in(HEARTBEAT_S)
        part = self._part(self._cursor)
        for rpc in list(self._subscribers):
            if self._may_serve(rpc):
                # Relay the acknowledgements only after the journal's disk sync, since they may include this member's
                # own.
                rpc.send(part)
            else:
                self._mesh.end_rpc(rpc)

    def _part(self, cursor: RelayCursor) -> RelayPart:
        host = self._host
        # Omit the members that send this member no acknowledgements, since there is nothing of theirs to relay.
        sparing = host.protocol.sparing
        heard = self._last_heard.for_subscribers(name for name in host.protocol.present() if name not in sparing)
        return RelayPart(self._next_relayed(cursor), {host.name: 0.0, **heard}, self._loop.time())


class Subscription:
    """A member's subscription to the collector, which relays all acknowledgements (phantoms) and heartbeats.

    Invariant: this member has suspended phantoms and heartbeats only from members that a collector has listed within
    `ABSENT_S`.
    """

    def __init__(
        self,
        host: MemberCore,
        last_heard: LastHeard,
        poll_soon: Callable[[], None],
        defers: Callable[[], bool],
        *,
        is_patient: bool,
    ) -> None:
        """`defers` tells whether acknowledgements (phantoms) currently wait for heartbeats, see `deferral`."""
        self._defers = defers
        self._poll_soon = poll_soon
        self._is_patient = is_patient
        self._last_heard = last_heard
        self._host = host
        self._mesh = host.mesh
        self._loop = asyncio.get_running_loop()
        self._collector: ProcessId = ""
        """The member that relays all heartbeats and acknowledgements: this member, if it has the smallest name."""
        self._following: asyncio.Task[None] | None = None
        self._last_part = -ABSENT_S
        self._sent: dict[ProcessId, int] = {}
        """For each link with suspended heartbeats, its next sequence number when relayed heartbeats last arrived."""
        self._failed_at: dict[ProcessId, float] = {}
        self._paused_until = 0.0

    @property
    def covers_all(self) -> bool:
        """Whether relayed heartbeats replace those of all links, or this member is the relay and has all links up."""
        if self._collector == self._host.name:
            return all(link.connected for link in self._mesh.links.values())
        return len(self._sent) == len(self._mesh.links) > 0

    def tick(self) -> None:
        """Subscribe to the best relay of heartbeats, and resume the heartbeats that it does not cover. O(members)."""
        now = self._loop.time()
        if now - self._last_part >= ABSENT_S:
            self._rest_only({})
        self._last_heard.forget_collected(resting=self._sent)
        collector = self._choose(now)
        if collector != self._collector:
            self._collector = collector
            if self._following is not None:
                self._following.cancel()
            is_other = collector not in ("", self._host.name)
            self._following = self._mesh.spawn(self._follow(collector)) if is_other else None

    def _choose(self, now: float) -> ProcessId:
        """Return the member that should relay all heartbeats and acknowledgements, or empty if none should."""
        host = self._host
        links = self._mesh.links
        if len(links) + 1 < COLLECTED_MEMBERS or not self._is_patient or now < self._paused_until:
            return ""
        self._failed_at = {
            name: at
            for name, at in self._failed_at.items()
            if now - at < COLLECTOR_REST_S and (connection := self._mesh.connection(name)) and connection.made_at < at
        }
        for name in sorted(links):
            if name > host.name:
                break
            is_able = links[name].connected and host.protocol.listens_to(name)
            if is_able and name not in self._failed_at:
                return name
        return host.name

    async def _follow(self, collector: ProcessId) -> None:
        """Subscribe to `collector`.

        When that ends, record any failure, so that the next `tick` avoids a quick retry.
        """
        began = self._loop.time()
        try:
            await self._take_parts(collector)
        except TimeoutError:
            # Pause before asking another member to relay the heartbeats: the timeout may be due to this member's own
            # link or to an overloaded group, and trying each member would add load.
            self._paused_until = self._loop.time() + SILENCE_S
            self._failed_at[collector] = self._loop.time()
            self._rest_only({})
        except LinkError:
            if self._last_part < began:
                self._failed_at[collector] = self._loop.time()
        self._collector = ""
        self._following = None
        self._poll_soon()

    async def _take_parts(self, collector: ProcessId) -> None:
        """Process the collector's reports. Raises `LinkError`, or `TimeoutError` if none arrives for `ABSENT_S`."""
        if (address := self._mesh.address_of(collector)) is None:
            raise LinkError(f"the address of {collector} is not known")
        async with asyncio.timeout(ABSENT_S) as limit, self._mesh.rpc(address, OpenRelay((), {})) as rpc:
            rpc.acknowledges_at_once = False
            while True:
                part = await rpc.read(RELAY_PART)
                if rpc.peer != collector or not self._mesh.is_linked(rpc):
                    raise LinkError(f"{rpc.peer} listens at the address of {collector}")
                rpc.acknowledges_late = True
                limit.reschedule(self._loop.time() + ABSENT_S)
                self._take(collector, part)
                self._mesh.resume(rpc)

    def _take(self, collector: ProcessId, part: RelayPart) -> None:
        host = self._host
        mesh = self._mesh
        if not host.membership.is_member:
            return
        self._last_part = self._loop.time()
        if part.batch:
            host.perform(Relayed(collector, part.batch))
        if host.protocol.awaits_causes:
            # Poll soon, since a link without heartbeats may have broken unnoticed, and need a relay.
            self._poll_soon()
        resting = mesh.vouch_for(part.quiet_s, sent_before=self._sent)
        self._last_heard.note_collected(part.quiet_s, resting)
        for name in resting.keys() - host.protocol.sparing:
            if not host.protocol.listens_to(name):
                del resting[name]
        self._rest_only(resting)
        if (not part.batch or self._defers()) and self.covers_all:
            # Limit the rate of the periodic work, because under load the reports that relay acknowledgements arrive
            # more often than heartbeats.
            mesh.share_tick(least_s=HEARTBEAT_S / 2 if part.batch else 0.0)

    def _rest_only(self, sent: dict[ProcessId, int]) -> None:
        """Ask exactly the members in `sent` to stop sending acknowledgements and heartbeats directly.

        `sent` maps each member to the next sequence number of its link.
        """
        host = self._host
        self._sent = sent
        if sent.keys() != host.protocol.sparing and host.membership.is_member:
            woken = host.protocol.sparing - sent.keys()
            host.perform(AskedToBeSpared(sorted(self._sent)))
            self._poll_soon()
            for name in woken:
                # Send a probe, whose echo arrives sooner than the next heartbeat.
                self._mesh.health(name)
