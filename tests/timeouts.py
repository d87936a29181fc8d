"""After a time-out all shared fixtures are made anew, so that one failure stays one failure.

A time-out interrupts a test anywhere. It may leave a job on Spark's only core, or half an answer in the pipe of a
simulator. If it comes while a shared fixture starts, pytest would raise it again in every test that uses the fixture.
"""

import contextlib
import signal

import pytest

from tests import internals

_TIMED_OUT = pytest.StashKey[bool]()


def has_timed_out(item):
    """Return whether a test has reached its time limit. The exception may have been wrapped or swallowed."""
    return _TIMED_OUT in item.stash


@pytest.hookimpl(wrapper=True)
def pytest_timeout_set_timer(item):
    """Kill Spark's JVM at the time-out itself: PySpark calls it while the exception unwinds, and would wait forever."""
    result = yield
    fail = signal.getsignal(signal.SIGALRM)

    def fail_and_kill(number, frame):
        __tracebackhide__ = True
        try:
            fail(number, frame)  # it returns under a debugger
        except pytest.fail.Exception:
            item.stash[_TIMED_OUT] = True
            internals.kill_spark(frame)
            raise

    if callable(fail):
        signal.signal(signal.SIGALRM, fail_and_kill)
    return result


@pytest.hookimpl(wrapper=True, trylast=True)
def pytest_runtest_teardown(item):
    try:
        return (yield)
    finally:
        if has_timed_out(item):
            # The test has failed already, and broken fixtures cannot be expected to end well.
            with contextlib.suppress(Exception):
                internals.end_all_fixtures(item.session)
            internals.forget_spark()
