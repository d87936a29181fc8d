"""The one module through which the tests of the audit and the trace reach private names."""

from causalcast.audit.reading import storage
from causalcast.cli import app
from causalcast.spark import javas, session, tuning

JAVA_WRAPPER = javas.WRAPPER
RUN_COMMAND = "from causalcast.cli.app import _run as run_command"
"""For a script in a child process, which must import nothing of the tests."""


def run_command(arguments):
    """Run the command in this process, and return its exit status."""
    return app._run(arguments)


def has_own_session():
    """Return whether the audit has started a Spark session that still runs."""
    return session._Own.session is not None


def connected(url):
    """Return a context manager for a new session on a Connect server."""
    return session._connected(url)


def spark_settings(master, scratch):
    """Return the settings with which the audit would start Spark."""
    return tuning.settings_for(master, scratch)


def spark_environment(scratch, *, local):
    """Return the variables that the audit would set or unset for Spark's start."""
    return tuning.environment_for(local, scratch)


def start_connect_server(spark):
    """Start a Connect server in the JVM of a classic session, and return its port."""
    module = getattr(spark._jvm, "org.apache.spark.sql.connect.service.SparkConnectService$")
    service = getattr(module, "MODULE$")
    service.start(spark._jsc.sc())
    return service.localPort()


def look_for_javas_in(monkeypatch, folder):
    """Replace the folder in which a Linux distribution keeps its Javas."""
    monkeypatch.setattr(javas, "_DISTRIBUTION_JAVAS", folder)


def replace_pyspark_worker(monkeypatch, worker):
    """Replace the function of PySpark that the audit's daemon wraps."""
    monkeypatch.setattr("causalcast.spark.daemon._worker", worker)


def serve_uris_from(monkeypatch, file_system, root):
    """Let every URI lead to `root` in a file system of Arrow."""
    monkeypatch.setattr(storage, "_connect", lambda *_: (file_system, root))


def as_spark_rows(task, ordinal, value):
    """Return the rows, without their key, in which a value travels from an executor to the driver."""
    from causalcast.audit.engine import spark  # noqa: PLC0415 - most tests need no PySpark

    return [row[1:] for row in spark._each_row(spark._batches(None, task, ordinal, value))]


def from_spark_rows(rows):
    """Return the values in sorted rows of `as_spark_rows`."""
    from causalcast.audit.engine import spark  # noqa: PLC0415 - most tests need no PySpark

    return list(spark._joined(rows))


def forbid_connections(monkeypatch):
    """Make every attempt of the audit to connect to a file system of Arrow fail."""
    monkeypatch.delattr(storage, "_connect")
