"""Waiting in real time, for tests with child processes."""

import time

PATIENCE_S = 90
"""How long a test waits for what must come. Only a failing test waits so long, so it can allow for a busy machine."""


def wait_until(condition):
    """Wait until `condition()` is true."""
    __tracebackhide__ = True
    deadline = time.monotonic() + PATIENCE_S
    while not condition():
        assert time.monotonic() < deadline, f"not within {PATIENCE_S} s"
        time.sleep(0.02)
