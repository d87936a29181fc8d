"""`PrivateLoop` is an event loop in a thread of its own. Every blocking wrapper runs on one."""

import asyncio
import sys
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import Future, InvalidStateError
from contextlib import contextmanager, suppress

type _Running = tuple[asyncio.AbstractEventLoop | None, asyncio.Task[object] | None]


def _swap_running(new: _Running) -> _Running:
    """Set asyncio's running loop and current task for this OS thread, and return the previous pair.

    The current task belongs to the thread and not to the loop, so it is swapped too.
    """
    loop = asyncio._get_running_loop()
    task = None
    if loop is not None:
        task = asyncio.tasks._swap_current_task(loop, None)  # type: ignore[attr-defined]
    asyncio._set_running_loop(new[0])
    if new[0] is not None:
        asyncio.tasks._swap_current_task(*new)  # type: ignore[attr-defined]
    return loop, task


@contextmanager
def _loop_of_this_greenlet() -> Iterator[None]:
    """Make the event loop that runs in the block visible only to the calling greenlet, and hide other loops from it.

    Under gevent and eventlet with monkey patching, a thread is a greenlet. But asyncio has one running loop for each OS
    thread. Other greenlets would mistake this loop for their own, and `asyncio.run` and Django's ORM would refuse to
    work.
    """
    greenlet = sys.modules.get("greenlet")
    own = None if greenlet is None else greenlet.getcurrent()
    if greenlet is None or own is None or own.parent is None:
        yield
        return
    hidden = _swap_running((None, None))
    is_active = True

    def swap() -> None:
        nonlocal hidden
        hidden = _swap_running(hidden)

    def on_switch(event: str, greenlets: tuple[object, object]) -> None:
        if is_active and own in greenlets:
            swap()
        if earlier is not None:
            earlier(event, greenlets)

    earlier = greenlet.settrace(on_switch)
    try:
        yield
    finally:
        swap()
        is_active = False
        # Restore the earlier greenlet trace function, unless a function that was installed later chains to this one.
        if greenlet.gettrace() is on_switch:
            greenlet.settrace(earlier)


def has_patched_threads(library: str) -> bool:
    """Return whether `library`, which is gevent or eventlet, has turned threads into greenlets."""
    if library == "gevent":
        monkey = sys.modules.get("gevent.monkey")
        return monkey is not None and bool(monkey.is_module_patched("threading"))
    patcher = sys.modules.get("eventlet.patcher")
    return patcher is not None and bool(patcher.is_monkey_patched("thread"))


def _refuse_asyncio_hub() -> None:
    """Raise `RuntimeError` under eventlet's asyncio hub, where a second event loop would block all other greenlets."""
    if has_patched_threads("eventlet"):
        hub = sys.modules["eventlet.hubs"].get_hub()
        if type(hub).__module__ == "eventlet.hubs.asyncio":
            raise RuntimeError(
                "causalcast would hang this process, since eventlet's asyncio hub lets no other event loop yield; "
                "use another hub, as by leaving EVENTLET_HUB unset"
            )


class PrivateLoop:
    """An event loop that runs in its own thread until `stop`, invisible to all other threads and greenlets."""

    def __init__(self, name: str, factory: Callable[[], asyncio.AbstractEventLoop]) -> None:
        """Start the loop. Raises `OSError` if descriptors run out, and `RuntimeError` under eventlet's asyncio hub."""
        _refuse_asyncio_hub()
        self._stop: Future[None] = Future()
        made: Future[asyncio.AbstractEventLoop] = Future()
        self.thread = threading.Thread(target=self._run, args=(factory, made), name=f"causalcast {name}", daemon=True)
        self.thread.start()
        self.loop = made.result()

    def stop(self) -> None:
        """Have the loop cancel all its tasks and end. Join `thread` to wait for that."""
        with suppress(InvalidStateError):
            self._stop.set_result(None)

    def _run(self, factory: Callable[[], asyncio.AbstractEventLoop], made: Future[asyncio.AbstractEventLoop]) -> None:
        with _loop_of_this_greenlet():
            try:
                loop = factory()
            except OSError as error:
                made.set_exception(error)
                return
            loop.call_soon(made.set_result, loop)
            try:
                loop.run_until_complete(asyncio.wrap_future(self._stop, loop=loop))
            finally:
                while tasks := asyncio.all_tasks(loop):
                    for task in tasks:
                        task.cancel()
                    loop.run_until_complete(asyncio.wait(tasks))
                # While the event loop runs for the last time, the results of its cancelled tasks reach the waiting
                # threads.
                loop.run_until_complete(loop.shutdown_asyncgens())
                loop.close()
