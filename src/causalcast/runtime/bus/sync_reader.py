"""The thread of a `SyncBus`, and what its subscriptions and services have in common.

A reader that finds its queue empty sleeps on a lock, and the bus's thread hands it what comes next. Asking that thread
would cost a task and two further thread switches. So a reader asks only for a backlog, a gap, a timeout and the end.
"""

from __future__ import annotations

import asyncio
import inspect
import threading
import time
from abc import ABC, abstractmethod
from collections import deque
from contextlib import suppress
from typing import TYPE_CHECKING, Any, Protocol, Self

from causalcast.model import GapError, GroupClosedError
from causalcast.runtime.api.member_thread import MemberThread
from causalcast.runtime.bus.subscription import checked_on_gap

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from causalcast.runtime.bus.outbox import Outbox
    from causalcast.runtime.bus.subscription import OnGap, Subscription
    from causalcast.runtime.bus.topics import Prefix
    from causalcast.runtime.hosts.status import Status


class BusThread(MemberThread):
    """The thread of a bus, and its outbox once the bus is entered."""

    def __init__(self, name: str, status: Callable[[], Status]) -> None:
        super().__init__(name, "SyncBus", status)
        self.outbox: Outbox | None = None
        self.readers: set[SyncReader[Any]] = set()
        """The entered subscriptions and services. Only this thread uses the set."""
        self._watching: asyncio.Task[None] | None = None

    def serve(self, outbox: Outbox) -> None:
        """Begin to serve publishers and readers. Call this in this thread, once the bus is entered."""
        self.outbox = outbox
        self._watching = asyncio.create_task(self._wake_readers_at_end(), name="causalcast wakes the last readers")

    @property
    def hands_over(self) -> bool:
        """Whether the calling thread may sleep until this thread wakes it."""
        is_running = self._watching is not None and self.is_in_this_process and not self.is_current
        return is_running and not self.outbox  # a signal may have kept a publisher from waking the outbox

    async def _wake_readers_at_end(self) -> None:
        """The event loop cancels its tasks when it ends, which it does also if closing the bus was interrupted."""
        try:
            await asyncio.Event().wait()
        finally:
            self._watching = None
            for reader in self.readers:
                reader._wake_all()

    def wait_in_order[T](
        self, work: Callable[[], Awaitable[T]], timeout: float | None = None, spent_s: float = 0.0
    ) -> T:
        """Do what `wait` does, behind all publications so far for which the bus has room."""

        async def in_order() -> T:
            if self.outbox is not None:
                await self.outbox.settled()
            return await work()

        return self.wait(in_order, timeout, spent_s)

    def wait_behind_outbox[T](self, work: Callable[[], Awaitable[T]], timeout: float | None = None) -> T:
        """Do what `wait` does, behind all publications so far. Raises as `Outbox.put` does."""

        async def in_order() -> T:
            if self.outbox is not None:
                await self.outbox.emptied()
            return await work()

        return self.wait(in_order, timeout)


class _Reader(Protocol):
    """A `Subscription` or a `Service`."""

    async def __aenter__(self) -> object: ...

    async def __aexit__(self, *_: object) -> None: ...

    def remove(self, topic: str | Prefix, *topics: str | Prefix) -> None: ...

    def stop(self) -> None: ...


class SyncReader[T](ABC):
    """The base of `SyncSubscription` and `SyncService`."""

    def __init__(self, thread: BusThread, reader: _Reader, queue: Subscription, on_gap: OnGap | None) -> None:
        """`queue` has the items of `reader`."""
        self._on_gap = checked_on_gap(on_gap)
        self._thread = thread
        self._reader = reader
        self._queue = queue
        self._was_entered = False
        self._taken: deque[T] = deque()
        """The items on their way to `receive`."""
        self._sleepers: deque[threading.Lock] = deque()
        """The lock of each thread that waits to be handed an item.

        A reader appends and then looks at the queue, and the bus's thread fills the queue and then looks here. So no
        reader sleeps beside an item.
        """

    @abstractmethod
    async def _take(self) -> list[T]:
        """Wait for the next items, in the bus's thread. Raises as the iteration does."""

    @abstractmethod
    def _take_ready(self) -> list[T]:
        """Do what `_take` does, but return no items where that would wait or raise."""

    def receive(self, timeout: float | None = None) -> T:
        """Return the next item. Raises `GapError`, `TimeoutError`, and `GroupClosedError` at the iteration's end."""
        began = None
        while True:
            try:
                return self._taken.popleft()
            except IndexError:
                began = began or time.monotonic()
            if self._sleep(timeout and timeout - (time.monotonic() - began)):
                continue
            try:
                self._ask(timeout, time.monotonic() - began)
            except GapError as gap:
                self._report(gap)

    def _sleep(self, seconds: float | None) -> bool:
        """Sleep while the queue is empty, and return true. Return false if the caller must ask the bus's thread."""
        if seconds is not None and not seconds > 0:
            return False
        lock = threading.Lock()
        lock.acquire()
        is_woken = False
        try:
            self._sleepers.append(lock)
            if self._queue._is_idle and not self._taken and self._thread.hands_over:
                is_woken = lock.acquire(timeout=-1 if seconds is None else min(seconds, threading.TIMEOUT_MAX))
        finally:
            if not is_woken:
                with suppress(ValueError):  # the bus's thread has just taken it
                    self._sleepers.remove(lock)
        return is_woken

    def _ask(self, timeout: float | None, spent_s: float) -> None:
        """Have the bus's thread fill `_taken`. Raises as `receive` does."""
        self._thread.wait_in_order(self._fill, timeout, spent_s)

    async def _fill(self) -> None:
        try:
            if not self._taken:  # an item may have been handed over since the caller looked
                self._taken.extend(await self._take())
        except StopAsyncIteration:
            raise GroupClosedError("the subscription has ended, or its bus is closed") from None

    def _note_change(self) -> None:
        self._queue._changed.set()
        self._hand_over()

    def _hand_over(self) -> None:
        """Give each sleeping reader the next items. One that is woken without any asks for the gap or the end."""
        while self._sleepers and not self._queue._is_idle and (lock := self._next_sleeper()) is not None:
            self._taken.extend(self._take_ready())
            lock.release()

    def _wake_all(self) -> None:
        while (lock := self._next_sleeper()) is not None:
            lock.release()

    def _next_sleeper(self) -> threading.Lock | None:
        try:
            return self._sleepers.popleft()
        except IndexError:
            return None

    def _report(self, gap: GapError) -> None:
        if self._on_gap is None:
            raise gap
        result = self._on_gap(gap)
        if inspect.isawaitable(result):
            self._thread.wait_in_order(lambda: result)

    def remove(self, topic: str | Prefix, *topics: str | Prefix) -> None:
        """Unsubscribe from these topics, as `Subscription.remove` does. Any thread may call this."""

        async def remove() -> None:
            self._reader.remove(topic, *topics)

        with suppress(GroupClosedError):
            self._thread.wait_in_order(remove)

    def stop(self) -> None:
        """Stop as a `Subscription` or a `Service` does. Any thread or signal handler may call this."""

        async def stop() -> None:
            if self._thread.outbox is not None:
                await self._thread.outbox.settled()
            self._reader.stop()

        if not self._was_entered:
            raise RuntimeError("a subscription or a service can be stopped only after its `with` block has begun")
        # This must not wait. A signal may have interrupted a call that holds a lock which the bus's thread needs.
        with suppress(GroupClosedError):
            self._thread.submit(stop)

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> T:
        try:
            return self.receive()
        except GroupClosedError:
            raise StopIteration from None

    def __enter__(self) -> Self:
        async def enter() -> None:
            await self._reader.__aenter__()
            self._queue._on_change = self._note_change
            self._thread.readers.add(self)

        try:
            self._thread.wait_in_order(enter)
        except KeyboardInterrupt:  # entering may have succeeded in the bus's thread
            self.__exit__()
            raise
        self._was_entered = True
        return self

    def __exit__(self, *_: object) -> None:
        async def leave() -> None:
            await self._reader.__aexit__()
            self._wake_all()
            self._thread.readers.discard(self)

        self._taken.clear()
        with suppress(GroupClosedError):
            self._thread.wait_in_order(leave)
