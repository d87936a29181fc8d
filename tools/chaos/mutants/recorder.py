"""This module records which tests reach which lines, in pytest and in each Python process that a test starts.

It is both a pytest plugin and the `sitecustomize` of the survey. Each line is appended to a file when a test first
reaches it, so a process that is killed loses nothing.
"""

import json
import os
import sys
from pathlib import Path
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:  # importing pytest would slow the start of every child process
    from types import CodeType

    import pytest

TEST_VARIABLE: Final = "CAUSALCAST_SURVEYED_TEST"
ORDER_VARIABLE: Final = "CAUSALCAST_SURVEY_ORDER"
"""This names a JSON file with the fields of `survey.Order`."""
_TOOL: Final = 4
"""An identifier of `sys.monitoring` that debuggers, coverage and profilers leave free."""


def record_lines(order_file: str) -> None:
    """Record the lines that this process reaches in the files of the order."""
    order = json.loads(Path(order_file).read_bytes())
    files: dict[str, str] = order["files"]
    log = order["lines_log"]

    def note_line(code: CodeType, line: int) -> object:
        if test := os.environ.get(TEST_VARIABLE):
            with open(log, "a", encoding="utf-8") as file:
                file.write(f"{files[code.co_filename]}\t{line}\t{test}\n")
        return sys.monitoring.DISABLE

    def watch_lines(code: CodeType, _offset: int) -> object:
        if code.co_filename in files:
            sys.monitoring.set_local_events(_TOOL, code, sys.monitoring.events.LINE)
        return sys.monitoring.DISABLE

    sys.monitoring.use_tool_id(_TOOL, "survey")
    sys.monitoring.register_callback(_TOOL, sys.monitoring.events.LINE, note_line)
    sys.monitoring.register_callback(_TOOL, sys.monitoring.events.PY_START, watch_lines)
    sys.monitoring.set_events(_TOOL, sys.monitoring.events.PY_START)
    os.register_at_fork(after_in_child=sys.monitoring.restart_events)


def pytest_configure(config: pytest.Config) -> None:
    """Begin to record the tests."""
    config.pluginmanager.register(_Tests(json.loads(Path(os.environ[ORDER_VARIABLE]).read_bytes())))


class _Tests:
    """Skips the tests that an earlier survey has run, and logs the outcome and the time of the others."""

    def __init__(self, order: dict[str, list[str]]) -> None:
        self._done = set(order["done"])
        self._log = Path(str(order["tests_log"]))
        self._seconds = 0.0
        self._has_passed = True

    def pytest_collection_modifyitems(self, items: list[pytest.Item]) -> None:
        items[:] = [item for item in items if item.nodeid not in self._done]

    def pytest_runtest_logstart(self, nodeid: str) -> None:
        os.environ[TEST_VARIABLE] = nodeid
        self._seconds = 0.0
        self._has_passed = True
        sys.monitoring.restart_events()

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        self._seconds += report.duration
        self._has_passed &= report.passed

    def pytest_runtest_logfinish(self, nodeid: str) -> None:
        del os.environ[TEST_VARIABLE]
        row = {"test": nodeid, "seconds": self._seconds, "has_passed": self._has_passed}
        with self._log.open("a", encoding="utf-8") as file:
            file.write(json.dumps(row) + "\n")
