"""A standalone Spark cluster on loopback: a master, and two workers of one core each."""

from __future__ import annotations

import contextlib
import os
import re
import subprocess
import time
from pathlib import Path
from typing import TYPE_CHECKING, Final

import pyspark

from causalcast.audit.engine import session

if TYPE_CHECKING:
    from collections.abc import Iterator

SPARK: Final = Path(pyspark.__file__).parent
LEAN: Final = (
    "-XX:+IgnoreUnrecognizedVMOptions -XX:+UseSerialGC -XX:TieredStopAtLevel=1 -XX:Tier3InvocationThreshold=2000"
    " -XX:+UnlockDiagnosticVMOptions -XX:-BytecodeVerificationRemote"
)
"""Options that shorten the start of a JVM."""
PATIENCE: Final = 200.0
"""Seconds for the cluster to start."""
_DEFAULTS: Final = f"""\
spark.ui.enabled false
spark.driver.memory 512m
spark.executor.memory 512m
spark.driver.extraJavaOptions {LEAN}
spark.executor.extraJavaOptions {LEAN}
spark.cores.max 2
spark.scheduler.minRegisteredResourcesRatio 1
spark.scheduler.maxRegisteredResourcesWaitingTime 200s
spark.master.rest.enabled false
spark.locality.wait 0
"""


@contextlib.contextmanager
def cluster(folder: Path) -> Iterator[tuple[str, dict[str, str]]]:
    """Yield the master's URL and a driver's environment, whose configuration is in `folder`."""
    (folder / "spark-defaults.conf").write_text(_DEFAULTS)
    environment = {name: value for name, value in os.environ.items() if "SPARK_" not in name} | {
        "SPARK_HOME": str(SPARK),
        "SPARK_CONF_DIR": str(folder),
        "JAVA_HOME": str(session._WRAPPER.parents[1]),
        "CAUSALCAST_JAVA": str(session.find_java()),
        "SPARK_LOCAL_IP": "127.0.0.1",
        "SPARK_SCALA_VERSION": "2.13",
        "SPARK_LAUNCHER_OPTS": LEAN,
    }
    log, deadline = folder / "cluster.log", time.monotonic() + PATIENCE
    daemons: list[subprocess.Popen[bytes]] = []
    with contextlib.ExitStack() as stack, log.open("ab") as output:

        def start(role: str, *arguments: str) -> None:
            command = [environment["CAUSALCAST_JAVA"], "-Xmx256m", *LEAN.split(), "-cp", f"{SPARK}/jars/*"]
            command += [f"org.apache.spark.deploy.{role}", "--host", "127.0.0.1"]
            command += ["--port", "0", "--webui-port", "0", *arguments]
            process = stack.enter_context(subprocess.Popen(command, env=environment, stdout=output, stderr=output))
            stack.callback(process.terminate)
            daemons.append(process)

        def logged(pattern: str) -> str:
            while not (found := re.search(pattern, log.read_text(), re.DOTALL)):
                if time.monotonic() > deadline or any(daemon.poll() is not None for daemon in daemons):
                    raise RuntimeError(f"the cluster did not start: {log.read_text()}")
                time.sleep(0.1)
            return found[1]

        start("master.Master")
        master = logged(r"master at (spark://\S+).*New state: ALIVE")
        for worker in ("first", "second"):
            start("worker.Worker", "-c", "1", "-m", "1g", "-d", str(folder / worker), master)
        logged(r"(Successfully registered).*\1")
        yield master, environment
