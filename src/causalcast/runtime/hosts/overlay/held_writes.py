"""In a quiet group, the announcements and acknowledgements of CPTCast wait for other frames to share a write with.

Each such frame would otherwise cost a write at its sender and a wake-up at its receiver, and together they outnumber
the payloads three to one. Payloads travel along the tree, and never wait. Only the repair of a broken tree takes up to
`HOLD_S` longer for each hop. Held frames keep their place in their session, so the order on a link stays, as does the
wire format.

An announcement blocks its link until it is answered. In a busy group the wait would let the queue behind it outgrow its
bound, and writes are shared there anyway. So beyond `HELD_FRAMES` in a period, nothing waits until that period ends.
"""

import asyncio
from collections.abc import Callable

from causalcast.runtime.hosts.overlay.session import Session
from causalcast.runtime.limits import HELD_FRAMES, HOLD_S


class HeldWrites:
    """Delays the writes of small control frames to the end of a `HOLD_S` period. An idle member has no timer."""

    def __init__(self, flush_soon: Callable[[], None]) -> None:
        self._flush_soon = flush_soon
        self._sessions: set[Session] = set()
        self._frames = 0
        self._timer: asyncio.TimerHandle | None = None

    def hold(self, session: Session, frames: int) -> bool:
        """Return whether `frames` more frames may be delayed on `session`. If so, they are sent by the period's end."""
        self.count(frames)
        if self._frames > HELD_FRAMES or not session.connected or (session.unsent and not session.is_held):
            return False
        self._sessions.add(session)
        return True

    def count(self, frames: int) -> None:
        """Count `frames` more delayed frames in this period, and send all of them once they exceed `HELD_FRAMES`."""
        if self._timer is None:
            loop = asyncio.get_running_loop()
            # Waking a process costs more than a write, so align the timer to make the members of one machine write
            # their delayed frames together.
            self._timer = loop.call_at((loop.time() // HOLD_S + 1) * HOLD_S, self._end_period)
        self._frames += frames
        if self._frames > HELD_FRAMES:
            self._release()

    def stop(self) -> None:
        """Send all delayed frames now, and cancel the timer."""
        if self._timer is not None:
            self._timer.cancel()
            self._end_period()

    def _end_period(self) -> None:
        self._timer = None
        self._frames = 0
        self._release()

    def _release(self) -> None:
        while self._sessions:
            session = self._sessions.pop()
            if session.is_held:
                session.is_held = False
                self._flush_soon()
