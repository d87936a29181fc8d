"""The CPU time of this process and of all below it, such as Spark's JVMs and Python workers. It needs Linux.

PySpark's daemon ignores SIGCHLD, so the kernel keeps no account of a worker that has ended. Spark ends a worker after
an idle minute, so a look at all processes every few seconds misses nothing of its time.
"""

import contextlib
import os
import signal
import threading
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Final, NamedTuple

LOOK_SECONDS: Final = 5.0


class _ProcessTimes(NamedTuple):
    parent: int
    ticks: int
    """Those of the process, and of the children that it has waited for."""
    forgets_children: bool


def _family() -> dict[int, _ProcessTimes]:
    found = {}
    for path in Path("/proc").glob("[0-9]*/stat"):
        with contextlib.suppress(OSError):
            fields = path.read_text().rpartition(")")[2].split()
            ignores_sigchld = bool(int(fields[30]) >> (signal.SIGCHLD - 1) & 1)
            found[int(path.parent.name)] = _ProcessTimes(int(fields[1]), sum(map(int, fields[11:15])), ignores_sigchld)
    family = {os.getpid()}
    while more := {pid for pid, each in found.items() if each.parent in family} - family:
        family |= more
    return {pid: found[pid] for pid in family}


@contextlib.contextmanager
def family_cpu() -> Iterator[Callable[[], float]]:
    """Yield a function that returns the CPU seconds since the start of the block."""
    unaccounted: dict[int, int] = {}
    lock = threading.Lock()
    ended = threading.Event()

    def so_far() -> float:
        with lock:
            family = _family()
            forgetful = {pid for pid, each in family.items() if each.forgets_children}
            unaccounted.update((pid, each.ticks) for pid, each in family.items() if each.parent in forgetful)
            ticks = unaccounted | {pid: each.ticks for pid, each in family.items()}
        return sum(ticks.values()) / os.sysconf("SC_CLK_TCK")

    def look() -> None:
        while not ended.wait(LOOK_SECONDS):
            so_far()

    before = so_far()
    thread = threading.Thread(target=look)
    thread.start()
    try:
        yield lambda: so_far() - before
    finally:
        ended.set()
        thread.join()
