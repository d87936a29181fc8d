"""Reading a member's state from any thread, as a health check in a framework's worker thread does."""

import asyncio
from collections.abc import Callable
from concurrent.futures import Future, wait
from contextlib import suppress
from typing import Final

LOOP_ANSWER_S: Final = 0.25
"""How long another thread waits for the event loop to read the state."""


def read_from_outside[T](loop: asyncio.AbstractEventLoop, read: Callable[[], T]) -> T:
    """Run the read-only function `read` on `loop` from another thread, and return its result.

    The loop runs `read` between two of its callbacks, so that the result is consistent. But the loop may be blocked,
    even by waiting for the calling thread. In that case the calling thread runs `read` itself.
    """
    answer: Future[T] = Future()

    def respond() -> None:
        try:
            answer.set_result(read())
        except Exception as error:
            answer.set_exception(error)

    with suppress(RuntimeError):  # the loop has closed
        loop.call_soon_threadsafe(respond)
    while loop.is_running():
        if wait([answer], LOOP_ANSWER_S).done:
            return answer.result()
        # The event loop is busy in a long callback, so read from this thread. Try again if that callback changes a
        # collection during the read.
        with suppress(RuntimeError, LookupError):
            return read()
    return read()
