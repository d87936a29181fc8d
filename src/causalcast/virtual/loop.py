"""An event loop without sockets and threads, whose clock jumps to the next timer."""

import asyncio
import contextvars
import heapq
import itertools
import random
import socket
import threading
import time
from collections import deque
from collections.abc import Callable, Coroutine, Iterator
from contextlib import contextmanager
from functools import partial
from typing import Any, Final, override

from causalcast.virtual.network import VirtualNetwork
from causalcast.virtual.process import CURRENT, VirtualProcess

TURN_S: Final = 1e-6
"""The clock moves this far in each turn, so that a loop which never rests still reaches its time limits."""
READING_S: Final = 5e-6
"""The clock moves this far whenever a site reads it. Budgets of time thus count work, and an endless script ends."""
MEAN_JOB_S: Final = 0.001
"""How long a job takes that a site gives to a thread."""


class VirtualSocket:
    """This is what the runtime gets in place of a socket when it dials."""

    address = "", 0

    def setblocking(self, flag: bool) -> None:
        """Do nothing, since a virtual socket never blocks."""

    def getpeername(self) -> tuple[str, int]:
        """Return the address that was dialled."""
        return self.address

    def close(self) -> None:
        """Do nothing, since a virtual socket has no descriptor."""


class VirtualTask(asyncio.Task[Any]):
    """A task that knows its process, and whose hash is a serial number.

    asyncio and the runtime keep tasks in sets. With the usual hash, their order would depend on addresses in memory.
    """

    def __init__(self, loop: VirtualLoop, coroutine: Any, **named: Any) -> None:
        context = named.get("context")
        self.process = CURRENT.get() if context is None else context.get(CURRENT)
        self.number = next(loop.serial_numbers)
        super().__init__(coroutine, loop=loop, **named)

    @override
    def __hash__(self) -> int:
        return self.number


class VirtualLoop(asyncio.BaseEventLoop):
    """The loop of a cluster. While a job of the application runs in an executor, the clock stands still.

    Timers that are due at the same time run in the order in which they were set.
    """

    _ready: deque[asyncio.Handle]

    def __init__(self, seed: int, began_s: float | None = None) -> None:
        super().__init__()
        self.chance = random.Random(f"members {seed}")
        """What the members draw from in place of `random` and `secrets`."""
        self.network = VirtualNetwork(self, random.Random(f"network {seed}"))
        self.began_ns = time.time_ns() if began_s is None else int(began_s * 1e9)
        self.reading_s = READING_S
        self.serial_numbers = itertools.count()
        self.process: VirtualProcess | None = None
        """The process of the callback that runs now."""
        self._now = 0.0
        self._timers: list[tuple[float, int, asyncio.TimerHandle]] = []
        self._jobs = 0
        self._woken = threading.Event()
        self.set_task_factory(VirtualTask)  # type: ignore[arg-type]

    @override
    def time(self) -> float:
        return self._now

    def read_clock(self) -> float:
        """Return the time for code that measures its own work, see `READING_S`."""
        if CURRENT.get() is not None:
            self._now += self.reading_s
        return self._now

    def block(self, seconds: float) -> None:
        """Let time pass within a callback, as a blocking call does. All processes share the loop, so all wait."""
        self._now += seconds

    def tasks_of(self, process: VirtualProcess) -> list[VirtualTask]:
        """Return the unfinished tasks of a process, oldest first."""
        tasks = [task for task in asyncio.all_tasks(self) if isinstance(task, VirtualTask) and task.process is process]
        return sorted(tasks, key=lambda task: task.number)

    def resume(self, process: VirtualProcess) -> None:
        """Let the callbacks of a stopped process run again, before its later ones that are due in this turn."""
        ready = self._ready
        later = (at for at, handle in enumerate(ready) if _process_of(handle) is process)
        first = next(later, len(ready))
        ready.rotate(-first)
        ready.extendleft(reversed(process.withheld or ()))
        ready.rotate(first)
        process.withheld = None

    # ------------------------------------------------------------------ turns

    @contextmanager
    def in_place_of_callers_loop(self) -> Iterator[None]:
        """Set aside the loop that runs in this thread, if one does, so that this loop can run within its task."""
        callers_loop = asyncio._get_running_loop()
        task = None if callers_loop is None else asyncio.current_task(callers_loop)
        if callers_loop is not None and task is not None:
            asyncio._leave_task(callers_loop, task)
        asyncio._set_running_loop(None)
        try:
            yield
        finally:
            asyncio._set_running_loop(callers_loop)
            if callers_loop is not None and task is not None:
                asyncio._enter_task(callers_loop, task)

    def run_until_return[T](self, coroutine: Coroutine[Any, Any, T]) -> T:
        """As `run_until_complete`, without its further turn: what the last step scheduled waits for the next run."""
        is_running = True

        async def stopping() -> T:
            try:
                return await coroutine
            finally:
                if is_running:  # after an interrupt, this task ends during another run
                    self.stop()

        task = self.create_task(stopping())
        try:
            self.run_forever()
        finally:
            is_running = False
        return task.result()

    @override
    def call_at(self, when: float, callback: Any, *args: Any, context: Any = None) -> asyncio.TimerHandle:  # type: ignore[override]
        timer = asyncio.TimerHandle(when, callback, args, self, context)
        heapq.heappush(self._timers, (when, next(self.serial_numbers), timer))
        return timer

    def _timer_handle_cancelled(self, handle: asyncio.TimerHandle) -> None:
        """A cancelled timer stays in the heap until it is the next."""

    def _run_once(self) -> None:
        ready = self._ready
        timers = self._timers
        while timers and timers[0][2].cancelled():
            heapq.heappop(timers)
        self._now += TURN_S
        if not ready and not self._stopping:  # type: ignore[attr-defined]
            self._idle()
        while timers and timers[0][0] <= self._now:
            ready.append(heapq.heappop(timers)[2])
        for _ in range(len(ready)):
            handle = ready.popleft()
            if handle.cancelled():
                continue
            process = _process_of(handle)
            self.process = process
            if process is None or process.withheld is None:
                handle._run()
            else:
                process.withheld.append(handle)
        self.process = None

    def _idle(self) -> None:
        """Move the clock to the next timer, or wait for a thread of the application."""
        if self._timers and (not self._jobs or self._timers[0][0] <= self._now):
            self._now = max(self._now, self._timers[0][0])
        else:
            self._woken.wait()
            self._woken.clear()

    def _write_to_self(self) -> None:
        self._woken.set()

    # ------------------------------------------------------------------ threads

    @override
    def run_in_executor(self, executor: Any, func: Any, *args: Any) -> Any:  # type: ignore[override]
        self._require_running()
        done = self.create_future()
        called = func.func if isinstance(func, partial) else func
        if CURRENT.get() is not None:
            self.call_later(self.chance.expovariate(1 / MEAN_JOB_S), _run_job, partial(func, *args), done)
        elif str(getattr(called, "__module__", "")).startswith("causalcast."):
            _run_job(partial(func, *args), done)
        else:
            done = super().run_in_executor(executor, func, *args)
            self._jobs += 1
            done.add_done_callback(self._end_job)
        return done

    def _require_running(self) -> None:
        """Raise if a real member is opened on the loop of an async test or a notebook, where it would wait for ever."""
        if asyncio._get_running_loop() not in (self, None):
            raise RuntimeError("a Cluster is open on this event loop; close it first, or give this to cluster.run")

    def _end_job(self, _: object) -> None:
        self._jobs -= 1

    # ------------------------------------------------------------------ sockets

    @override
    async def create_server(self, protocol_factory: Any, host: Any = None, port: Any = None, **_: Any) -> Any:
        self._require_running()
        return self.network.listen(host, port, protocol_factory)

    @override
    async def getaddrinfo(self, host: Any, port: Any, **_: Any) -> Any:
        return [(socket.AF_INET, socket.SOCK_STREAM, 0, "", (each, port)) for each in self.network.addresses_of(host)]

    @override
    async def sock_connect(self, sock: Any, address: Any) -> None:
        if not isinstance(sock, VirtualSocket):
            raise OSError(f"{address} cannot be reached from Cluster.run, which has no sockets; use a stand-in for it")
        await self.network.reach(address[0])
        sock.address = address

    @override
    async def create_connection(
        self, protocol_factory: Any, host: Any = None, port: Any = None, *, sock: Any = None, **_: Any
    ) -> Any:
        if isinstance(sock, VirtualSocket):
            address = sock.address
        elif host in self.network.site_hosts:
            address = host, port
            await self.network.reach(host)
        else:
            raise OSError(
                f"{(host, port)} cannot be reached from Cluster.run, which has no sockets; use a stand-in for it"
            )
        protocol = protocol_factory()
        return self.network.connect(protocol, address), protocol


def _process_of(handle: asyncio.Handle) -> VirtualProcess | None:
    context: contextvars.Context = handle._context  # type: ignore[attr-defined]
    return context.get(CURRENT)


def _run_job(job: Callable[[], object], done: asyncio.Future[Any]) -> None:
    if done.cancelled():
        return
    try:
        done.set_result(job())
    except Exception as error:
        done.set_exception(error)
