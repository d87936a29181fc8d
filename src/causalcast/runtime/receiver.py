"""The receiving half of a `Group`: iteration, turns of the event loop, and the checks that every call makes."""

from __future__ import annotations

import asyncio
import time
from collections import deque
from threading import get_ident
from typing import TYPE_CHECKING, get_args

from causalcast.model import (
    Event,
    GroupClosedError,
    MembershipChanged,
    Tag,
)
from causalcast.runtime.limits import (
    EVENTS_AT_ONCE,
    TURN_S,
)

if TYPE_CHECKING:
    from collections.abc import Callable
    from typing import Self

    from causalcast.model import ProcessId
    from causalcast.runtime.applier import Applier
    from causalcast.runtime.founders import Founders
    from causalcast.runtime.handover import Idleness, Redelivery
    from causalcast.runtime.host import Host
    from causalcast.runtime.session_host import SessionHost
    from causalcast.runtime.tracing import Tracer


class Receiver:
    """Hands the events of a host to the application. A base of `Group`, so that an event costs no call between them."""

    def __init__(self, name: ProcessId) -> None:
        self.name = name
        """The name of this member."""
        self._loop: asyncio.AbstractEventLoop | None = None
        self._thread = 0
        self._entered = False
        self._applier: Applier | None = None
        self._redelivery: Redelivery | None = None
        self._idleness: Idleness | None = None
        self._founders: Founders | None = None
        self._tracer: Tracer | None = None
        self._host: Host | SessionHost | None = None
        self._queue: deque[Event] = deque()
        """That of the host while events can be taken from it, by `_take`; empty before and after."""
        self._take: Callable[[], Event] = self._queue.popleft
        self._first: Event | None = None
        """What the application is told first, and knows already: that it has joined."""
        self._in_turn = 0
        """Events taken and messages sent since the clock was last looked at."""
        self._turn_began = 0.0
        """When the event loop last got a turn from here, or nothing was there to take."""
        self._counts: dict[type, int] = dict.fromkeys((*get_args(Event), Tag), 0)
        """Events taken, and messages broadcast, by type."""
        self._closing = False
        self._over = False
        """Its links are closed."""

    def __aiter__(self) -> Self:
        if self._redelivery is not None:
            self._check_loop()
            self._redelivery.rewind()
            self._leave_fast_path()
        return self

    async def __anext__(self) -> Event:
        while True:
            if (
                not self._queue
                or (self._in_turn >= EVENTS_AT_ONCE and self._ends_turn())
                or get_ident() != self._thread
            ):
                other = await self._wait_for_event(self._running)
                if other is not None:
                    return other
            self._in_turn += 1
            # `_take_one`, without a call more for each event.
            event = self._take()
            self._counts[type(event)] += 1
            if self._tracer is not None:
                self._tracer.take(event)
            if type(event) is not MembershipChanged or not (self._founders and self._founders.drops(event)):
                return event

    def _take_one(self) -> Event:
        event = self._take()
        self._counts[type(event)] += 1
        if self._tracer is not None:
            self._tracer.take(event)
        return event

    def _leave_fast_path(self) -> None:
        self._queue = deque()

    async def _wait_for_event(self, host: Host | SessionHost) -> Event | None:
        """Give the event loop its turn, if it is due, and wait for an event; `None` if it is in the host's queue.

        Raises `StopAsyncIteration`, `EvictedError` or `ApplyError` if nothing comes any more.
        """
        if self._first is not None:
            event, self._first = self._first, None
            return event
        if not self._over:
            self._check_loop()
        applier, idleness, redelivery = self._applier, self._idleness, self._redelivery
        queue, arrived = (host.queue, host.arrived) if applier is None else (applier.news, applier.changed)
        while not self._over:
            if self._in_turn < EVENTS_AT_ONCE:
                self._in_turn += 1
                if redelivery is not None and redelivery.due:
                    return redelivery.next()
                if idleness is not None and idleness.runs and (stable := idleness.unfold()) is not None:
                    if self._tracer is not None:
                        self._tracer.take(stable)
                    return stable
                if queue:
                    if applier is None and not (idleness and idleness.runs):
                        self._queue = queue
                    return None if applier is None else queue.popleft()
                if host.failure or ((host.over or host.left) and not host.queue):
                    self._check_alive(host, closing=False)
                    break
                host.between_events()
                arrived.clear()
                await arrived.wait()
            else:
                host.between_events()
                await asyncio.sleep(0)
            self._begin_turn()
        raise StopAsyncIteration

    def _end(self) -> None:
        self._over = True
        self._leave_fast_path()

    @property
    def _running(self) -> Host | SessionHost:
        if self._host is None:
            raise RuntimeError("enter the group first: async with causalcast.open(...) as group")
        return self._host

    @property
    def _open(self) -> Host | SessionHost:
        host = self._running
        if self._closing:
            raise GroupClosedError(f"{self.name} has closed its group")
        self._check_loop()
        return host

    def _check_loop(self, *, entered: bool = True) -> None:
        if asyncio._get_running_loop() is not self._loop:
            raise RuntimeError(
                f"{self.name} belongs to the event loop that entered it, and this call comes from elsewhere; use "
                "asyncio.run_coroutine_threadsafe with that loop, or causalcast.SyncGroup in a threaded program"
            )
        if entered and not self._entered:
            raise RuntimeError(f"{self.name} has not entered its group yet: wait until `async with` has")

    def _is_stopped(self, host: Host | SessionHost) -> bool:
        return self._closing or host.over or host.failure is not None

    def _check_alive(self, host: Host | SessionHost, *, closing: bool = True) -> None:
        if closing and self._closing:
            raise GroupClosedError(f"{self.name} has closed its group; nothing was sent")
        if host.failure is not None:
            raise host.failure.with_traceback(None)
        if host.over:
            raise host.eviction()

    def _begin_turn(self) -> None:
        self._in_turn = 0
        self._turn_began = time.monotonic()

    def _ends_turn(self) -> bool:
        """After `EVENTS_AT_ONCE`: whether the event loop must get its turn now. If not, as many may follow."""
        if time.monotonic() - self._turn_began >= TURN_S:
            return True
        self._in_turn = 0
        return False
