"""The departure of an overlay waits until a neighbour has confirmed this member's messages, and taken over its duties.

`Group` and `Bus` call it to flush, leave and close. `own_messages` keeps the confirmations, and `handover` passes on
the names of the members that this one misses. Sessions do not acknowledge frames, so only a confirmation is evidence.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Callable, Collection, Sequence
from typing import TYPE_CHECKING, Final, override

from causalcast.model import MembershipChanged, ProcessId
from causalcast.runtime.hosts.overlay.handover import LATE_S
from causalcast.runtime.hosts.roles.departure import Departure
from causalcast.runtime.limits import CONFIRM_SOON_S
from causalcast.runtime.transport.endpoint import LinkState

if TYPE_CHECKING:
    from causalcast.runtime.hosts.overlay.host import OverlayHost

OWED: Final = ("waiting", "buffered")
"""The names of the protocol's tables that hold messages which no other member may have received yet."""
HANDOVER_S: Final = 1.0
"""How long a leaving member waits for the protocol's queues of unforwarded messages to empty.

Under traffic they never do. The member waits longer for the acknowledgement of its own last message.
"""


class OverlayDeparture(Departure):
    """The graceful leave and shutdown of one member of an overlay."""

    _host: OverlayHost

    @override
    async def prepare_leave(self, seconds: float) -> None:
        host = self._host
        host.grants.end()
        async with asyncio.timeout(seconds):
            with host.own_messages.hurrying():
                await (
                    self._wait_until_confirmed()
                    if host.handover is None
                    else host.handover.wait(host.own_messages, seconds)
                )

    @property
    @override
    def has_unacknowledged(self) -> bool:
        host = self._host
        host.grants.end()
        return host.own_messages.shared < host.own_messages.sent

    @override
    async def wait_until_acknowledged(self, is_futile: Callable[[], bool]) -> bool:
        host = self._host
        host.grants.end()
        own = host.own_messages
        sent = own.sent
        with own.hurrying():
            while not await host.until(lambda: own.shared >= sent, CONFIRM_SOON_S):
                # A lost neighbour may have been the only link to other members, so try to reach them before failing.
                is_alone = not (host.mesh.neighbours() or await host.detector.find_member(LATE_S))
                if is_alone and is_futile():
                    return False
        return True

    @override
    def delivers_to_late_peer(self, *, was_running: bool) -> bool:
        host = self._host
        return was_running and host.own_messages.written >= host.own_messages.sent

    @property
    @override
    def missing(self) -> Collection[ProcessId]:
        return [*self._host.mesh.missing]

    @override
    def is_known_to_leave(self, peer: ProcessId) -> bool:
        return self._host.mesh.missing.is_going(peer)

    @override
    def has_ignored_close(self, peer: ProcessId, waited_s: float) -> bool:
        return peer in self._host.mesh.missing

    @override
    def is_leave_heard(self, *, has_finished: bool) -> bool:
        # An overlay has no member list to update, so a leave needs only the messages to be acknowledged.
        return not self._host.own_messages

    async def _wait_until_confirmed(self) -> None:
        host = self._host
        while host.own_messages:
            await host.change()

    @override
    def unfinished(self, links: Sequence[LinkState]) -> str:
        host = self._host
        if host.own_messages:
            return f"no other member has acknowledged its last {len(host.own_messages):,} messages"
        return super().unfinished(links)

    @override
    async def finish(self) -> None:
        """Leave the group, and wait until the neighbours have read everything that this member has sent."""
        host = self._host
        if host.failure is not None:
            return
        host.stop_holding_writes()
        # Save the state now, since waiting for the neighbours may use up the whole timeout of `close`.
        host.storage.save_soon()
        if host.membership.is_member and not host.is_retired:
            await self._pass_all_on()
            host.membership.leave()
        host.detector.stop()
        host.mesh.part()
        while not host.mesh.quiet:
            await host.change()

    async def _pass_all_on(self) -> None:
        """Give the neighbours the messages that they lack, and the names of members that are unreachable from here."""
        host = self._host
        end = host.loop.time() + HANDOVER_S
        # Get this member's messages acknowledged first, since the neighbours may be about to close too.
        with host.own_messages.hurrying():
            async with contextlib.nullcontext() if host.handover is None else host.handover.closing():
                await self._wait_until_confirmed()
                await host.until(lambda: not self._owes(), end - host.loop.time())

    def _owes(self) -> bool:
        """Return whether the protocol has messages that it has yet to forward to neighbours."""
        return any(map(self._host.process.tables().get, OWED))

    @override
    def last_event(self) -> MembershipChanged | None:
        """Return the event of this member's own leave, if the application has not consumed it."""
        host = self._host
        event = host.inbox.queue[-1] if host.inbox.queue else None
        return event if isinstance(event, MembershipChanged) and host.is_retired else None
