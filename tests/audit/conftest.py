"""The fixtures of the audit's tests: `command`, and Spark.

One small Spark session for all audit tests of a worker, started when the first of them needs it; or none at all.
After a time-out the next test gets a new one: see `tests.timeouts`.

With `CAUSALCAST_TEST_SPARK=connect` it is a session on a Connect server of its own. `-m spark` selects these tests.
"""

import contextlib
import os
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any
from unittest import mock

import pytest
from pyspark.sql import SparkSession

from benchmarks.spark_cluster import ON_LOOPBACK, connect_server
from causalcast.audit.broadcasts.live import watcher
from causalcast.spark.session import is_connect, spark_session
from tests.audit import internals
from tests.audit.foreign_traces import write_jsonl
from tests.cli.command import main_in_process
from tests.timeouts import has_timed_out

type Command = Callable[..., tuple[int, str]]

ON_CONNECT = os.environ.get("CAUSALCAST_TEST_SPARK") == "connect"
classic_only = pytest.mark.skipif(ON_CONNECT, reason="needs the Java of a classic session")


@pytest.fixture(scope="session")
def spark(tmp_path_factory: pytest.TempPathFactory) -> Iterator[SparkSession]:
    with contextlib.ExitStack() as stack:
        if internals.has_own_session():  # each folder that imports this fixture has its own copy of it
            session = stack.enter_context(spark_session(None))
        elif ON_CONNECT:
            url = stack.enter_context(connect_server(tmp_path_factory.mktemp("connect")))
            # As `spark-submit --remote` and managed services leave them.
            stack.enter_context(mock.patch.dict(os.environ, SPARK_REMOTE=url, SPARK_CONNECT_MODE_ENABLED="1"))
            session = stack.enter_context(spark_session(None))
        else:
            # Left-overs of other installations must not matter in local mode.
            stale = {"SPARK_HOME": "/nowhere", "SPARK_REMOTE": "sc://127.0.0.1:1", "PYSPARK_PYTHON": "none"}
            with mock.patch.dict(os.environ, stale, PYSPARK_SUBMIT_ARGS=f"{' '.join(ON_LOOPBACK)} pyspark-shell"):
                session = stack.enter_context(spark_session("local[1]"))
        assert is_connect(session) == ON_CONNECT
        session.conf.set("spark.sql.shuffle.partitions", "1")
        yield session


@pytest.fixture
def afar(spark: SparkSession, request: pytest.FixtureRequest) -> Iterator[SparkSession]:
    """A session of Spark Connect for the audits of one test. Its server is the shared JVM, which saves a start."""
    with contextlib.ExitStack() as stack:
        if not is_connect(spark):
            port = internals.start_connect_server(spark)
            stack.enter_context(mock.patch.dict(os.environ))
            spark = stack.enter_context(internals.connected(f"sc://127.0.0.1:{port}"))
        yield stack.enter_context(spark_session(None, spark))
        if has_timed_out(request.node) and is_connect(spark):
            spark.client.set_retry_policies([])  # its server is dead, and the session's end would try for ten minutes


@pytest.fixture(params=["audit", "watch"])
def command(
    request: pytest.FixtureRequest,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    limits,
    capsys: pytest.CaptureFixture[str],
) -> Command:
    """Run a command on rows; return its exit status and its output, or its error."""
    follow = watcher.FolderWatcher.run
    limits(watcher, PERIOD=0.0)
    monkeypatch.setattr(watcher.FolderWatcher, "run", lambda self, show, _: follow(self, show, lambda quiet: quiet > 0))

    def run(rows: list[dict[str, Any]], *options: str) -> tuple[int, str]:
        write_jsonl(rows, tmp_path / "trace.jsonl")
        status = main_in_process(monkeypatch, request.param, str(tmp_path), "--engine", "local", *options)
        output = capsys.readouterr()
        return status, output.out or output.err

    return run
