"""This module runs blocking calls in threads, off the event loop."""

import asyncio
from collections.abc import Callable

from causalcast.support.waiting import result_of


async def in_thread[T](work: Callable[[], T], undo: Callable[[T], object] | None = None) -> T:
    """Run `work` in a thread. If cancelled, wait for `work` and pass its result to `undo`, so nothing stays open."""
    running = asyncio.get_running_loop().run_in_executor(None, work)
    try:
        return await result_of(running)
    except asyncio.CancelledError:
        await asyncio.wait([running])
        if running.exception() is None and undo is not None:
            undo(running.result())
        raise
