"""`pytest --quick` skips a test at the moment when it would start a child process, so no test needs a mark.

Spark's JVM and the browser are child processes too.
"""

from __future__ import annotations

import sys
from multiprocessing.process import BaseProcess

import pytest

STARTS = frozenset({"subprocess.Popen", "os.fork", "os.forkpty", "os.posix_spawn", "os.system"})
"""Python's audit events for a new process. `multiprocessing` can start one without any of them."""


class Quick:
    """The plugin. It spares collection and pytest's own workers."""

    def __init__(self):
        self._testing = False
        self._refused = False
        sys.addaudithook(self._audit)

    def _audit(self, event, _):
        if event in STARTS and self._testing:
            self._skip()

    def _skip(self):
        self._refused = True
        pytest.skip("starts a child process")

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_protocol(self):
        self._refused = False
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(self, "_testing", True)
            patch.setattr(BaseProcess, "start", self._skip)
            return (yield)

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_makereport(self, call):
        """A skip in another thread or task reaches the test as some other error."""
        if call.excinfo and self._refused:
            call.excinfo = pytest.CallInfo.from_call(self._skip, call.when).excinfo
        return (yield)
