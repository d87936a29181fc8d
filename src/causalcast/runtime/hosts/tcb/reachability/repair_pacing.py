"""This module delays the protocol's repair timer while the messages that it would request may still be in flight.

The protocol has no clock and sees no bytes, so it cannot tell a slow link from a dead one. Asking again on a slow link
would fetch the same messages twice, and make it slower still. So the timer fires only once the links that the repair
waits for have brought all that they had, or are silent. A timer may be late, so the protocol needs no change for that.

The timer also waits for the link of a member that it could ask, and for as long as all such links are silent. A request
names what is lacking now, and its link keeps it until it arrives. For example, both of tokyo's links stall for 20 s
while a message of london waits for a message of paris. A request to london would arrive after the stall, and fetch all
that both have sent meanwhile, which their own links bring too.

A member's `Lacking` request also omits the origins that send it their messages directly, unless a gap in their messages
has stalled.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING

from causalcast.model import ProcessId
from causalcast.protocols.tcb.wire.messages import member_of
from causalcast.runtime.hosts.tcb.reachability.relay import Relays
from causalcast.runtime.limits import RELAY_BEGINS_S
from causalcast.support.waiting import POLL_S, SLOW_POLL_S, poll_until

if TYPE_CHECKING:
    from causalcast.runtime.hosts.tcb.core import MemberCore


class RepairPacing:
    """Delays the timer of the protocol's repair of missing messages. At most one firing is pending."""

    def __init__(self, host: MemberCore, relays: Relays) -> None:
        self._relays = relays
        self._host = host
        self._waiting: asyncio.Task[None] | None = None

    def delay(self, fire: Callable[[], None]) -> None:
        """Call `fire` once no message that the repair would request is in flight. This replaces an earlier call."""
        if self._waiting is not None:
            self._waiting.cancel()
        self._waiting = self._host.mesh.spawn(self._fire_when_drained(fire))

    async def _fire_when_drained(self, fire: Callable[[], None]) -> None:
        if answering := self._host.protocol.answering:
            await self._host.mesh.drained(answering)
        await self._arrivals_of_awaited()
        while not await self._drain_a_supplier():
            await poll_until(self._may_have_a_supplier, every_s=SLOW_POLL_S)
            # Wait once more for the data queued on the links: a link that has just reconnected has its own backlog, and
            # a relay over that link may bring the missing messages.
            await self._drain_a_supplier()
            await self._arrivals_of_awaited()
        self._waiting = None
        fire()

    async def _drain_a_supplier(self) -> bool:
        """Wait until the link of a member that the repair could ask is drained. Return false if all are silent."""
        suppliers = self._host.protocol.askable()
        for name in suppliers:
            # Poll quickly, since every request for missing messages waits here, mostly for one round trip, and slow
            # polling would dominate the wait.
            await self._host.mesh.drained(name, with_replies=False, every_s=POLL_S)
            if not self._is_silent(name):
                return True
        return not suppliers

    def _may_have_a_supplier(self) -> bool:
        """Return whether some member that could resend missing messages is not silent, or there is no such member."""
        suppliers = self._host.protocol.askable()
        return not (suppliers and all(map(self._is_silent, suppliers)))

    def _is_silent(self, name: ProcessId) -> bool:
        """Return whether the link to `name` is silent. A link that does not exist yet does not count as silent."""
        mesh = self._host.mesh
        return name in mesh.links and mesh.health(name).is_silent

    async def _arrivals_of_awaited(self) -> None:
        await self.arrivals_of(sorted({member_of(column) for column, _ in self._host.protocol.awaited_dots()}))

    async def arrivals_of(self, origins: Iterable[ProcessId]) -> None:
        """Wait until the messages that `origins` have sent so far have arrived, or have no working link or relay."""
        deadline = time.monotonic() + RELAY_BEGINS_S
        # Wait for one origin at a time, so that a large group has few probes and timers.
        for origin in origins:
            await self._arrival_of(origin, deadline)

    async def _arrival_of(self, origin: ProcessId, deadline: float) -> None:
        mesh = self._host.mesh
        relays = self._relays

        def has_a_way() -> bool:
            return not (mesh.health(origin).is_silent and relays.is_due(origin))

        # Give a silent origin until `deadline`, since links reconnect one by one, and a relay takes a moment to start.
        await poll_until(has_a_way, every_s=SLOW_POLL_S, deadline=deadline)
        await mesh.drained(origin, with_replies=False, unless=lambda: bool(relays.supplier_of(origin)))
        await poll_until(lambda: not relays.is_bringing(origin), every_s=SLOW_POLL_S)
