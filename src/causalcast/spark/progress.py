"""Progress: the name of each step when it begins, and figures while it lasts."""

import contextlib
import threading
import time
from collections.abc import Callable, Iterator
from typing import Final

PERIOD: Final = 5.0
"""Seconds between two reports on a step that is still running."""


@contextlib.contextmanager
def step(
    say: Callable[[str], None] | None, name: str, figures: Callable[[], str | None] | None = None
) -> Iterator[None]:
    """Report a step, and again each `PERIOD`, from another thread, with its `figures` or its duration."""
    if say is None:
        yield
        return
    began = time.monotonic()
    over = threading.Event()

    def repeat() -> None:
        while not over.wait(PERIOD):
            told = figures() if figures else None
            say(f"{name}: {told}" if told else f"{name}: {time.monotonic() - began:.0f} s so far")

    say(name)
    thread = threading.Thread(target=repeat, daemon=True)
    thread.start()
    try:
        yield
    finally:
        over.set()
        thread.join()
