"""The one module through which the tests' plugins reach private names of pytest and PySpark."""

import sys


def end_all_fixtures(session):
    """Tear down the fixtures of every scope, as after the last test. The next test sets up those that it needs."""
    session._setupstate.teardown_exact(None)


def kill_spark():
    """Kill the JVM that PySpark has started for this process, if there is one."""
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
