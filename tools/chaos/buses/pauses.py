"""A paused virtual machine. Unlike in a frozen process, its clocks and timers stop too, so it cannot notice the pause.

All processes of a `Cluster` share one clock. Under `own_clocks`, each reads that clock less its pauses.
"""

import asyncio
import contextlib
import heapq
from collections.abc import Iterator
from typing import Any, Final
from unittest.mock import patch
from weakref import WeakKeyDictionary

from causalcast.virtual.loop import VirtualLoop
from causalcast.virtual.process import CURRENT, VirtualProcess

true_time: Final = VirtualLoop.time
"""Returns the time of a loop, whichever process asks."""
_read_true_clock: Final = VirtualLoop.read_clock
_call_at_true_time: Final = VirtualLoop.call_at
_paused_s: Final[WeakKeyDictionary[VirtualProcess, float]] = WeakKeyDictionary()


class _OwnTimer(asyncio.TimerHandle):
    """A timer on the clock of `process`."""

    process: VirtualProcess | None


class NetworkLoop:
    """The loop as the network uses it. Packets travel in true time, whichever process sends them."""

    def __init__(self, loop: VirtualLoop) -> None:
        self._loop = loop

    def __getattr__(self, name: str) -> Any:
        return getattr(self._loop, name)

    def time(self) -> float:
        """Return the true time."""
        return true_time(self._loop)

    def call_at(self, when: float, *call: Any, context: Any = None) -> asyncio.TimerHandle:
        """Set a timer that no pause delays."""
        return _call_at_true_time(self._loop, when, *call, context=context)

    def call_later(self, delay: float, *call: Any, context: Any = None) -> asyncio.TimerHandle:
        """Do the same after a delay."""
        return self.call_at(self.time() + delay, *call, context=context)


def _lag_s() -> float:
    process = CURRENT.get()
    return 0 if process is None else _paused_s.get(process, 0)


def _call_at(loop: VirtualLoop, when: float, callback: Any, *args: Any, context: Any = None) -> asyncio.TimerHandle:
    timer = _OwnTimer(when, callback, args, loop, context)
    timer.process = CURRENT.get()
    heapq.heappush(loop._timers, (when + _lag_s(), next(loop.serial_numbers), timer))
    return timer


@contextlib.contextmanager
def own_clocks() -> Iterator[None]:
    """Give each process its own clock, in the clusters that this block makes. Their networks need `NetworkLoop`."""
    with patch.multiple(
        VirtualLoop,
        time=lambda loop: true_time(loop) - _lag_s(),
        read_clock=lambda loop: _read_true_clock(loop) - _lag_s(),
        call_at=_call_at,
    ):
        yield


def stop_clocks(loop: VirtualLoop, process: VirtualProcess, seconds: float) -> None:
    """Stop the clocks and timers of `process` for the next `seconds`. The caller keeps it from running meanwhile."""
    _paused_s[process] = _paused_s.get(process, 0) + seconds
    loop._timers[:] = sorted(
        (when + seconds * (type(timer) is _OwnTimer and timer.process is process), number, timer)
        for when, number, timer in loop._timers
    )
