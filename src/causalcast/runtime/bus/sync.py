"""`SyncBus` serves programs that have threads and no event loop. Its bus runs on a loop in a thread of its own."""

from __future__ import annotations

import atexit
import inspect
import logging
import time
from collections import deque
from contextlib import suppress
from typing import TYPE_CHECKING, Self

from causalcast.model import GapError, GroupClosedError, LastHolderError
from causalcast.runtime.api.member_thread import MemberThread
from causalcast.runtime.bus.bus import Bus
from causalcast.runtime.bus.subscription import checked_on_gap
from causalcast.runtime.limits import QUICK_EVENTS_AT_ONCE

if TYPE_CHECKING:
    from causalcast.model import Message
    from causalcast.runtime.bus.bus import BusStatus
    from causalcast.runtime.bus.subscription import OnGap, Subscription

logger = logging.getLogger("causalcast")


class SyncBus:
    """A blocking wrapper for a bus that has not been entered: `SyncBus(causalcast.Bus(...))`.

    Any thread may call any method, which behaves and raises as that of `Bus` does. A `timeout` is in seconds; after a
    `TimeoutError` nothing was sent or consumed. Start it after a server has forked.
    """

    def __init__(self, bus: Bus) -> None:
        if not isinstance(bus, Bus):
            raise TypeError(f"SyncBus takes a causalcast.Bus or WorkerBus, not {bus!r}")
        self._bus = bus
        self._thread = MemberThread(bus.name, "SyncBus", bus.status)

    def start(self, timeout: float | None = None) -> Self:
        """Start the thread and enter the group. The bus closes at the program's exit, if not before."""
        self._thread.start()
        atexit.register(self._close_quietly)
        try:
            self._thread.wait(self._bus.__aenter__, timeout)
        except BaseException:
            self.close()
            raise
        return self

    def publish(self, topic: str, payload: bytes, *, timeout: float | None = None) -> None:
        """Send `payload` to all subscriptions of `topic`, see `Bus.publish`."""
        self._thread.wait(lambda: self._bus.publish(topic, payload), timeout)

    def flush(self, timeout: float | None = None) -> None:
        """Wait until another member has all publications so far, see `Bus.flush`."""
        self._thread.wait(lambda: self._bus.flush(timeout))

    def subscribe(self, topic: str, *topics: str, on_gap: OnGap | None = None) -> SyncSubscription:
        """Return a new reader of these topics, for `with`.

        A plain `on_gap` runs in the thread that reads, and an async one on the event loop of the bus.
        """
        return SyncSubscription(self._thread, self._bus.subscribe(topic, *topics), on_gap)

    def status(self) -> BusStatus:
        """Return the bus's status now."""

        async def read() -> BusStatus:
            return self._bus.status()

        return self._thread.wait(read)

    def close(self, timeout: float | None = None) -> None:
        """Close the bus and end its thread. Does nothing before `start`, a second time, or in a forked child.

        Raises `LastHolderError` as `Bus.close` does. At the program's exit that error is only logged.
        """
        if not self._thread.is_in_this_process:
            return
        try:
            with suppress(GroupClosedError):
                self._thread.wait(lambda: self._bus.close(timeout))
        finally:
            atexit.unregister(self._close_quietly)
            self._thread.stop()

    def _close_quietly(self) -> None:
        try:
            self.close()
        except LastHolderError as error:
            logger.warning("%s", error)

    def __enter__(self) -> Self:
        return self if self._thread.has_started else self.start()

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        if kind is None:
            self.close()
        else:
            self._close_quietly()


class SyncSubscription:
    """A `Subscription` for one thread: `with` begins and ends it, and `for` or `receive` reads it."""

    def __init__(self, thread: MemberThread, subscription: Subscription, on_gap: OnGap | None = None) -> None:
        self._on_gap = checked_on_gap(on_gap)
        self._thread = thread
        self._subscription = subscription
        self._taken: deque[Message] = deque()
        """Messages on their way to `receive`. They come in batches, since each costs two thread switches otherwise."""

    def receive(self, timeout: float | None = None) -> Message:
        """Return the next message. Raises `GapError`, `TimeoutError`, and at the end `GroupClosedError`."""

        async def take() -> None:
            try:
                self._taken.extend(await self._subscription._next_batch(QUICK_EVENTS_AT_ONCE))
            except StopAsyncIteration:
                raise GroupClosedError("the subscription has ended, or its bus is closed") from None

        while True:
            with suppress(IndexError):
                return self._taken.popleft()
            began = time.monotonic()
            try:
                self._thread.wait(take, timeout)
            except GapError as gap:
                self._report(gap)
                timeout = timeout and max(timeout - (time.monotonic() - began), 0.0)

    def _report(self, gap: GapError) -> None:
        if self._on_gap is None:
            raise gap
        result = self._on_gap(gap)
        if inspect.isawaitable(result):
            self._thread.wait(lambda: result)

    def add(self, topic: str, *topics: str) -> None:
        """Read these topics too, see `Subscription.add`. Any thread may call this, also while another one reads."""
        self._thread.wait(lambda: self._subscription.add(topic, *topics))

    def remove(self, topic: str, *topics: str) -> None:
        """Stop reading these topics, see `Subscription.remove`. Any thread may call this."""

        async def remove() -> None:
            self._subscription.remove(topic, *topics)

        with suppress(GroupClosedError):
            self._thread.wait(remove)

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> Message:
        try:
            return self.receive()
        except GroupClosedError:
            raise StopIteration from None

    def __enter__(self) -> Self:
        try:
            self._thread.wait(self._subscription.__aenter__)
        except KeyboardInterrupt:  # entering may have succeeded in the bus's thread
            self.__exit__()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        self._taken.clear()
        with suppress(GroupClosedError):
            self._thread.wait(self._subscription.__aexit__)
