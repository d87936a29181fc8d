"""Every use of a private name of PySpark. A new release of PySpark may break these; `make test-spark` tries them."""

from __future__ import annotations

import subprocess
import sys
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from pyspark.sql import SparkSession


def running_session() -> SparkSession | None:
    """Return the session that already runs in this process, classic or Connect, if there is one."""
    if connect := sys.modules.get("pyspark.sql.connect.session"):
        found: SparkSession | None = connect.SparkSession.getActiveSession() or connect.SparkSession._default_session
        if found is not None:
            return found
    from pyspark.sql import SparkSession  # noqa: PLC0415 - an optional dependency, and slow to import

    kind = getattr(sys.modules["pyspark"], "SparkContext", None)  # the client package of Spark Connect has none
    if kind is None or (context := kind._active_spark_context) is None:
        return None
    return SparkSession.getActiveSession() or SparkSession._instantiatedSession or SparkSession(context)


def has_gateway() -> bool:
    """Return whether this process is connected to a JVM."""
    from pyspark import SparkContext  # noqa: PLC0415 - see running_session

    return SparkContext._gateway is not None


def end_gateway() -> None:
    """End the JVM too, so that a later session can start with other settings and nothing is left running."""
    from pyspark import SparkContext  # noqa: PLC0415 - see running_session

    gateway = SparkContext._gateway
    if gateway is None:
        return
    gateway.shutdown()
    process = getattr(gateway, "proc", None)
    if process is not None:
        process.stdin.close()
        try:
            process.wait(timeout=30)
        except subprocess.TimeoutExpired:  # the verdict is in, and must not be lost to a slow end
            process.kill()
            process.wait()
    SparkContext._gateway = None
    SparkContext._jvm = None


def jvm_of(session: SparkSession) -> Any:
    """Return py4j's view of the classes in a classic session's JVM."""
    return session.sparkContext._jvm


def hadoop_settings(session: SparkSession) -> Any:
    """Return Hadoop's `Configuration` with the settings of a classic session."""
    return session._jsparkSession.sessionState().newHadoopConf()


def task_slots(session: SparkSession) -> int:
    """Return how many tasks the present executors of a classic session can run at once."""
    context: Any = session.sparkContext._jsc.sc()
    return int(context.maxNumConcurrentTasks(context.resourceProfileManager().defaultResourceProfile()))


def channel_of(session: Any) -> Any:
    """Return the gRPC channel of a Connect session."""
    return session.client._channel


def java_traces(error: Exception) -> list[str]:
    """Return Java's stack traces, which PySpark keeps apart from an error's text."""
    # The stack trace of a streaming query's error leaves out its causes. That of its own cause has them.
    cause = getattr(error, "_cause", None) or getattr(error, "cause", None)
    traces = (getattr(each, "_stackTrace", None) or getattr(each, "stackTrace", None) for each in (error, cause))
    return list(filter(None, traces))
