"""The suites that `conformance.libraries` runs, with the reason for each test that is left out.

Each suite must take at most three times as long as on sites without `--exact`. On two cores and one disk they took
1.1 to 1.7 times as long. The suite of walrus, which waits for one write after another, took 2.5 times.

- Some tests allow a write as little as 10 ms, such as those of a limiter's window or of stopping a job. They fail on
  a busy machine and between distant sites. If they fail, they run again with the journals in memory.
- A transaction that keeps the home busy for twice `failover-timeout` is taken for a crash, and fails. On a busy
  machine that happens to pottery when it fills a Bloom filter with 25,000 SETBITs at once. So a failed test gets a
  second attempt, and is named.
- limits' moving window pushes one element for each unit of a hit's cost. A cost of a million passes
  `script-time-limit`, and is refused.
"""

from collections.abc import Mapping
from typing import Final, NamedTuple

_SENTINEL: Final = "they need several Sentinels with the suite's own names and passwords"


class Suite(NamedTuple):
    """The tests of one library."""

    version: str
    tests: str
    """The arguments of pytest that name them."""
    left_out: Mapping[str, str] = {}
    """The expressions of `pytest -k` for the tests that are not run, each with the reason."""
    fixtures: Mapping[str, str] = {}
    """By a file of the suite, the file in tools/conformance/fixtures that is appended to it."""
    port: int = 6379
    timed: Mapping[str, str] = {}
    """Regular expressions for the tests that allow a write less time than two syncs may take, each with its bound."""


SUITES: Final = {
    "rq": Suite(
        "3.1.0",
        "tests",
        fixtures={"tests/conftest.py": "rq"},
        timed={
            "test_(kill_horse|stop_job|stop_execution)_command": (
                "a worker has 0.25 s to start and take a job, or 0.1 s to record that the job was stopped"
            ),
            "test_allow_failures_when_work_horse_killed": "a worker has 1 s to start a job that stores its process id",
            "test_execution_order_with_": "two workers must run two jobs while a third job sleeps for 0.5 s",
            "test_pool_ignores_consecutive_shutdown_signals": "two workers have 0.5 s to start and take a job",
        },
    ),
    "python_redis_lock": Suite(
        "4.0.1",
        "tests",
        fixtures={"tests/conftest.py": "python_redis_lock", "tests/config.py": "python_redis_lock_config"},
    ),
    "limits": Suite(
        "5.8.0",
        "tests --ignore=tests/benchmarks -m redis",
        {
            "valkey": "they send the same commands through another client",
            "uds or ssl or auth": "they need further servers, with the suite's own sockets, certificates and passwords",
            "counter_previous_window": "six scripts in a row have 30 ms, which the home misses even without a disk",
            "huge_cost": "a script pushes a million elements, which passes script-time-limit and the test's own 2 s",
        },
        {"tests/conftest.py": "limits"},
        port=7379,
        timed={
            "test_moving_window_multiple_cost": "four writes have 0.1 s",
            r"test_moving_window\[": "six writes have 0.7 s",
        },
    ),
    "walrus": Suite(
        "0.9.8", "walrus/tests/__init__.py", timed={"::test_rate_limit$": "eight checks of a rate limit have 1 s"}
    ),
    "pottery": Suite(
        "3.0.1",
        "tests",
        {
            "test_doctests": "they are the examples of the manual, which the suite runs only on demand",
            "test_randomkeyerror_repr or test_keyexistserror_repr or test_releaseunlockedlock_repr": (
                "they expect the text by which an earlier redis-py shows a client, and fail on any server"
            ),
        },
        {"tests/conftest.py": "pottery"},
        timed={"::test_contention": "ten clients must have tried five databases before a lock of 0.2 s ends"},
    ),
    # The suite's other files use RabbitMQ or no broker.
    "dramatiq": Suite(
        "2.2.1",
        "tests/test_redis.py tests/test_results.py tests/test_composition.py tests/test_barrier.py "
        "tests/test_bucket_rate_limiter.py tests/test_concurrent_rate_limiter.py tests/test_window_rate_limiter.py",
        {
            "dead_lettered_messages_are_cleaned_up or unacked_messages_can_be_requeued": (
                "each sends 16,000 jobs one by one, which takes minutes of syncs, also on plain sites"
            )
        },
        {"tests/conftest.py": "dramatiq", "tests/common.py": "dramatiq_common", "tests/__init__.py": ""},
        timed={
            "test_barriers_can_block": "the pop that a push wakes has 10 ms",
            "test_groups_execute_(jobs_in_parallel|inner_groups)": "six results are stored and fetched within 0.4 s",
            "test_concurrent_rate_limiter_limits_concurrency": "32 clients must have tried one key within 0.3 s",
        },
    ),
    "channels_redis": Suite(
        "4.3.0",
        "tests",
        {
            "sentinel": _SENTINEL,
            "test_receive_cancel": "the suite itself expects it to fail now and then, by a race within redis-py",
        },
        timed={"test_groups_multiple_hosts_performance": "the four writes that receive a message have 0.1 s"},
    ),
    "django_redis": Suite(
        "7.0.0",
        "tests",
        {"sqlite_": "they repeat the tests with other settings, of which a process of Django loads only the first"},
    ),
    # The suite's other files use no Redis. It skips its own slow tests, and those of other servers and clients.
    "huey": Suite(
        "3.5.5",
        "huey/tests/test_storage.py huey/tests/test_helpers.py",
        {"Sqlite or TestFile or TestMemory": "they use no Redis"},
    ),
}
"""The longest come first."""
