"""`BurstCalls` answers a thread's rapid calls in the member's thread, without an event-loop iteration for each.

`SyncGroup` cannot queue messages as `SyncBus` does, because `broadcast` returns a tag that is in the journal. But most
of an ordinary call's cost is its task and its iterations of the event loop. So during a burst, one callback of the
event loop answers call after call, and blocks in between.
"""

from __future__ import annotations

import contextvars
import threading
import time
from collections import deque
from contextlib import suppress
from typing import TYPE_CHECKING, Any, Final, cast

from causalcast.runtime.limits import COALESCE_S, TURN_S

if TYPE_CHECKING:
    import asyncio
    from collections.abc import Callable, Coroutine


WRITTEN_CALLS: Final = 16
"""So many sends of a thread after a pause are not part of a burst. `SyncBus` writes them without a delay."""


class Burst(threading.local):
    """The sends that one thread has made without a pause."""

    calls = 0
    ends_at = 0.0
    """The `time.monotonic` after which the next send begins the count anew. The sender sets it after each send."""

    def includes_next(self) -> bool:
        """Count a send, and return whether it comes after the first `WRITTEN_CALLS`."""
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
    """One step that a thread wants run in the member's thread. A step that would have to wait returns `None`."""

    __slots__ = ("_answered", "_context", "_error", "_result", "_step")

    def __init__(self, step: Callable[[], T | None]) -> None:
        self._step: Callable[[], T | None] | None = step
        self._context = contextvars.copy_context()
        self._result: T | None = None
        self._error: BaseException | None = None
        self._answered = threading.Lock()
        self._answered.acquire()

    def result(self) -> T | None:
        """Block until the call is answered. Return the step's result, or `None` if the call was declined."""
        self._answered.acquire()
        if self._error is not None:
            raise self._error
        return self._result

    @property
    def is_awaited(self) -> bool:
        """Whether the caller is still blocked."""
        return self._step is not None

    def end(self) -> None:
        """Note that the caller has gone on. If it was interrupted, a step that has not begun will never run."""
        self._step = None

    def run(self) -> bool:
        """Run the step, and return whether it had a result."""
        try:
            if (step := self._step) is not None:
                self._result = self._context.run(step)
        except BaseException as error:
            self._error = error
        self._answered.release()
        return self._result is not None

    def decline(self) -> None:
        """Answer without running the step."""
        self._answered.release()


class BurstCalls:
    """The calls that await the member's thread: at most one for each other thread.

    The member's thread takes no lock that a caller may hold, because a signal handler may close the member while the
    interrupted caller holds it. A caller appends and then reads `_is_serving`, and `_serve` clears that flag and then
    empties the queue, so no call is left unanswered.
    """

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self._calls: deque[Call[Any] | None] = deque()
        """`None` asks for a return to the event loop."""
        self._arrival = threading.Lock()
        """Released to wake `_serve`. Unlike `queue.SimpleQueue`, a lock also works where threads are greenlets."""
        self._is_serving = False
        self._undo: Callable[[], None] | None = None

    def put(self, call: Call[Any]) -> None:
        """Have `call` answered. Any thread may call this."""
        self._calls.append(call)
        if self._is_serving:
            self._wake()
        else:
            self._loop.call_soon_threadsafe(self._serve)

    def end(self, call: Call[Any]) -> None:
        """Note that the thread which has put `call` no longer waits for it."""
        call.end()
        if self._undo is not None and self._calls:
            self._wake()

    def interrupt(self) -> None:
        """Return to the event loop soon, because other work awaits it. Any thread may call this."""
        if self._is_serving:
            self._calls.append(None)
            self._wake()

    def before_anything_else(self, undo: Callable[[], None]) -> None:
        """In a step: have `undo` called before the next step, and before the event loop runs any other callback.

        The next step also waits until this step's caller has woken, so that the caller can use the result first.
        """
        self._undo = undo

    def _wake(self) -> None:
        if self._arrival.locked():
            with suppress(RuntimeError):  # another thread has released it meanwhile
                self._arrival.release()

    def _serve(self) -> None:
        """Answer calls until one would have to wait, none comes for `COALESCE_S`, or `TURN_S` has passed."""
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
