"""The journal's file system calls, and the worker threads that keep them off the event loop."""

import asyncio
import os
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import Future
from pathlib import Path
from queue import SimpleQueue
from types import GeneratorType
from typing import Final, TypeAlias

from causalcast.runtime.platforms import pread, pwrite, wait_for_lock
from causalcast.support import file_status

REWRITE_BYTES: Final = 2**20
"""The size of each read and write when `rewrite` copies a file onto itself."""

OnEnd: TypeAlias = Callable[[BaseException | None], object]
"""A callback for the end of a disk job. It receives the exception that the job raised, or `None`."""


def write_at(file: int, data: bytes | memoryview, offset: int) -> None:
    """Write all of `data`. Raises `OSError`."""
    rest = memoryview(data)
    while rest:
        rest = rest[pwrite(file, rest, offset + len(data) - len(rest)) :]


def rewrite(file: int) -> None:
    """Overwrite a file with its own content, so that the next sync writes all its pages to disk. Raises `OSError`."""
    for offset in range(0, os.fstat(file).st_size, REWRITE_BYTES):
        write_at(file, pread(file, REWRITE_BYTES, offset), offset)


def move_into_place(draft: Path, path: Path) -> None:
    """Rename the finished file `draft` to `path`, unless another process has created `path`. Raises `OSError`."""
    try:
        os.link(draft, path)
    except FileExistsError:
        return
    except OSError:
        # The file system has no hard links (FAT, SMB, some container volumes). A rename would overwrite an existing
        # file, so lock the directory around it.
        folder = os.open(path.parent, os.O_RDONLY)
        try:
            wait_for_lock(folder)
            if not file_status.exists(path):
                draft.rename(path)
        finally:
            os.close(folder)


def steps_of(job: Callable[[], object]) -> Iterator[float]:
    """Run a job of a `DiskWorker`, and yield the seconds of each pause that the job asks for."""
    result = job()
    if isinstance(result, GeneratorType):
        yield from result


class DiskWorker:
    """A thread that runs jobs in order.

    A job that has to wait is a generator function, and yields the seconds of each pause. No job blocks on anything
    but the disk, so a simulation can run the jobs as steps of its event loop.

    Unlike an executor's, the thread is a daemon: a job that retries on a full disk must not keep the process alive.
    """

    def __init__(self, name: str) -> None:
        self._jobs: SimpleQueue[tuple[Callable[[], object], OnEnd] | None] = SimpleQueue()
        self._stopping = threading.Event()
        threading.Thread(target=self._run, name=name, daemon=True).start()

    def start(self, job: Callable[[], object], on_end: OnEnd) -> None:
        """Queue `job`, and call `on_end` in the worker thread when it ends. This costs less than `submit`."""
        self._jobs.put((job, on_end))

    def submit(self, job: Callable[[], object]) -> Future[None]:
        """Queue `job` behind all earlier jobs, and return a future for its completion."""
        done: Future[None] = Future()
        self.start(job, lambda error: done.set_result(None) if error is None else done.set_exception(error))
        return done

    def do_here(self, job: Callable[[], bool]) -> bool:
        """Run a short job in the caller's thread, and return its result. A simulation overrides this to add latency."""
        return job()

    def stop(self) -> None:
        """Stop the disk thread after its queued jobs, without the pauses that the jobs ask for."""
        self._stopping.set()
        self._jobs.put(None)

    def _run(self) -> None:
        for job, on_end in iter(self._jobs.get, None):
            try:
                for seconds in steps_of(job):
                    self._stopping.wait(seconds)
            except Exception as error:
                on_end(error)
            else:
                on_end(None)
            # Drop the reference to the finished job while the thread is idle, because a job may hold a whole snapshot
            # in memory.
            del job


def call_from_thread(loop: asyncio.AbstractEventLoop, callback: Callable[..., object], *arguments: object) -> None:
    """Schedule `callback` on `loop` from any thread. Do nothing if the loop is closed."""
    try:
        loop.call_soon_threadsafe(callback, *arguments)
    except RuntimeError:
        return


def when_done(job: Future[None], callback: Callable[[], object]) -> None:
    """Call back in the running event loop when `job` has ended, unless that loop is closed by then."""
    loop = asyncio.get_running_loop()
    job.add_done_callback(lambda _: call_from_thread(loop, callback))


async def finished(job: Future[None]) -> None:
    """Wait for the disk job `job`, and raise its exception, if any. Cancelling the wait leaves the job running."""
    ended = asyncio.Event()
    when_done(job, ended.set)
    await ended.wait()
    job.result()
