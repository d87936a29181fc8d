"""Stand-ins for the journal's threads. Their jobs are steps of the event loop, so a seed decides their order."""

import asyncio
from collections import deque
from collections.abc import Callable, Iterator
from concurrent.futures import Future
from typing import override

from causalcast.runtime.journal.disk import OnEnd, steps_of
from causalcast.support.waiting import SLOW_POLL_S
from causalcast.virtual.loop import VirtualLoop
from causalcast.virtual.process import VirtualProcess


class InstantWorker:
    """A `DiskWorker` of the journal that does each job at once, for replicas and groups, whose disks never fail."""

    def start(self, job: Callable[[], object], on_end: OnEnd) -> None:
        on_end(self.submit(job).exception())

    def submit(self, job: Callable[[], object]) -> Future[None]:
        done: Future[None] = Future()
        try:
            for _ in steps_of(job):
                pass
        except Exception as error:
            done.set_exception(error)
        else:
            done.set_result(None)
        return done

    def do_here(self, job: Callable[[], bool]) -> bool:
        return job()

    def stop(self) -> None:
        pass


class _Job(Future[None]):
    """A job of a `SteppedWorker`.

    A caller that blocks on its result does the worker's steps, since no other thread will.
    """

    def __init__(self, worker: SteppedWorker, steps: Iterator[float]) -> None:
        super().__init__()
        self.steps = steps
        self._worker = worker

    @override
    def result(self, timeout: float | None = None) -> None:
        while not self.done():
            self._worker.step()
        return super().result()


class SteppedWorker:
    """A `DiskWorker` of the journal whose jobs each take the time of a sync, and have their effect at the end of it."""

    def __init__(self, loop: VirtualLoop, process: VirtualProcess) -> None:
        self._loop = loop
        self._process = process
        self._jobs: deque[_Job] = deque()
        self._timer: asyncio.TimerHandle | None = None
        """Is set while there are jobs."""

    def start(self, job: Callable[[], object], on_end: OnEnd) -> None:
        self.submit(job).add_done_callback(lambda done: on_end(done.exception()))

    def submit(self, job: Callable[[], object]) -> Future[None]:
        submitted = _Job(self, steps_of(job))
        self._jobs.append(submitted)
        if self._timer is None:
            self._plan(0)
        return submitted

    def do_here(self, job: Callable[[], bool]) -> bool:
        if self._process.machine.disk.hung:
            return False  # a real one would stop the whole process, which `Site.stop` simulates
        self._loop.block(self._draw_sync_s())
        return job()

    def stop(self) -> None:
        pass

    def step(self) -> None:
        """Run the oldest job until it pauses or ends."""
        assert self._timer is not None
        self._timer.cancel()
        job = self._jobs[0]
        try:
            self._plan(next(job.steps))
        except StopIteration:
            self._go_on()
            job.set_result(None)
        except Exception as error:
            self._go_on()
            job.set_exception(error)

    def _go_on(self) -> None:
        self._jobs.popleft()
        self._timer = None
        if self._jobs:
            self._plan(0)

    def _plan(self, pause_s: float) -> None:
        self._timer = self._loop.call_later(pause_s + self._draw_sync_s(), self._step_unless_hung)

    def _step_unless_hung(self) -> None:
        if self._process.machine.disk.hung:
            self._plan(SLOW_POLL_S)
        else:
            self.step()

    def _draw_sync_s(self) -> float:
        return self._loop.chance.expovariate(1 / self._process.machine.disk.mean_sync_s)
