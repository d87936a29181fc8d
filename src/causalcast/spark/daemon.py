"""A wrapper of PySpark's daemon, which forks the Python workers. It is silent when Spark disconnects a worker.

Spark does so after a failed task, and reports the worker's error itself. PySpark's own daemon would add a traceback of
the broken connection. The daemon forks, so this module must import nothing that starts threads.
"""

from __future__ import annotations

import gc
import importlib
import sys
from importlib.machinery import PathFinder
from pathlib import Path
from typing import TYPE_CHECKING

if __name__ == "__main__":
    # Spark puts its own archives first. They have no bytecode, so each worker would compile PySpark anew.
    _archives = ("pyspark.zip", "py4j-*.zip", "spark-core_*.jar")
    _installed = [entry for entry in sys.path if not any(map(Path(entry).match, _archives))]
    if all(PathFinder.find_spec(name, _installed) for name in ("pyspark", "py4j")):
        sys.path[:] = _installed
        sys.path_importer_cache.clear()

from pyspark import daemon

if TYPE_CHECKING:
    from socket import socket

_worker = daemon.worker


def _load() -> None:
    """Import what the stages need, once in each worker, and exempt it from the garbage collection after every task."""
    gc.disable()
    importlib.import_module("causalcast.spark.imports").spare_pandas()
    importlib.import_module("pyspark.worker")
    gc.freeze()
    gc.enable()


def worker(sock: socket, authenticated: bool) -> int:
    """Serve one connection as PySpark does; return whether the process has to end."""
    if not authenticated:
        _load()
    modules = len(sys.modules)
    try:
        code: int = _worker(sock, authenticated)
    except ConnectionError:
        return 1
    if len(sys.modules) > modules:  # the monitor's tasks import pandas, whose objects would slow every collection
        gc.collect()
        gc.freeze()
    return code


if __name__ == "__main__":
    daemon.worker = worker
    daemon.manager()
