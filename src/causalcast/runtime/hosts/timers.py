"""This part schedules what a process asks to happen later: its timers, and the messages that it sends to itself.

The process calls `start` and `cancel` through its port. A due timer goes to `BaseHost.fire`, and a due message to
`BaseHost.echo`, which pass them on as inputs. Each timer has at most one pending handle, and nothing is passed on from
within a call of the process.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable, Collection
from typing import TYPE_CHECKING, Final

from causalcast.model import ProcessId
from causalcast.protocols import Timer, WireMessage
from causalcast.protocols.overlay import cptcast, plumtree
from causalcast.runtime.limits import PROBE_QUIET_S, REQUEST_DELAY_MOST_S

if TYPE_CHECKING:
    from causalcast.runtime.hosts.base import BaseHost

_REQUEST_TIMERS: Final = frozenset({cptcast.MISSING_TIMER, plumtree.MISSING_TIMER})
"""The timers after which a protocol asks another neighbour for a message that it lacks."""
_BACKLOG_POLLS: Final = 4
"""A link that was in the middle of a frame at this many polls in a row has a lasting backlog."""


class Timers:
    """The pending timers of one process."""

    def __init__(self, host: BaseHost) -> None:
        self._host = host
        self.sent_to_self: deque[WireMessage] = deque()
        """The messages that the process has sent to itself and not received yet."""
        self.pending: dict[Timer, asyncio.TimerHandle] = {}

    def send_to_self(self, message: WireMessage) -> None:
        """Have the process receive `message` later, since it must not be called from within its own call."""
        host = self._host
        self.sent_to_self.append(message)
        host.loop.call_soon(host.echo)

    def start(self, delay_ns: int, timer: Timer) -> None:
        """Start `timer`, or restart it if it is pending. This is `Port.set_timer`."""
        host = self._host
        self.cancel(timer)
        is_request = type(timer) is tuple and timer[0] in _REQUEST_TIMERS
        fire = self._fire_unless_backlogged if is_request else host.fire
        self.pending[timer] = host.loop.call_later(delay_ns / 1e9, fire, timer)

    def _fire_unless_backlogged(
        self,
        timer: Timer,
        backlogged: set[ProcessId] | None = None,
        polls: int = 0,
        was_busy: Collection[ProcessId] = (),
    ) -> None:
        """Fire a timer that asks for a missing message, once that message cannot be queued on a slow link.

        Only a link with a backlog is in the middle of a frame at every poll. `backlogged` has the peers whose links
        were so at all polls so far. A poll may also fall between two frames, so a lasting backlog counts as ended only
        after two polls in a row without a partial frame.
        """
        host = self._host
        busy = host.mesh.amid_frames()
        excused = was_busy if polls >= _BACKLOG_POLLS else ()
        backlogged = busy if backlogged is None else backlogged & busy.union(excused)
        if backlogged and polls * PROBE_QUIET_S < REQUEST_DELAY_MOST_S:
            again = self._fire_unless_backlogged
            self.pending[timer] = host.loop.call_later(PROBE_QUIET_S, again, timer, backlogged, polls + 1, busy)
        else:
            host.fire(timer)

    def cancel(self, timer: Timer) -> None:
        """Cancel `timer` if it is pending. This is `Port.cancel_timer`."""
        handle = self.pending.pop(timer, None)
        if handle is not None:
            handle.cancel()

    def cancel_all(self) -> None:
        """Cancel all timers and drop the process's pending messages to itself, because the process ends."""
        for handle in self.pending.values():
            handle.cancel()
        self.pending.clear()
        self.sent_to_self.clear()

    def postpone(self, timer: Timer, seconds: float, fire: Callable[[], None]) -> None:
        """Keep a due timer pending for `seconds` more, and then call `fire`."""
        self.pending[timer] = self._host.loop.call_later(seconds, fire)

    def forget(self, timer: Timer) -> None:
        """Forget a timer that is being passed to the process."""
        self.pending.pop(timer, None)
