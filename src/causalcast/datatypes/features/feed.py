"""This module hands a replica's changes to callbacks and asynchronous iterators."""

import asyncio
import logging
import weakref
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from typing import Any, Self

from causalcast.datatypes.documents.changes import Change, ChangeSelection
from causalcast.model import NoRoomError

MAX_WAITING_CHANGES = 65_536
"""An iterator that is so far behind is ended: the replica never waits for a reader."""

_log = logging.getLogger("causalcast.datatypes")


class Changes:
    """An asynchronous iterator over the changes since it was made. At most `MAX_WAITING_CHANGES` wait in it."""

    def __init__(self, selection: ChangeSelection) -> None:
        self.selection = selection
        self._waiting: deque[Change] = deque()
        self._ready = asyncio.Event()
        self._loop: asyncio.AbstractEventLoop | None = None
        """The event loop to which `_ready` belongs. A blocking worker gets a new loop after a fork."""
        self._end: Exception | None = None

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Change:
        while not self._waiting:
            if self._end is not None:
                raise self._end.with_traceback(None)
            if self._ready.is_set() or self._loop is not asyncio.get_running_loop():
                self._ready = asyncio.Event()
                self._loop = asyncio.get_running_loop()
            await self._ready.wait()
        return self._waiting.popleft()

    def put(self, change: Change) -> None:
        if len(self._waiting) >= MAX_WAITING_CHANGES:
            self._waiting.clear()
            self.end(NoRoomError(f"{MAX_WAITING_CHANGES:,} changes were not consumed; call changes() and read again"))
        elif self._end is None:
            self._waiting.append(change)
            self._ready.set()

    def end(self, error: Exception) -> None:
        self._end = self._end or error
        self._ready.set()


class ChangeFeed:
    """All listeners of a replica. Each gets the changes in the order in which they were applied."""

    def __init__(self) -> None:
        self.callbacks: dict[object, tuple[ChangeSelection, Callable[[Change], object]]] = {}
        self.iterators: weakref.WeakSet[Changes] = weakref.WeakSet()  # leaving an `async for` unsubscribes
        self._untold: deque[Change] = deque()
        """The change that the callbacks are hearing of, and then those that they have made meanwhile."""

    def wants_before(self, path: tuple[str, ...]) -> bool:
        """Return whether any listener wants the value that a path had before a batch."""
        selections = [selection for selection, _ in self.callbacks.values()]
        selections += [iterator.selection for iterator in self.iterators]
        return any(selection.wants_before(path) for selection in selections)

    def publish(self, change: Change) -> None:
        """Tell everybody. A change that a callback makes waits until all have heard of the current one."""
        for iterator in self.iterators:
            if wanted := iterator.selection.narrow(change):
                iterator.put(wanted)
        self._untold.append(change)
        if len(self._untold) > 1:
            return
        try:
            while self._untold:
                for key, (selection, callback) in list(self.callbacks.items()):
                    if key in self.callbacks and (wanted := selection.narrow(self._untold[0])):
                        tell(callback, wanted, wanted.dot)
                self._untold.popleft()
        finally:
            self._untold.clear()


def tell(callback: Callable[[Any], object], change: object, occasion: object) -> None:
    """Call a subscriber, and log what it raises.

    That must not reach the writer or the group: the batch is applied and sent.
    """
    try:
        callback(change)
    except BaseException as error:
        _log.exception("the subscriber %r failed at %s", callback, occasion)
        if isinstance(error, KeyboardInterrupt):  # it was meant for the program, which gets it between two batches
            with suppress(RuntimeError):
                asyncio.get_running_loop().call_soon(_interrupt)


def _interrupt() -> None:
    raise KeyboardInterrupt
