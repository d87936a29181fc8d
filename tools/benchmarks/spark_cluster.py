"""Spark on loopback: a standalone cluster with two executors of one core each, or a server of Spark Connect."""

import contextlib
import os
import re
import sys
import time
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Final

import pyspark

from causalcast.spark import javas, tuning
from harness.processes import SyncChild

SPARK: Final = Path(pyspark.__file__).parent
PATIENCE: Final = 200.0
"""Seconds for a cluster or server to start."""
ON_LOOPBACK: Final = ("--conf=spark.connect.grpc.binding.address=127.0.0.1", "--conf=spark.connect.grpc.binding.port=0")
"""Options that put a server of Spark Connect on a free port of loopback."""
_DEFAULTS: Final = f"""\
spark.ui.enabled false
spark.driver.memory 512m
spark.executor.memory 512m
spark.driver.extraJavaOptions {tuning.QUICK_JAVA}
spark.executor.extraJavaOptions {tuning.QUICK_JAVA}
spark.driver.extraClassPath {tuning.busiest_jars()}
spark.executor.extraClassPath {tuning.busiest_jars()}
spark.sql.adaptive.enabled false
spark.sql.codegen.wholeStage false
spark.sql.codegen.factoryMode NO_CODEGEN
spark.executor.cores 1
spark.cores.max 2
spark.scheduler.minRegisteredResourcesRatio 1
spark.scheduler.maxRegisteredResourcesWaitingTime 200s
spark.master.rest.enabled false
spark.locality.wait 0
"""


class _Daemons:
    """Processes of Spark that share a configuration and a log in `folder`, and end with `stack`."""

    def __init__(self, folder: Path, stack: contextlib.ExitStack) -> None:
        (folder / "spark-defaults.conf").write_text(_DEFAULTS)
        self.environment = {name: value for name, value in os.environ.items() if "SPARK_" not in name} | {
            "SPARK_HOME": str(SPARK),
            "SPARK_CONF_DIR": str(folder),
            "JAVA_HOME": str(javas.WRAPPER.parents[1]),
            "CAUSALCAST_JAVA": str(javas.find_java()),
            "SPARK_LOCAL_IP": "127.0.0.1",
            "SPARK_SCALA_VERSION": "2.13",
            "SPARK_LAUNCHER_OPTS": tuning.QUICK_JAVA,
            "PYSPARK_PYTHON": sys.executable,
        }
        self._folder, self._stack, self._deadline = folder, stack, time.monotonic() + PATIENCE
        self._log = stack.enter_context((folder / "cluster.log").open("ab"))
        self._running: list[SyncChild] = []

    def start(self, *command: str | Path) -> None:
        process = SyncChild(command, env=self.environment, cwd=self._folder, stdout=self._log, stderr=self._log)
        self._stack.enter_context(process)
        self._stack.callback(process.terminate)
        self._running.append(process)

    def deploy(self, role: str, *arguments: str, within: Sequence[str] = ()) -> None:
        self.start(
            *within,
            *(self.environment["CAUSALCAST_JAVA"], "-Xmx256m", *tuning.QUICK_JAVA.split()),
            *("-cp", f"{tuning.busiest_jars()}{os.pathsep}{SPARK}/jars/*", f"org.apache.spark.deploy.{role}"),
            *("--host", "127.0.0.1", "--port", "0", "--webui-port", "0", *arguments),
        )

    def logged(self, pattern: str) -> str:
        """Wait for a pattern in the log, and return its first group."""
        while not (found := re.search(pattern, text := Path(self._log.name).read_text(), re.DOTALL)):
            if time.monotonic() > self._deadline or any(daemon.poll() is not None for daemon in self._running):
                raise RuntimeError(f"Spark did not start: {text}")
            time.sleep(0.1)
        return found[1]


@contextlib.contextmanager
def cluster(folder: Path) -> Iterator[tuple[str, dict[str, str]]]:
    """Yield the master's URL and a driver's environment, whose configuration is in `folder`."""
    with contextlib.ExitStack() as stack:
        daemons = _Daemons(folder, stack)
        daemons.deploy("master.Master")
        master = daemons.logged(r"master at (spark://\S+).*New state: ALIVE")
        daemons.deploy("worker.Worker", "-c", "2", "-m", "2g", "-d", str(folder / "work"), master)
        daemons.logged(r"(Successfully registered)")
        yield master, daemons.environment


@contextlib.contextmanager
def separate_machines(
    folder: Path, unshared: Path, settings: Mapping[str, str], environment: Mapping[str, str]
) -> Iterator[tuple[str, dict[str, str]]]:
    """As `cluster`, with two workers that are like two other machines. It needs `unshare`, and Linux 5.6.

    Each has its own address of loopback, an empty folder in place of `unshared`, and a monotonic clock that is ahead.
    """
    with contextlib.ExitStack() as stack:
        daemons = _Daemons(folder, stack)
        daemons.environment |= environment
        with (folder / "spark-defaults.conf").open("a") as defaults:
            defaults.writelines(f"{name} {value}\n" for name, value in settings.items())
        daemons.deploy("master.Master")
        master = daemons.logged(r"master at (spark://\S+).*New state: ALIVE")
        for number in (1, 2):
            apart = ["unshare", "--map-root-user", "--mount", "--time", f"--monotonic={3600 * number}"]
            # With `exec`, the worker is the process that is ended later.
            apart += ["sh", "-c", 'mount -t tmpfs none "$0" && exec "$@"', str(unshared)]
            # Spark starts a speculative attempt only on another host.
            host = f"127.0.0.{number + 1}"
            apart += ["env", f"SPARK_LOCAL_IP={host}"]
            work = str(folder / f"work-{number}")
            daemons.deploy("worker.Worker", "--host", host, "-c", "1", "-m", "2g", "-d", work, master, within=apart)
        daemons.logged(r"(Successfully registered).*Successfully registered")
        yield master, daemons.environment


@contextlib.contextmanager
def connect_server(folder: Path, *options: str) -> Iterator[str]:
    """Yield the URL of a server in a process of its own; `options` are those of `spark-submit`. Needs PySpark 4."""
    with contextlib.ExitStack() as stack:
        daemons = _Daemons(folder, stack)
        daemons.start(
            *(SPARK / "bin" / "spark-submit", "--class", "org.apache.spark.sql.connect.service.SparkConnectServer"),
            *("--master", "local[2]", "--driver-memory", "2g", *ON_LOOPBACK, *options, "spark-internal"),
        )
        yield "sc://127.0.0.1:" + daemons.logged(r"Spark Connect server started at: \S*:(\d+)")
