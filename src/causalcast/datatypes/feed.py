"""Hands a replica's changes to callbacks and asynchronous iterators."""

from __future__ import annotations

import asyncio
import logging
import weakref
from collections import deque
from typing import TYPE_CHECKING, Self

from causalcast.model import NoRoomError

if TYPE_CHECKING:
    from collections.abc import Callable

    from causalcast.datatypes.changes import Change

MAX_WAITING_CHANGES = 65_536
"""An iterator that is so far behind is ended: the replica never waits for a reader."""

_log = logging.getLogger("causalcast.datatypes")


class Changes:
    """The changes since this iterator was made."""

    def __init__(self) -> None:
        self._waiting: deque[Change] = deque()
        self._ready = asyncio.Event()
        self._end: Exception | None = None

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Change:
        while not self._waiting:
            if self._end is not None:
                raise self._end.with_traceback(None)
            self._ready.clear()
            await self._ready.wait()
        return self._waiting.popleft()

    def put(self, change: Change) -> None:
        if len(self._waiting) >= MAX_WAITING_CHANGES:
            self._waiting.clear()
            self.end(NoRoomError(f"{MAX_WAITING_CHANGES:,} changes were not taken; call changes() and read again"))
        elif self._end is None:
            self._waiting.append(change)
            self._ready.set()

    def end(self, error: Exception) -> None:
        self._end = self._end or error
        self._ready.set()


class Feed:
    """All listeners of a replica. Each gets the changes in the order in which they were applied."""

    def __init__(self) -> None:
        self.callbacks: dict[object, Callable[[Change], object]] = {}
        self.iterators: weakref.WeakSet[Changes] = weakref.WeakSet()  # leaving an `async for` unsubscribes
        self._untold: deque[Change] = deque()

    def publish(self, change: Change) -> None:
        """Tell everybody. A change that a callback makes waits until all have heard of the current one."""
        for iterator in self.iterators:
            iterator.put(change)
        self._untold.append(change)
        if len(self._untold) > 1:
            return
        try:
            while self._untold:
                for callback in list(self.callbacks.values()):
                    try:
                        callback(self._untold[0])
                    except Exception:
                        _log.exception("the subscriber %r failed at batch %s", callback, self._untold[0].dot)
                self._untold.popleft()
        finally:
            self._untold.clear()
