"""A `Job` is a coroutine that one thread runs on the event loop of another thread.

Most such work never waits. `asyncio.run_coroutine_threadsafe` takes three iterations of the event loop for it, and a
future with a condition variable. A job starts its task eagerly, and lets the caller choose how to be woken.
"""

import asyncio
from collections.abc import Awaitable, Callable
from concurrent.futures import Future
from contextlib import suppress
from typing import cast


class Job[T]:
    """A coroutine function that runs as an asyncio task, unless it is cancelled before it begins."""

    __slots__ = ("_is_cancelled", "_on_end", "_work", "task")

    def __init__(self, work: Callable[[], Awaitable[T]], on_end: Callable[[asyncio.Task[T]], object]) -> None:
        """`on_end` gets the finished task. It runs after the callbacks that the work has scheduled, such as writes."""
        self.task: asyncio.Task[T] | None = None
        self._work = work
        self._on_end = on_end
        self._is_cancelled = False

    def begin(self) -> None:
        """Start the task eagerly, running it until its first suspension. Call this on the event loop."""
        asyncio.Task(self._run(), loop=asyncio.get_running_loop(), eager_start=True)

    def cancel(self) -> None:
        """Cancel the work. Any thread may call this."""
        # `cancel` sets `_is_cancelled` and then reads `task`, while `_run` sets `task` and then reads `_is_cancelled`.
        # So no cancellation is missed.
        self._is_cancelled = True
        if (task := self.task) is not None:
            with suppress(RuntimeError):  # the loop has closed, so the task has ended
                task.get_loop().call_soon_threadsafe(task.cancel)

    async def _run(self) -> T:
        # Store the current task from inside the task. If the eagerly started coroutine raised `SystemExit`, the code
        # that created the task would never receive the task object.
        self.task = cast("asyncio.Task[T]", asyncio.current_task())
        self.task.add_done_callback(self._on_end)
        # The completion callback may refer to this job, and such a reference cycle would keep the job's result alive
        # until a garbage collection.
        del self._on_end
        if self._is_cancelled:
            raise asyncio.CancelledError
        return await self._work()


def copy_outcome[T](future: Future[T], task: asyncio.Task[T]) -> None:
    """Copy the result, exception or cancellation of a finished `task` to `future`, unless `future` is cancelled."""
    if task.cancelled():
        future.cancel()
    if not future.set_running_or_notify_cancel():
        return
    if (error := task.exception()) is None:
        future.set_result(task.result())
    else:
        future.set_exception(error)
