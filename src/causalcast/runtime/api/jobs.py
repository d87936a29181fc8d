"""A `Job` is a coroutine that one thread has an event loop in another thread run.

Most such work never waits. `asyncio.run_coroutine_threadsafe` takes three iterations of the event loop for it, and a
future with a condition variable. A job starts its task eagerly, and leaves it to the caller how to be woken.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress
from typing import TYPE_CHECKING, cast

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable
    from concurrent.futures import Future


class Job[T]:
    """Work that runs as a task, unless it is cancelled before it begins."""

    __slots__ = ("_is_cancelled", "_on_end", "_work", "task")

    def __init__(self, work: Callable[[], Awaitable[T]], on_end: Callable[[asyncio.Task[T]], object]) -> None:
        """`on_end` gets the finished task. It runs behind the callbacks that the work has scheduled, such as writes."""
        self.task: asyncio.Task[T] | None = None
        self._work = work
        self._on_end = on_end
        self._is_cancelled = False

    def begin(self) -> None:
        """Run the work until it first waits. Call this on the event loop."""
        asyncio.Task(self._run(), loop=asyncio.get_running_loop(), eager_start=True)

    def cancel(self) -> None:
        """Cancel the work. Any thread may call this."""
        # This sets the flag and then reads `task`, and `_run` does the reverse, so one of them sees the other.
        self._is_cancelled = True
        if (task := self.task) is not None:
            with suppress(RuntimeError):  # the loop has closed, so the task has ended
                task.get_loop().call_soon_threadsafe(task.cancel)

    async def _run(self) -> T:
        # `begin` would get no task if the work raised `SystemExit`.
        self.task = cast("asyncio.Task[T]", asyncio.current_task())
        self.task.add_done_callback(self._on_end)
        del self._on_end  # it may refer to this job, and that cycle would keep the result until a collection
        if self._is_cancelled:
            raise asyncio.CancelledError
        return await self._work()


def copy_outcome[T](future: Future[T], task: asyncio.Task[T]) -> None:
    """Give `future` the outcome of a finished `task`, unless it was cancelled."""
    if task.cancelled():
        future.cancel()
    if not future.set_running_or_notify_cancel():
        return
    if (error := task.exception()) is None:
        future.set_result(task.result())
    else:
        future.set_exception(error)
