"""The thread of a `SyncBus`, and what its subscriptions and services have in common."""

from __future__ import annotations

import inspect
import time
from abc import ABC, abstractmethod
from collections import deque
from contextlib import suppress
from typing import TYPE_CHECKING, Protocol, Self

from causalcast.model import GapError, GroupClosedError
from causalcast.runtime.api.member_thread import MemberThread
from causalcast.runtime.bus.subscription import checked_on_gap

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from causalcast.runtime.bus.outbox import Outbox
    from causalcast.runtime.bus.subscription import OnGap
    from causalcast.runtime.bus.topics import Prefix


class BusThread(MemberThread):
    """The thread of a bus, and its outbox once the bus is entered."""

    outbox: Outbox | None = None

    def wait_in_order[T](self, work: Callable[[], Awaitable[T]], timeout: float | None = None) -> T:
        """Do what `wait` does, behind all publications so far for which the bus has room."""

        async def in_order() -> T:
            if self.outbox is not None:
                await self.outbox.settled()
            return await work()

        return self.wait(in_order, timeout)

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

    def __init__(self, thread: BusThread, reader: _Reader, on_gap: OnGap | None) -> None:
        self._on_gap = checked_on_gap(on_gap)
        self._thread = thread
        self._reader = reader
        self._was_entered = False
        self._taken: deque[T] = deque()
        """The items on their way to `receive`."""

    @abstractmethod
    async def _take(self) -> list[T]:
        """Wait for the next items, in the bus's thread. Raises as the iteration does."""

    def receive(self, timeout: float | None = None) -> T:
        """Return the next item. Raises `GapError`, `TimeoutError`, and `GroupClosedError` at the iteration's end."""

        async def take() -> None:
            try:
                self._taken.extend(await self._take())
            except StopAsyncIteration:
                raise GroupClosedError("the subscription has ended, or its bus is closed") from None

        while True:
            try:
                return self._taken.popleft()
            except IndexError:
                began = time.monotonic()
            try:
                self._thread.wait_in_order(take, timeout)
            except GapError as gap:
                self._report(gap)
                timeout = timeout and max(timeout - (time.monotonic() - began), 0.0)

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
        try:
            self._thread.wait_in_order(self._reader.__aenter__)
        except KeyboardInterrupt:  # entering may have succeeded in the bus's thread
            self.__exit__()
            raise
        self._was_entered = True
        return self

    def __exit__(self, *_: object) -> None:
        self._taken.clear()
        with suppress(GroupClosedError):
            self._thread.wait_in_order(self._reader.__aexit__)
