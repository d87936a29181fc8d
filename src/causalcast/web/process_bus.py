"""`ProcessBus` gives each process one `WorkerBus`, which any thread and any event loop can use.

The bus runs in a thread of its own. A web framework tells its back end of no start and no end, and `async_to_sync`
makes a new event loop for each call of a script. So no loop of the application lives as long as the member must.
"""

from __future__ import annotations

import asyncio
import os
import threading
from typing import TYPE_CHECKING, Any, Final, TypeVar

from causalcast.runtime.bus.sync import SyncBus
from causalcast.runtime.bus.workers import WorkerBus

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from causalcast.runtime.bus.bus import BusStatus
    from causalcast.runtime.bus.sync import SyncSubscription

T = TypeVar("T")

START_S: Final = 60.0
"""How long a call waits for the bus to enter its group. The next call tries again."""


class ProcessBus:
    """One topic of a bus that starts at its first use in each process, so a server may fork after making it."""

    def __init__(self, topic: str, folder: str | os.PathLike[str], options: dict[str, Any]) -> None:
        """`folder` and `options` are the arguments of `WorkerBus`, whose errors come at once."""
        WorkerBus(folder, **options)._table.key_of(topic)
        self._topic = topic
        self._make: Callable[[], SyncBus] = lambda: SyncBus(WorkerBus(folder, **options))
        self._locks: dict[int, threading.RLock] = {}
        self._buses: dict[int, SyncBus] = {}
        self._subscriptions: dict[int, SyncSubscription] = {}
        """These three tables are by process id. A forked child cannot use its parent's entries."""

    def started(self) -> SyncBus:
        """Return this process's bus, and block while that enters its group. Raises as `SyncBus.start` does."""
        pid = os.getpid()
        if pid not in self._buses:
            with self._locks.setdefault(pid, threading.RLock()):
                if pid not in self._buses:
                    self._buses[pid] = self._make().start(START_S)
        return self._buses[pid]

    def subscribed(self) -> SyncSubscription:
        """Return this process's one subscription, and block until that is complete."""
        pid = os.getpid()
        if pid not in self._subscriptions:
            with self._locks.setdefault(pid, threading.RLock()):
                if pid not in self._subscriptions:
                    self._subscriptions[pid] = self.started().subscribe(self._topic).__enter__()
        return self._subscriptions[pid]

    async def subscribed_async(self) -> SyncSubscription:
        """Do what `subscribed` does, without blocking the caller's event loop."""
        return self._subscriptions.get(os.getpid()) or await asyncio.to_thread(self.subscribed)

    def publish(self, payload: bytes) -> None:
        """Publish, and block until the message is on its way."""
        self.started().publish(self._topic, payload)

    async def publish_async(self, payload: bytes) -> None:
        """Do what `publish` does, without blocking the caller's event loop."""
        bus = self._buses.get(os.getpid()) or await asyncio.to_thread(self.started)
        await self.run(lambda: bus._bus.publish(self._topic, payload))

    def run(self, work: Callable[[], Awaitable[T]]) -> Awaitable[T]:
        """Run `work` in the thread of the bus, which has started."""
        return asyncio.wrap_future(self.started()._thread.submit(work))

    def status(self) -> BusStatus:
        """Return the status of this process's bus. Raises `RuntimeError` before its first use."""
        if (bus := self._buses.get(os.getpid())) is None:
            raise RuntimeError("the bus of this process starts at its first use, and has no status yet")
        return bus.status()

    def close(self) -> None:
        """Leave the group, as at the program's exit. A later use starts a new bus."""
        self._subscriptions.pop(os.getpid(), None)
        if (bus := self._buses.pop(os.getpid(), None)) is not None:
            bus.close()
