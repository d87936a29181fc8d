"""`pytest --quick` skips a test at the moment when it would start a child process, so no test needs a mark.

Spark's JVM and the browser are child processes too.
"""

import pytest

from tests import child_starts


class SkipOnStart:
    """The plugin. It spares collection and pytest's own workers. A subclass may refuse only some commands."""

    reason = "starts a child process"

    def __init__(self):
        self._refused = False

    def refuses(self, command):
        return True

    def check(self, command):
        if self.refuses(command):
            self._skip()

    def _skip(self):
        self._refused = True
        pytest.skip(self.reason)

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_protocol(self):
        self._refused = False
        with child_starts.watching(self.check):
            return (yield)

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_makereport(self, call):
        """A skip in another thread or task reaches the test as some other error."""
        if call.excinfo and self._refused:
            call.excinfo = pytest.CallInfo.from_call(self._skip, call.when).excinfo
        return (yield)
