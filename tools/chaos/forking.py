"""The simulators give each run a forked process of its own.

So no run sees the limits or leftovers of another, and a run that hangs is ended. The order of Python's sets of texts
depends on `PYTHONHASHSEED`, which must therefore be the same for a seed to repeat: see `fix_hash_seed`.
"""

import contextlib
import gc
import multiprocessing
import os
import shutil
import signal
import sys
import tempfile
import traceback
from collections.abc import Callable, Generator, Iterable
from multiprocessing.connection import Connection, wait
from pathlib import Path
from typing import Any, Final, NoReturn

CPU_S: Final = 240
"""A run that has taken so much of the processor's time has failed. That ends a member that loops for ever."""
GC_THRESHOLD: Final = 100_000
MEMORY_FOLDER: Final = Path("/dev/shm")
"""The disks lie there if it has room, which saves a tenth of the time."""


def fix_hash_seed(module: str) -> None:
    """Start the program `module` again, unless it has the one `PYTHONHASHSEED` with which seeds repeat."""
    if sys.flags.hash_randomization:
        line = [sys.executable, "-m", module, *sys.argv[1:]]
        os.execve(sys.executable, line, os.environ | {"PYTHONHASHSEED": "0"})


def run_forked[P, R](
    plans: Iterable[P], how: Callable[[P], R], workers: int, crashed: Callable[[P, str], R], cpu_s: float = CPU_S
) -> Generator[R]:
    """Run plans in child processes, `workers` at a time, and yield their results as they come.

    `crashed` makes the result of a run that has given none, from its plan and an explanation.
    """
    if MEMORY_FOLDER.is_dir() and shutil.disk_usage(MEMORY_FOLDER).free > 2**30:
        tempfile.tempdir = str(MEMORY_FOLDER)
    gc.collect()
    gc.freeze()
    context = multiprocessing.get_context("fork")
    waiting = iter(plans)
    running: dict[Any, tuple[P, Any]] = {}
    try:
        while True:
            while len(running) < workers and (plan := next(waiting, None)) is not None:
                receiver, sender = context.Pipe(duplex=False)
                child = context.Process(target=_run_in_child, args=(how, plan, sender, cpu_s))
                child.start()
                sender.close()
                running[receiver] = plan, child
            if not running:
                return
            for ready in wait(list(running)):
                yield _collect(ready, *running.pop(ready), crashed, cpu_s)
    finally:
        for _, child in running.values():
            child.terminate()
            child.join()


def _run_in_child[P](how: Callable[[P], object], plan: P, sender: Connection, cpu_s: float) -> None:
    os.setpgid(0, 0)  # see `_collect`
    gc.set_threshold(GC_THRESHOLD)
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))  # so that the temporary files go
    signal.signal(signal.SIGVTALRM, _abort)
    signal.setitimer(signal.ITIMER_VIRTUAL, cpu_s)
    sender.send(how(plan))


def _abort(*_: object) -> NoReturn:
    traceback.print_stack(limit=12)
    os._exit(1)


def _collect[P, R](receiver: Any, plan: P, child: Any, crashed: Callable[[P, str], R], cpu_s: float) -> R:
    try:
        result: R = receiver.recv()
    except EOFError:
        # A Redis of the run would live on, and keep the pipes of whoever reads this program's output open.
        with contextlib.suppress(ProcessLookupError):
            os.killpg(child.pid, signal.SIGKILL)
        result = crashed(plan, f"the run has crashed, or has taken {cpu_s} s of CPU; see the standard error")
    receiver.close()
    child.join()
    return result
