"""This module has the ways to wait for something that sends no signal.

`Backoff` pauses between attempts that fail. `poll_until` waits for a condition, and `block_until` does the same for
code without an event loop. Both look at one of three paces, so that no other module needs a period of its own.

Code that can be woken by an `asyncio.Event` or a future should wait for that instead. `result_of` waits for a future
that must outlast its caller.
"""

import asyncio
import math
import random
import time
from collections.abc import Callable
from typing import Final

QUICK_POLL_S: Final = 0.005
"""The pause between two looks at a condition that delays a client's request, and that mostly comes within moments."""
POLL_S: Final = 0.02
"""The usual pause between two looks at a condition."""
SLOW_POLL_S: Final = 0.1
"""The pause between two looks at a condition that may take minutes, or at which a look is costly."""


class Backoff:
    """Exponential back-off: the pauses between the attempts at something that keeps failing.

    The mean pause begins at `first_s`, and doubles after each pause until it is `longest_s`. Each pause differs from
    the mean by a random share of at most `jitter`, so that processes which failed together do not try again together.
    """

    def __init__(self, first_s: float, longest_s: float, *, jitter: float = 0.5) -> None:
        self._first_s = first_s
        self._longest_s = longest_s
        self._jitter = jitter
        self._mean_s = first_s

    def reset(self) -> None:
        """Begin again with the shortest pause, because an attempt has made progress."""
        self._mean_s = self._first_s

    async def pause(self) -> None:
        """Sleep before the next attempt."""
        seconds = self._mean_s
        if self._jitter:
            seconds *= random.uniform(1 - self._jitter, 1 + self._jitter)
        self._mean_s = min(2 * self._mean_s, self._longest_s)
        await asyncio.sleep(seconds)


async def poll_until(
    condition: Callable[[], object],
    *,
    every_s: float = POLL_S,
    deadline: float = math.inf,
    check: Callable[[], object] | None = None,
) -> bool:
    """Wait until `condition()` is true, and return whether it became so by `deadline`, a time of `time.monotonic`.

    Nothing is awaited after the last look. So the condition is still true when the caller goes on, and a condition that
    is true at once gives the event loop no turn. `check` is called after each pause, and ends the wait by raising.
    """
    while not condition():
        if deadline < math.inf and time.monotonic() >= deadline:
            return False
        await asyncio.sleep(every_s)
        if check is not None:
            check()
    return True


async def result_of[T](future: asyncio.Future[T]) -> T:
    """Return the result of `future`, which goes on if the caller is cancelled.

    Use it if the caller then handles the future's error. `asyncio.shield` would also log that error with a traceback.
    """
    await asyncio.wait([future])
    return future.result()


def block_until(condition: Callable[[], object], *, every_s: float = POLL_S, deadline: float = math.inf) -> bool:
    """Block this thread until `condition()` is true, and return whether it became so by `deadline`.

    `deadline` is a time of `time.monotonic`. Code in an event loop uses `poll_until`.
    """
    while not condition():
        if time.monotonic() >= deadline:
            return False
        time.sleep(every_s)
    return True
