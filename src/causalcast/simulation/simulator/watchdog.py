"""A watchdog that ends a simulated run whose protocol hangs, or that has taken too much CPU time.

A protocol hangs if one call into it does not return, as when a paper's "wait until" is written as a loop. A thread
samples the main thread's stack, so the run pays nothing for each event. The length of the whole run does not count,
nor do a probe's results or a calculation. Time is counted in samples, so a suspended process uses up none of it.
"""

import contextlib
import signal
import sys
import threading
import time
from collections.abc import Iterator
from types import FrameType
from typing import Final

STEP_LIMIT_S: Final = 30.0
"""How long one call into a protocol may last in a sweep, unless the experiment says otherwise."""
SAMPLE_S: Final = 0.5
"""The pause between two samples. A run that catches the watchdog's error gets it again after that time."""


class ProtocolHang(BaseException):
    """One call into a protocol does not return. It is no `Exception`, which a loop of retries would swallow."""


@contextlib.contextmanager
def watched(step_limit_s: float, cpu_limit_s: float = 0) -> Iterator[None]:
    """Raise `ProtocolHang` or `TimeoutError` within the block, at the line that runs then. A limit of 0 is none.

    Only the main thread can be interrupted, and Spark runs tasks there. A CPU timer of Linux would not do: while one is
    set, `time.process_time` advances only with the kernel's ticks, so a probe would measure most short steps as 0.
    """
    if not (step_limit_s or cpu_limit_s) or threading.current_thread() is not threading.main_thread():
        yield
        return
    main = threading.get_ident()
    deadline = time.process_time() + cpu_limit_s
    over = threading.Event()
    errors: list[BaseException] = []

    def watch() -> None:
        step = None
        samples = 0
        while not over.wait(SAMPLE_S):
            before = step
            step = _step_of(sys._current_frames().get(main))
            samples = samples + 1 if step is not None and step is before else 0
            if step_limit_s and samples * SAMPLE_S >= step_limit_s:
                advice = "a handler must return instead of waiting; if it is only slow, raise step_limit_s"
                errors[:] = [ProtocolHang(f"one step has lasted {step_limit_s:g} s: {advice}")]
            elif cpu_limit_s and time.process_time() >= deadline:
                errors[:] = [TimeoutError(f"more than {cpu_limit_s:g} CPU s; set until_ns, or raise --cpu-limit")]
            if errors:
                signal.pthread_kill(main, signal.SIGVTALRM)  # A real signal also ends a sleep, or a wait for a lock.

    def interrupt(*_: object) -> None:
        if errors and not over.is_set():
            raise errors.pop()

    handler = signal.signal(signal.SIGVTALRM, interrupt)
    watcher = threading.Thread(target=watch, daemon=True)
    watcher.start()
    try:
        yield
    finally:
        over.set()
        watcher.join()
        signal.signal(signal.SIGVTALRM, handler)


def _step_of(frame: FrameType | None) -> FrameType | None:
    """Return the outermost call into a protocol on this stack: into its layers, or into a user's own process."""
    step = None
    while frame is not None:
        is_handler = frame.f_code.co_name in {"receive", "timer"} and _is_in(frame.f_back, "causalcast.")
        if is_handler or _is_in(frame, "causalcast.protocols."):
            step = frame
        frame = frame.f_back
    return step


def _is_in(frame: FrameType | None, package: str) -> bool:
    return frame is not None and str(frame.f_globals.get("__name__")).startswith(package)
