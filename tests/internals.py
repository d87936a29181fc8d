"""The one module through which the tests' plugins reach private names of pytest and PySpark."""

import sys
import traceback


def end_all_fixtures(session):
    """Tear down the fixtures of every scope, as after the last test. The next test sets up those that it needs."""
    session._setupstate.teardown_exact(None)


def kill_spark(interrupted):
    """Kill the JVM that PySpark has started for this process, or is starting in the frame `interrupted`."""
    for frame, _ in traceback.walk_stack(interrupted):
        if frame.f_code.co_name == "launch_gateway" and "proc" in frame.f_locals:
            frame.f_locals["proc"].kill()
    context = getattr(sys.modules.get("pyspark"), "SparkContext", None)
    if context and (java := getattr(context._gateway, "proc", None)):
        java.kill()


def forget_spark():
    """Have PySpark forget a session whose JVM is dead. Its own `stop` fails before it gets that far."""
    if sql := sys.modules.get("pyspark.sql"):
        context = sys.modules["pyspark"].SparkContext
        context._active_spark_context = None
        context._gateway = None
        context._jvm = None
        sql.SparkSession._instantiatedSession = None
        sql.SparkSession._activeSession = None
        sql.SQLContext._instantiatedContext = None
