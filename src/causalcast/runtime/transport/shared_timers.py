"""Periodic work that may be done early shares the wake-up of the heartbeats.

Waking a process costs more CPU than all its periodic work. So a component that has nothing urgent to do gives only a
deadline. It is called with the last round of heartbeats before the deadline, and its own timer never fires.

For example, with heartbeats at 2, 4 and 6 s, a deadline of 5 s is served at 4 s. Where heartbeats are suspended, as on
LoCaMu or an overlay, it is served at 5 s.
"""

import asyncio
from collections.abc import Callable


class SharedTimers:
    """Timers of one endpoint that may fire early, together with its heartbeats. Each callback has at most one."""

    def __init__(self) -> None:
        self._deadlines: dict[Callable[[], object], tuple[float, asyncio.TimerHandle]] = {}

    def call_within(self, seconds: float, callback: Callable[[], object]) -> asyncio.TimerHandle:
        """Call `callback` once, after `seconds` at the latest, unless the returned timer is cancelled before."""
        loop = asyncio.get_running_loop()
        timer = loop.call_later(seconds, self._call, callback)
        self._deadlines[callback] = loop.time() + seconds, timer
        return timer

    def call_due_before(self, loop_time: float) -> None:
        """Run now all callbacks that are due before `loop_time`, the latest time of the next round of heartbeats."""
        for callback, (deadline, timer) in list(self._deadlines.items()):
            if deadline < loop_time and not timer.cancelled():
                timer.cancel()
                self._call(callback)

    def _call(self, callback: Callable[[], object]) -> None:
        self._deadlines.pop(callback, None)
        callback()
