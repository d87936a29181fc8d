"""`BurstCalls` answers a thread's rapid calls in the member's thread, without an event-loop iteration for each.

`SyncGroup` cannot queue messages as `SyncBus` does, because `broadcast` returns a tag that is in the journal. But most
of an ordinary call's cost is its task and its iterations of the event loop. So during a burst, one callback of the
event loop answers call after call, and blocks in between.
"""

import asyncio
import contextvars
import threading
import time
from collections import deque
from collections.abc import Callable, Coroutine
from contextlib import suppress
from typing import Any, Final, cast

from causalcast.runtime.limits import COALESCE_S, TURN_S

WRITTEN_CALLS: Final = 16
"""How many sends after a pause are not treated as a burst. `SyncBus` writes these sends without delay."""


class Burst(threading.local):
    """Counts the sends that one thread has made without a pause, to detect a burst."""

    calls = 0
    ends_at = 0.0
    """The monotonic time after which a send starts a new burst of sends. The sender sets this time after each send."""

    def includes_next(self) -> bool:
        """Count a send, and return whether it is part of a burst, which begins after `WRITTEN_CALLS` sends."""
        calls = self.calls + 1 if time.monotonic() < self.ends_at else 1
        self.calls = calls
        return calls > WRITTEN_CALLS


def result_at_once[T](work: Coroutine[Any, Any, T]) -> T:
    """Run a coroutine that is known not to wait, and return its result."""
    try:
        work.send(None)
    except StopIteration as end:
        return cast("T", end.value)
    work.close()
    raise AssertionError(f"{work!r} has waited")


class Call[T]:
    """A function that another thread wants run in the member's thread. It returns `None` if it would have to wait."""

    __slots__ = ("_answered", "_context", "_error", "_result", "_step")

    def __init__(self, step: Callable[[], T | None]) -> None:
        self._step: Callable[[], T | None] | None = step
        self._context = contextvars.copy_context()
        self._result: T | None = None
        self._error: BaseException | None = None
        self._answered = threading.Lock()
        self._answered.acquire()

    def result(self) -> T | None:
        """Block until the member's thread has run or declined this call, and return the result (`None` if declined)."""
        self._answered.acquire()
        if self._error is not None:
            raise self._error
        return self._result

    @property
    def is_awaited(self) -> bool:
        """Whether the caller is still blocked."""
        return self._step is not None

    def end(self) -> None:
        """Note that the caller has stopped waiting. If it was interrupted, a function that has not begun never runs."""
        self._step = None

    def run(self) -> bool:
        """Run the function that another thread has submitted, and wake that thread.

        Return false for a `None` result.
        """
        try:
            if (step := self._step) is not None:
                self._result = self._context.run(step)
        except BaseException as error:
            self._error = error
        self._answered.release()
        return self._result is not None

    def decline(self) -> None:
        """Wake the thread that has submitted this call, without running the submitted function."""
        self._answered.release()


class BurstCalls:
    """The calls that await the member's thread, at most one from each other thread.

    The member's thread takes no lock that a caller may hold, because a signal handler may close the member while the
    interrupted caller holds it. A caller appends and then reads `_is_serving`, and `_serve` clears that flag and then
    empties the queue, so no call is left unanswered.
    """

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self._calls: deque[Call[Any] | None] = deque()
        """The calls that other threads have submitted. A `None` makes the member's thread return to its event loop."""
        self._arrival = threading.Lock()
        """Released to wake `_serve`. Unlike `queue.SimpleQueue`, a lock also works where threads are greenlets."""
        self._is_serving = False
        self._undo: Callable[[], None] | None = None

    def put(self, call: Call[Any]) -> None:
        """Queue `call` for the member's thread. Any thread may call this."""
        self._calls.append(call)
        if self._is_serving:
            self._wake()
        else:
            self._loop.call_soon_threadsafe(self._serve)

    def end(self, call: Call[Any]) -> None:
        """Note that the thread which queued `call` no longer waits for it."""
        call.end()
        if self._undo is not None and self._calls:
            self._wake()

    def interrupt(self) -> None:
        """Make the member's thread stop serving calls and return to its event loop. Any thread may call this."""
        if self._is_serving:
            self._calls.append(None)
            self._wake()

    def before_anything_else(self, undo: Callable[[], None]) -> None:
        """From within a served call, schedule `undo` to run before the next call and before any event-loop callback.

        The next call also waits until this call's thread has woken, so that this thread can use the result first.
        """
        self._undo = undo

    def _wake(self) -> None:
        if self._arrival.locked():
            with suppress(RuntimeError):  # another thread has just released the lock
                self._arrival.release()

    def _serve(self) -> None:
        """Run other threads' calls until a call would block, none comes for `COALESCE_S`, or `TURN_S` has passed."""
        calls = self._calls
        if not calls:
            return
        ends_at = time.monotonic() + TURN_S
        call: Call[Any] | None = None
        self._is_serving = True
        try:
            while time.monotonic() < ends_at:
                if calls and not (self._undo and call and call.is_awaited):
                    self._end_step()
                    if (call := calls.popleft()) is None or not call.run():
                        break
                elif not self._arrival.acquire(timeout=COALESCE_S):
                    break
        finally:
            self._is_serving = False
            while calls:
                if (call := calls.popleft()) is not None:
                    call.decline()
            self._end_step()

    def _end_step(self) -> None:
        if (undo := self._undo) is not None:
            self._undo = None
            undo()
