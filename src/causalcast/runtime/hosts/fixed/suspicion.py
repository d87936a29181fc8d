"""The failure detector of fixed members suspects a peer from which nothing has arrived for `SUSPECT_S`.

A peer that is well is heard more often, because an idle link has a heartbeat every `HEARTBEAT_S` and a broken link is
dialled again at once. The suspicion ends when the peer is heard again. The silence of a peer that was never there
counts from the start of the detector. `FixedLiveness` owns the detector, and acts on its verdicts.
"""

import asyncio
import math
from collections.abc import Callable, Iterable

from causalcast.model import ProcessId
from causalcast.runtime.limits import ABSENT_S, DETECTIONS, NEXT_BEAT_S, SUSPECT_S
from causalcast.runtime.transport.shared_timers import SharedTimers


class Detector:
    """A timeout-based failure detector, which polls the silence of all peers `DETECTIONS` times per `SUSPECT_S`.

    While no peer can have missed a heartbeat yet, it polls only when this member sends its own heartbeats.
    """

    def __init__(self, heard: Callable[[], Iterable[tuple[ProcessId, float]]], timers: SharedTimers) -> None:
        """`heard` yields each peer that has not left, with the time at which it was last heard, or minus infinity."""
        self.silent: dict[ProcessId, float] = {}
        """The suspected peers, each with the loop time at which its silence began."""
        self._heard = heard
        self._ticking: asyncio.TimerHandle | None = None
        self._timers = timers
        self._changed: Callable[[ProcessId], None] = lambda _peer: None
        self._pause = 0.0
        """The longest expected time between the last poll and the next."""
        self._last = -math.inf
        self._from = 0.0
        """Silence before this loop time does not count, because this process itself was stopped or busy."""

    def start(self, changed: Callable[[ProcessId], None]) -> None:
        """Poll now and periodically. `changed` is called for each peer that becomes suspected or trusted again."""
        self._changed = changed
        self._poll()

    def _poll(self) -> None:
        loop = asyncio.get_running_loop()
        step = SUSPECT_S / DETECTIONS
        self._ticking = loop.call_later(step, self._poll)
        now = loop.time()
        if now - self._last > self._pause + step:
            self._from = now
        self._last = now
        self._pause = step
        longest = 0.0
        for peer, heard in self._heard():
            silence = now - max(heard, self._from)
            longest = max(longest, silence)
            if silence > SUSPECT_S and peer not in self.silent:
                self.silent[peer] = now - silence
                self._changed(peer)
            elif peer in self.silent and now - heard <= SUSPECT_S:
                del self.silent[peer]
                self._changed(peer)
        # Only a late poll reveals that this process was suspended, so poll frequently just before a peer's silence
        # would reach the timeout.
        pause = min(ABSENT_S + step - longest, NEXT_BEAT_S)
        if pause > step and not self.silent and not self._ticking.cancelled():
            self._pause = pause
            self._ticking.cancel()
            self._ticking = self._timers.call_within(pause, self._poll)

    def suspect(self, peer: ProcessId) -> None:
        """Suspect `peer` at once, without waiting for the timeout."""
        if peer not in self.silent:
            self.silent[peer] = min(self._last, asyncio.get_running_loop().time())
            self._changed(peer)

    def reset_silence(self) -> None:
        """Ignore all peers' silence so far, because this process has been refusing connections."""
        self._from = asyncio.get_running_loop().time()

    def silence(self) -> dict[ProcessId, float]:
        """Return for how many seconds each suspected peer had been silent at the last poll."""
        return {peer: self._last - since for peer, since in self.silent.items()}

    def stop(self) -> None:
        """Stop polling the peers' silence."""
        if self._ticking is not None:
            self._ticking.cancel()
