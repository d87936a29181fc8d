"""One small Spark session for all audit tests of a worker, started when the first of them needs it; or none at all."""

from __future__ import annotations

import contextlib
import os
from typing import TYPE_CHECKING
from unittest import mock

import pytest

from benchmarks.spark_cluster import LEAN
from causalcast.audit.engine.session import spark_session

if TYPE_CHECKING:
    from collections.abc import Iterator

    from pyspark.sql import SparkSession


@pytest.fixture(scope="session")
def spark() -> Iterator[SparkSession]:
    with contextlib.ExitStack() as stack:
        # Left-overs of other installations must not matter in local mode.
        stale = {"SPARK_HOME": "/nowhere", "SPARK_REMOTE": "sc://127.0.0.1:1", "PYSPARK_PYTHON": "none"}
        with mock.patch.dict(os.environ, stale, JAVA_TOOL_OPTIONS=LEAN):
            session = stack.enter_context(spark_session("local[1]"))
        session.conf.set("spark.sql.shuffle.partitions", "1")
        session.conf.set("spark.sql.adaptive.enabled", "false")
        session.conf.set("spark.sql.codegen.wholeStage", "false")
        yield session
