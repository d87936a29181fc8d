"""Congestion control slows an overlay's bulk senders to the pace of its slowest healthy link, however far away that is.

A relay cannot pass backpressure on by not reading: links form cycles, and small messages would wait too. So a member
with a backlog on a link floods a `PAUSE` frame, which overtakes the sessions' queues. During a pause each member may
send `PACED_BURST_BYTES`, and then `PACED_BYTES_PER_S`. A member that sends less notices nothing.

A pause ends by itself, so a crash leaves nobody waiting. It is renewed while the backlog lasts, for up to half of the
backlog's age. A fast link that is full for a moment thus costs only a moment.

A link pays for the pauses that it causes: each `HEALTHY_BYTES_PER_S` that it carries buy one second, and it begins with
a credit of `LAG_S`. For example, a link at half that rate has used its credit after twice `LAG_S`. Senders then go on,
and `health` treats the peer as lagging. A peer that has lagged lately begins in debt, also at its new neighbours.

Without a backlog, nothing here runs.
"""

import asyncio
import random
from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

from causalcast.model import ProcessId
from causalcast.protocols.overlay.safelinks import SafeLinks
from causalcast.runtime.hosts.overlay.bottlenecks import BottleneckReport
from causalcast.runtime.hosts.overlay.session import Session
from causalcast.runtime.hosts.overlay.sessions import Sessions
from causalcast.runtime.limits import (
    HEALTHY_BYTES_PER_S,
    LAG_S,
    PACED_BURST_BYTES,
    PACED_BYTES_PER_S,
    PAUSE_LEAST_S,
    SESSION_BYTES,
    SESSION_ROOM,
)
from causalcast.runtime.transport.frames import STUCK

_LENGTHS: Final = 8
"""The number of possible pause lengths. A pause's id is `serial * _LENGTHS + doublings of PAUSE_LEAST_S`."""
_SERIALS: Final = 2**60
_REMEMBERED: Final = 1024
"""How many recent pause ids to remember, in order to drop duplicates that arrive over another link."""


@dataclass(slots=True)
class _LinkBacklog:
    """Since when a link has been congested, and until when its throughput has earned it a pause of the senders."""

    since: float
    paid_until: float
    looked_at: float
    carried_bytes: int | None = None
    """The bytes that the session had transmitted at the last poll."""


class CongestionControl:
    """Tracks a member's congested links, and whether its senders are paused. It implements the protocol's `Pace`."""

    def __init__(
        self, sessions: Sessions, layer: SafeLinks | None, changed: Callable[[], None], log: Callable[[int, str], None]
    ) -> None:
        """`changed` wakes the senders that are blocked by backpressure."""
        self.bottlenecks = BottleneckReport(log)
        self.is_paused = False
        self.allowance = 0.0
        """During a pause, the bytes that this member may still send. The host subtracts each broadcast."""
        self._sessions = sessions
        self._layer = layer
        self._changed = changed
        self._loop = asyncio.get_running_loop()
        self._backlogs: dict[Session, _LinkBacklog] = {}
        self._seen: dict[int, None] = {}
        self._serial = 0
        self._paused_until = 0.0
        self._refilled_at = 0.0
        self._polling: asyncio.TimerHandle | None = None
        self._resuming: asyncio.TimerHandle | None = None

    def spend(self, size: int) -> None:
        """Subtract a message of `size` bytes from what this member may still send during the current pause."""
        self.allowance -= size

    def stop(self) -> None:
        """Cancel the timers that poll the backlogs and end the current pause."""
        for timer in (self._polling, self._resuming):
            if timer is not None:
                timer.cancel()

    # ------------------------------------------------------------------ at the congested link

    def backlogged(self, peer: ProcessId) -> None:
        """Watch the link to `peer` until its backlog is gone."""
        session = self._sessions.session_with(peer)
        if session is None or session in self._backlogs:
            return
        now = self._loop.time()
        credit_s = -2 * LAG_S if self._sessions.watch.has_lagged(session) else LAG_S
        self._backlogs[session] = _LinkBacklog(now, now + credit_s, now)
        if self._polling is None or self._polling.when() > now + PAUSE_LEAST_S:
            self._look_after(PAUSE_LEAST_S)

    def advanced(self, peer: ProcessId, size: int) -> None:
        """Count `size` bytes of the backlog for `peer` as transmitted, since the peer got them over another link."""
        session = self._sessions.session_with(peer)
        if session in self._backlogs:
            self._backlogs[session].paid_until += size / HEALTHY_BYTES_PER_S

    def _look_after(self, seconds: float) -> None:
        if self._polling is not None:
            self._polling.cancel()
        self._polling = self._loop.call_later(seconds, self._poll)

    def _poll(self) -> None:
        """Poll the congested links, and begin or renew a pause of the senders if any link drains fast enough."""
        self._polling = None
        now = self._loop.time()
        self._backlogs = {session: each for session, each in self._backlogs.items() if self._has_backlog(session)}
        paced = {session for session, each in self._backlogs.items() if self._settle(session, each, now)}
        self._sessions.watch.paced = paced
        if not self._backlogs:
            return
        age_s = now - min(self._backlogs[session].since for session in paced or self._backlogs)
        doublings = min(int(age_s / 4 / PAUSE_LEAST_S).bit_length(), _LENGTHS - 1)
        seconds = PAUSE_LEAST_S * 2**doublings
        if paced and self._paused_until - now < seconds / 2:
            # Members that renew a pause at the same time choose one id, so that their flooded `PAUSE` frames are
            # dropped as duplicates.
            serial = (self._serial + 1) % _SERIALS if self.is_paused else random.randrange(_SERIALS)
            self.pause(serial * _LENGTHS + doublings)
        self._look_after(seconds / 4)
        for session in list(self._backlogs):
            if self._withheld_bytes(session) > 2 * SESSION_BYTES:
                self._sessions.drop_lagging(session)
        self._changed()

    def _settle(self, session: Session, backlog: _LinkBacklog, now: float) -> bool:
        """Credit a link for the bytes transmitted since the last poll. Return whether senders must pause for it."""
        # Count transmitted bytes, not written bytes: a link of CPTCast writes nothing while its announcement waits in
        # the kernel's buffer.
        carried_bytes = self._sessions.carried_bytes(session)
        new_bytes = 0 if backlog.carried_bytes is None else carried_bytes - backlog.carried_bytes
        backlog.paid_until += new_bytes / HEALTHY_BYTES_PER_S
        if session in self._sessions.watch.paced:
            self.bottlenecks.add(session.peer, now - backlog.looked_at, new_bytes)
        backlog.looked_at = now
        backlog.carried_bytes = carried_bytes
        # Bound the pause time that a link has earned or overdrawn, so that a change of its rate takes effect soon.
        backlog.paid_until = min(max(backlog.paid_until, now - 2 * LAG_S), now + 2 * LAG_S)
        return backlog.paid_until > now and not session.peer_flags & STUCK

    def _withheld_bytes(self, session: Session) -> int:
        return 0 if self._layer is None else self._layer.withheld_bytes(session.peer)

    def _has_backlog(self, session: Session) -> bool:
        if self._sessions.session_with(session.peer) is not session:
            return False
        is_far_behind = self._layer is not None and self._layer.is_far_behind(session.peer)
        return is_far_behind or session.unsent_bytes + self._withheld_bytes(session) >= SESSION_ROOM // 2

    # ------------------------------------------------------------------ at every member

    def pause(self, number: int, source: Session | None = None) -> None:
        """Obey the `PAUSE` frame with the id `number` and forward it to the neighbours, unless it is a duplicate."""
        if number in self._seen:
            return
        self._seen[number] = None
        if len(self._seen) > _REMEMBERED:
            del self._seen[next(iter(self._seen))]
        self._sessions.flood_pause(number, source)
        serial, doublings = divmod(number, _LENGTHS)
        now = self._loop.time()
        self._paused_until = max(self._paused_until, now + PAUSE_LEAST_S * 2**doublings)
        self._serial = max(self._serial, serial) if self.is_paused else serial
        if not self.is_paused:
            self.is_paused = True
            self.allowance = PACED_BURST_BYTES
            self._refilled_at = now
            self._resuming = self._loop.call_at(self._paused_until, self._resume, self._paused_until)

    def _resume(self, due: float) -> None:
        """End the senders' pause that was to last until `due`. If it was renewed, refill their byte allowance."""
        self.is_paused = self._paused_until > due
        if self.is_paused:
            self.allowance = min(self.allowance + (due - self._refilled_at) * PACED_BYTES_PER_S, PACED_BURST_BYTES)
            self._refilled_at = due
            self._resuming = self._loop.call_at(self._paused_until, self._resume, self._paused_until)
        self._changed()
