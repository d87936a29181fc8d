"""An event loop whose clock jumps to the next timer, for tests whose members all live in this process.

The clock does not follow real time, so a busy machine trips no time limit, and a sleep costs nothing. It moves

* by `READ_S` when it is read and by `TURN_S` in each turn of the loop, so that busy loops see time pass;
* to the next timer, once no socket is ready, no bytes are under way and no thread has a job;
* with real time for the first `BESIDE_S` of a look-up, or of a job in an executor or in the journal's `DiskWorker`.
  Then it stands still until the job ends. A job that takes `STUCK_S` is taken to wait for the test, and real time
  counts again.

While `run` runs, `time.monotonic` shows this clock; the time of day stays real. Child processes, uvloop and threads
with a loop of their own are not seen: their tests need `asyncio.run`.
"""

import asyncio
import contextlib
import fcntl
import os
import selectors
import socket
import sys
import time
from time import perf_counter as real_time

import pytest

from causalcast.runtime.journal.disk import DiskWorker
from causalcast.runtime.transport import resolver

READ_S = 10e-6
TURN_S = 100e-6
BESIDE_S = 0.01
STUCK_S = 2.0
POLL_S = 0.001
RESEND_S = 0.5
"""How long bytes may wait for one of the kernel's own timers, such as a delayed acknowledgement."""
SIOCOUTQNSD = 0x894B
"""Asks Linux for the bytes that a socket has not sent yet."""


def run(main):
    """Run a coroutine as `asyncio.run` does, on the jumping clock."""
    clock = _Clock()
    start = DiskWorker.start

    def counted(worker, job, on_end):
        ended = clock.job()
        start(worker, job, on_end)
        start(worker, ended, lambda _: None)  # after `on_end`, which wakes the loop

    ask = resolver.ask_resolver

    def asked(host, on_answer):
        ended = clock.job()
        ask(host, lambda answer: (on_answer(answer), ended()))

    with pytest.MonkeyPatch.context() as patch, asyncio.Runner(loop_factory=lambda: _Loop(clock)) as runner:
        patch.setattr(time, "monotonic", clock.read)
        patch.setattr(time, "monotonic_ns", lambda: int(clock.read() * 1e9))
        patch.setattr(DiskWorker, "start", counted)
        patch.setattr(resolver, "ask_resolver", asked)
        for name in ("send", "sendall", "sendmsg"):
            patch.setattr(socket.socket, name, clock.noting(getattr(socket.socket, name)))
        return runner.run(main)


async def until(condition, seconds=30):
    """Wait until `condition()` is true, on any loop. Raises `TimeoutError`."""
    async with asyncio.timeout(seconds):
        while not condition():
            await asyncio.sleep(0.005)


class _Loop(asyncio.SelectorEventLoop):
    def __init__(self, clock):
        super().__init__(clock)
        self._clock = clock

    def time(self):
        return self._clock.now

    def run_in_executor(self, executor, func, *args):
        running = super().run_in_executor(executor, func, *args)
        running.add_done_callback(self._clock.job())
        return running

    async def shutdown_default_executor(self, timeout=None):
        await super().shutdown_default_executor()  # the clock would jump past any timeout


class _Clock(selectors.DefaultSelector):
    """The selector owns the time, since it is where the loop would sleep."""

    def __init__(self):
        super().__init__()
        self.now = time.monotonic()
        self._jobs = {}
        """The real time at which each job began."""
        self._active = real_time()
        """When a socket was last ready."""
        self._written = set()
        """The descriptors that may have unsent bytes. To ask all for each jump would cost a sixth of a test."""
        with socket.create_server(("127.0.0.1", 0)) as server:
            self._near = socket.create_connection(server.getsockname())
            self._far, _ = server.accept()
        self._near.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)

    def close(self):
        self._near.close()
        self._far.close()
        super().close()

    def read(self):
        self.now += READ_S
        return self.now

    def job(self):
        """Count a job as running until the returned function is called."""
        key = object()
        self._jobs[key] = real_time()
        return lambda *_: self._jobs.pop(key)

    def noting(self, send):
        """Wrap a method by which a socket sends."""

        def noted(sender, *args):
            self._written.add(sender.fileno())
            return send(sender, *args)

        return noted

    def select(self, timeout=None):
        self.now += TURN_S
        # The jobs come first: one that ends later has not woken the loop yet.
        oldest = min(self._jobs.copy().values(), default=None)
        ready = super().select(None if timeout is None else 0)
        if not ready and timeout:
            ready = self._idle(timeout) if oldest is None else self._beside_job(timeout, real_time() - oldest)
        if ready:
            self._active = real_time()
        return ready

    def _beside_job(self, timeout, age):
        began = real_time()
        ready = super().select(POLL_S)
        if not BESIDE_S < age < STUCK_S:
            self.now += min(timeout, real_time() - began, BESIDE_S)
        return ready

    def _idle(self, timeout):
        # Loopback keeps the order of packets, so all that was sent before this byte has arrived with it.
        os.write(self._near.fileno(), b".")
        self._far.recv(1)
        if sys.platform == "linux" and real_time() - self._active < RESEND_S and self._held_by_the_kernel():
            return super().select(POLL_S)
        ready = super().select(0 if sys.platform == "linux" else POLL_S)
        if not ready:
            self.now += timeout
        return ready

    def _held_by_the_kernel(self):
        """Whether a socket has not sent bytes although its other end reads."""
        self._written -= {descriptor for descriptor in self._written.copy() if not _unsent(descriptor)}
        keys = self._fd_to_key.values()
        holding = {_ends(descriptor) for descriptor in self._written.copy() if descriptor in self._fd_to_key} - {None}
        return bool(holding) and any(
            (ends := _ends(key.fd)) and ends[::-1] in holding for key in keys if key.events & selectors.EVENT_READ
        )


def _unsent(descriptor):
    try:
        return any(fcntl.ioctl(descriptor, SIOCOUTQNSD, bytes(4)))
    except OSError, ValueError:  # it is closed, or no TCP
        return False


def _ends(descriptor):
    with contextlib.suppress(OSError), socket.fromfd(descriptor, socket.AF_INET, socket.SOCK_STREAM) as copy:
        return copy.getsockname(), copy.getpeername()
    return None
