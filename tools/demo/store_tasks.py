"""The Celery application of the store's demo."""

import contextlib
import os
import subprocess
import sys
import warnings
from collections.abc import Iterator
from typing import Any, Final

from celery import Celery

from harness.processes import running

HOMES: Final = ("celery", "celery\x06\x16*", "celery-taskset-*", "unacked*")
"""The queue with its priorities, the counters of chords, and the record of tasks that are not acknowledged."""


def application(url: str) -> Any:
    """An application whose broker and results are at `url`."""
    made = Celery("store", broker=url, backend=url)

    def work(number: int) -> int:
        made.backend.client.hincrby("runs", number)
        return number * number

    made.task(name="work", shared=False)(work)
    return made


@contextlib.contextmanager
def worker(url: str) -> Iterator[None]:
    """A worker process at one site."""
    with running([sys.executable, "-m", __name__, url], stdout=subprocess.DEVNULL):
        yield


if __name__ == "__main__":
    warnings.simplefilter("ignore")  # of running as root, as containers do
    application(sys.argv[1]).worker_main(
        ["worker", "-P", "solo", "-l", "ERROR", "-n", f"w{os.getpid()}", "--without-mingle"]
    )
