"""The settings and the environment of a new session: quiet logs, and a quick start in local mode."""

import importlib.util
import os
import shlex
import sys
from pathlib import Path
from typing import Final
from xml.sax.saxutils import quoteattr

from causalcast.spark.errors import EnvironmentUnusable
from causalcast.spark.javas import WRAPPER, find_java, release

_LOG4J: Final = """\
status = fatal
rootLogger.level = error
rootLogger.appenderRef.stderr.ref = stderr
appender.stderr.type = Console
appender.stderr.name = stderr
appender.stderr.target = SYSTEM_ERR
appender.stderr.layout.type = PatternLayout
appender.stderr.layout.pattern = %p %c{1}: %m%n
logger.native.name = org.apache.hadoop.util.NativeCodeLoader
logger.native.level = off
logger.fetcher.name = org.apache.spark.storage.ShuffleBlockFetcherIterator
logger.fetcher.level = off
logger.context.name = org.apache.spark.TaskContextImpl
logger.context.level = off
logger.executor.name = org.apache.spark.executor.Executor
logger.executor.level = off
logger.tasks.name = org.apache.spark.scheduler.TaskSetManager
logger.tasks.level = off
logger.steps.name = org.apache.spark.sql.execution.streaming.runtime.MicroBatchExecution
logger.steps.level = off
logger.steps3.name = org.apache.spark.sql.execution.streaming.MicroBatchExecution
logger.steps3.level = off
logger.python.name = org.apache.spark.sql.execution.python
logger.python.level = off
logger.writer.name = org.apache.spark.sql.execution.datasources.FileFormatWriter
logger.writer.level = off
logger.aborts.name = org.apache.spark.util.Utils
logger.aborts.level = off
logger.scheduler.name = org.apache.spark.scheduler.TaskSchedulerImpl
logger.scheduler.level = off
logger.gateway.name = org.apache.spark.api.python.PythonGatewayServer
logger.gateway.level = error
"""
_CENTRAL: Final = "https://repo1.maven.org/maven2/"
_IVY_SETTINGS: Final = """\
<ivysettings>
  <settings defaultResolver="named"/>
  <resolvers><ibiblio name="named" m2compatible="true" root={}/></resolvers>
</ivysettings>
"""
"""By default Spark would also ask a repository of third parties' packages."""
PANDAS_3: Final = "PySpark does not yet fully support pandas"
"""A warning that does not concern the audit, which hands Spark no data of pandas."""
_CONNECT: Final = ("SPARK_REMOTE", "SPARK_LOCAL_REMOTE", "SPARK_API_MODE", "SPARK_CONNECT_MODE")
_OPTIONS: Final = {
    "--master": "spark.master",
    "--jars": "spark.jars",
    "--packages": "spark.jars.packages",
    "--repositories": "spark.jars.repositories",
    "--name": "spark.app.name",
    "--driver-memory": "spark.driver.memory",
    "--driver-class-path": "spark.driver.extraClassPath",
    "--driver-java-options": "spark.driver.extraJavaOptions",
}
"""The options of `spark-submit` that stand for a setting which this module makes too."""
QUICK_JAVA: Final = (
    "-XX:+IgnoreUnrecognizedVMOptions -XX:+UseSerialGC -XX:-DontCompileHugeMethods -XX:TieredStopAtLevel=1"
    " -XX:Tier3InvocationThreshold=2000 -XX:+UnlockDiagnosticVMOptions -XX:-BytecodeVerificationRemote"
    " -XX:MetaspaceSize=256m"
)
"""Options that shorten the start of a JVM. Python does the work, so Java's peak speed matters little."""
_BUSIEST_JARS: Final = (
    *("scala-library-", "spark-catalyst_", "spark-core_", "scala-reflect-", "spark-sql_", "log4j-core-"),
    *("jackson-databind-", "arrow-vector-", "spark-sql-api_", "spark-config_", "hadoop-client-api-", "log4j-api-"),
    *("spark-network-common_", "spark-common-utils", "netty-common-", "netty-buffer-", "netty-transport-4", "ivy-"),
    *("arrow-memory-", "arrow-format-", "jackson-core-2", "jackson-module-scala_", "json4s-", "guava-", "py4j-"),
)
"""Java looks for each of 14,000 classes in one jar after the other, so those with most of them go first."""
INTERPRETED: Final = {"spark.sql.codegen.wholeStage": "false", "spark.sql.codegen.factoryMode": "NO_CODEGEN"}
"""Settings that turn off code generation. The engine's plans move few rows, so compiling takes longer than running."""


def is_local(master: str | None) -> bool:
    """Whether a master URL means local mode, which is also the default."""
    return master is None or master.startswith("local")


def environment_for(local: bool, scratch: Path) -> dict[str, str | None]:
    """Return the variables to set or unset for Spark's start.

    On a cluster the user's configuration counts. Local mode keeps only what brings connectors: Hadoop's configuration,
    `PYSPARK_SUBMIT_ARGS`, and the jars of a `SPARK_HOME` of PySpark's own release.
    """
    java = find_java()
    changes: dict[str, str | None] = dict.fromkeys(_CONNECT)
    if java != WRAPPER:
        launcher = WRAPPER if os.access(WRAPPER, os.X_OK) else java
        changes |= {"JAVA_HOME": str(launcher.parents[1]), "CAUSALCAST_JAVA": str(java)}
    home = os.environ.get("SPARK_HOME")
    has_configuration = os.environ.get("SPARK_CONF_DIR") or (home and Path(home, "conf").is_dir())
    if local or not has_configuration:
        (scratch / "log4j2.properties").write_text(_LOG4J)
        (scratch / "spark-defaults.conf").write_text("spark.ui.enabled false\n")
        changes["SPARK_CONF_DIR"] = str(scratch)
    if local:
        if _own_home() is None:
            changes["SPARK_HOME"] = None
        changes |= dict.fromkeys(("PYSPARK_PYTHON", "PYSPARK_DRIVER_PYTHON"), sys.executable)
        changes["PYTHONWARNINGS"] = f"ignore:{PANDAS_3}"
        changes["SPARK_LAUNCHER_OPTS"] = QUICK_JAVA
        changes["SPARK_LOCAL_IP"] = "127.0.0.1"
    return changes


def _own_home() -> str | None:
    """Return `SPARK_HOME` if it is of PySpark's own release."""
    home = os.environ.get("SPARK_HOME")
    return home if home and any(Path(home, "jars").glob("spark-core_*-{}.{}.*".format(*release()))) else None


def busiest_jars() -> str:
    """Return the class path of the jars in which Java finds most classes."""
    jars = sorted(Path(_own_home() or importlib.import_module("pyspark").__path__[0], "jars").glob("*.jar"))
    return os.pathsep.join(str(jar) for name in _BUSIEST_JARS for jar in jars if jar.name.startswith(name))


def with_connector(settings: dict[str, str], module: str, scratch: Path) -> dict[str, str]:
    """Return settings under which Spark fetches one of its modules, unless the user names jars.

    The module comes from the mirror that the user has named in one of Spark's ways, or else from Maven Central.
    """
    if not settings.keys().isdisjoint(("spark.jars", "spark.jars.packages")):
        return settings
    package = f"org.apache.spark:{module}_2.13:{importlib.import_module('pyspark').__version__}"
    named = os.environ.get("DEFAULT_ARTIFACT_REPOSITORY") or settings.get("spark.jars.repositories", "").split(",")[0]
    file = scratch / "ivysettings.xml"
    file.write_text(_IVY_SETTINGS.format(quoteattr(named.strip() or _CENTRAL)), encoding="utf-8")
    return {"spark.jars.packages": package, "spark.jars.ivySettings": str(file)} | settings


def submit_arguments() -> dict[str, str]:
    """Return the settings that `PYSPARK_SUBMIT_ARGS` makes."""
    try:
        words = shlex.split(os.environ.get("PYSPARK_SUBMIT_ARGS", ""))
    except ValueError as error:
        raise EnvironmentUnusable(f"PYSPARK_SUBMIT_ARGS cannot be read: {error}") from error
    found = {}
    for word, following in zip(words, [*words[1:], ""], strict=False):
        option, joined, value = word.partition("=")
        value = value if joined else following
        if option in ("--conf", "-c"):
            name, _, value = value.partition("=")
            found[name] = value
        elif option in _OPTIONS:
            found[_OPTIONS[option]] = value
    return found


def settings_for(master: str | None, scratch: Path, name: str = "audit") -> dict[str, str]:
    """Return the settings of a new session, where the user's win."""
    given = submit_arguments() | ({"spark.master": master} if master else {})
    settings = {
        "spark.master": "local[*]",
        "spark.app.name": f"causalcast {name}",
        "spark.ui.showConsoleProgress": "false",
    }
    if is_local(given.get("spark.master")):
        settings |= {
            **INTERPRETED,
            "spark.sql.adaptive.enabled": "false",
            "spark.sql.ui.explainMode": "simple",
            "spark.sql.artifact.isolation.enabled": "false",
            "spark.sql.session.timeZone": "UTC",
            "spark.sql.shuffle.partitions": "8",
            "spark.driver.host": "127.0.0.1",
            "spark.driver.bindAddress": "127.0.0.1",
            "spark.driver.memory": "3g",
            "spark.driver.maxResultSize": "0",
            "spark.python.daemon.module": "causalcast.spark.daemon",
            "spark.local.dir": str(scratch / "local"),
            "spark.sql.warehouse.dir": str(scratch / "warehouse"),
            "spark.driver.extraJavaOptions": f"{QUICK_JAVA} -Dderby.system.home={scratch / 'derby'}",
            "spark.driver.extraClassPath": busiest_jars(),
        }
    return settings | given
