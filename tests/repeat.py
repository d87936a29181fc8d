"""`pytest --repeat N` finds tests that fail by chance: it runs each N times, with uneven waits and disks.

The runtime draws its waits, such as the back-off of a redial, with `random.uniform`. A test that relies on their mean
fails only now and then. Here all waits are short in the first run and long in the second. In later runs each is short
or long by chance. In every other run some jobs of the journal's thread are late, as on a busy machine. Child processes
are not affected.
"""

import random
import time

import pytest

from causalcast.runtime.journal.disk import DiskWorker
from tests.clock import BESIDE_S

SPREAD = 0.03
"""The share of a wait's range that stays random, so that two members do not move in step for ever."""
DELAYS_S = (0, 0, 0, BESIDE_S / 5, BESIDE_S)
"""A late job waits one of these. The jumping clock counts no more than `BESIDE_S` of a job."""


def extreme(run):
    """Return a stand-in for `random.uniform` in the run of this number."""

    def uniform(low, high):
        is_long = run if run < 2 else random.getrandbits(1)
        return low + (high - low) * (is_long * (1 - SPREAD) + SPREAD * random.random())

    return uniform


def late(start):
    """Return a stand-in for `DiskWorker.start`."""

    def start_late(worker, job, on_end):
        if delay := random.choice(DELAYS_S):
            start(worker, lambda: time.sleep(delay), lambda _: None)
        start(worker, job, on_end)

    return start_late


class Repeat:
    """The plugin."""

    def __init__(self, runs):
        self._runs = runs

    @pytest.fixture(autouse=True)
    def _repetition(self, request):
        # Not the test's `monkeypatch`, whose `undo` would take the clock's wrapper of `start` away too.
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(random, "uniform", extreme(request.param))
            if request.param % 2:
                patch.setattr(DiskWorker, "start", late(DiskWorker.start))
            yield

    def pytest_generate_tests(self, metafunc):
        metafunc.parametrize("_repetition", range(self._runs), indirect=True)
