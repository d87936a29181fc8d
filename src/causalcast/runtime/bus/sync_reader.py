"""The background thread of a `SyncBus`, and the base class of its blocking subscriptions and services.

A reading thread that finds its queue empty sleeps on a lock, and the bus's thread passes it the next item. A call into
the bus's thread would cost a task and two further thread switches. So a reading thread makes such a call only for a
backlog, a gap, a timeout and the end of the iteration.
"""

import asyncio
import inspect
import threading
import time
from abc import ABC, abstractmethod
from collections import deque
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Any, Protocol, Self

from causalcast.model import GapError, GroupClosedError
from causalcast.runtime.api.member_thread import MemberThread
from causalcast.runtime.bus.outbox import Outbox
from causalcast.runtime.bus.subscription import OnGap, Subscription, checked_on_gap
from causalcast.runtime.bus.topics import Prefix
from causalcast.runtime.hosts.status import Status


class BusThread(MemberThread):
    """The thread of a bus, and its outbox once the bus is entered."""

    def __init__(self, name: str, status: Callable[[], Status]) -> None:
        super().__init__(name, "SyncBus", status)
        self.outbox: Outbox | None = None
        self.readers: set[SyncReader[Any]] = set()
        """The open subscriptions and services. Only the bus's thread uses this set."""
        self._watching: asyncio.Task[None] | None = None

    def serve(self, outbox: Outbox) -> None:
        """Begin to serve publishers and subscribers. Call this in the bus's thread, once the bus is entered."""
        self.outbox = outbox
        self._watching = asyncio.create_task(self._wake_readers_at_end(), name="causalcast wakes the last readers")

    @property
    def hands_over(self) -> bool:
        """Whether the calling thread may sleep until the bus's thread wakes it with the next item."""
        is_running = self._watching is not None and self.is_in_this_process and not self.is_current
        return is_running and not self.outbox  # after a signal, the outbox may have messages but not be woken

    async def _wake_readers_at_end(self) -> None:
        """Wake all blocked subscribers when the ending event loop cancels this task, even if `close` was cut short."""
        try:
            await asyncio.Event().wait()
        finally:
            self._watching = None
            for reader in self.readers:
                reader._wake_all()

    def wait_in_order[T](
        self, work: Callable[[], Awaitable[T]], timeout: float | None = None, spent_s: float = 0.0
    ) -> T:
        """Run `work` in the bus's thread and wait for it, after draining the outbox as far as backpressure allows."""

        async def in_order() -> T:
            if self.outbox is not None:
                await self.outbox.settled()
            return await work()

        return self.wait(in_order, timeout, spent_s)

    def wait_behind_outbox[T](self, work: Callable[[], Awaitable[T]], timeout: float | None = None) -> T:
        """Run `work` in the bus's thread and wait for it, after sending all queued messages. Raises their errors."""

        async def in_order() -> T:
            if self.outbox is not None:
                await self.outbox.emptied()
            return await work()

        return self.wait(in_order, timeout)


class _Reader(Protocol):
    """The interface that `Subscription` and `Service` share, as their blocking wrappers use it."""

    async def __aenter__(self) -> object: ...

    async def __aexit__(self, *_: object) -> None: ...

    def remove(self, topic: str | Prefix, *topics: str | Prefix) -> None: ...

    def stop(self) -> None: ...


class SyncReader[T](ABC):
    """The base of `SyncSubscription` and `SyncService`."""

    def __init__(self, thread: BusThread, reader: _Reader, queue: Subscription, on_gap: OnGap | None) -> None:
        """`reader` is the wrapped subscription or service, and `queue` is the subscription that buffers its items."""
        self._on_gap = checked_on_gap(on_gap)
        self._thread = thread
        self._reader = reader
        self._queue = queue
        self._was_entered = False
        self._taken: deque[T] = deque()
        """The messages or requests taken from the subscription's queue that `receive` has not returned yet."""
        self._sleepers: deque[threading.Lock] = deque()
        """One lock for each thread that sleeps until the bus's thread hands it a message or request.

        A reading thread appends its lock and then checks the queue, and the bus's thread fills the queue and then
        checks the locks. So no thread sleeps while the queue has an item.
        """

    @abstractmethod
    async def _take(self) -> list[T]:
        """Wait in the bus's thread for the next messages or requests.

        Raises the errors of the wrapped async iterator.
        """

    @abstractmethod
    def _take_ready(self) -> list[T]:
        """Return the queued messages or requests without waiting, or an empty list if a read would block or raise."""

    def receive(self, timeout: float | None = None) -> T:
        """Return the next message or request. Raises `GapError`, `TimeoutError`, and at the end `GroupClosedError`."""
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
        """Sleep until the bus's thread signals an item, and return true.

        On false, the caller must fetch items itself.
        """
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
                with suppress(ValueError):  # the bus's thread may have just removed this sleeper's lock
                    self._sleepers.remove(lock)
        return is_woken

    def _ask(self, timeout: float | None, spent_s: float) -> None:
        """Have the bus's thread fetch the next messages or requests into `_taken`. Raises the errors of `receive`."""
        self._thread.wait_in_order(self._fill, timeout, spent_s)

    async def _fill(self) -> None:
        try:
            if not self._taken:  # a message may have arrived since the reading thread checked
                self._taken.extend(await self._take())
        except StopAsyncIteration:
            raise GroupClosedError("the subscription has ended, or its bus is closed") from None

    def _note_change(self) -> None:
        self._queue._changed.set()
        self._hand_over()

    def _hand_over(self) -> None:
        """Wake each sleeping thread with the next items.

        A thread woken without items then fetches the gap or the end.
        """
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
        """Stop receiving, and end the iteration after the queued messages.

        Any thread or signal handler may call this.
        """

        async def stop() -> None:
            if self._thread.outbox is not None:
                await self._thread.outbox.settled()
            self._reader.stop()

        if not self._was_entered:
            raise RuntimeError("a subscription or a service can be stopped only after its `with` block has begun")
        # `stop` must not block: it may run in a signal handler, and the interrupted call may hold a lock that the bus's
        # thread needs.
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
        except KeyboardInterrupt:  # the subscription or service may already be open in the bus's thread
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
