"""This module finds the versions of Redis and Valkey between which and the store `make conformance` moves data.

Redis 7.0 is the `redis-server` on the PATH. Each other is the program that its variable names, such as
`CAUSALCAST_REDIS_8`, or is installed from conda-forge into build/conformance with `micromamba`.
"""

import fcntl
import os
import shutil
import subprocess
from typing import Final

from conformance.redis_suite import FOLDER

PACKAGES: Final = {
    "redis-6": "redis-server=6.2",
    "redis-7-4": "redis-server=7.4",
    "redis-8": "redis-server=8.8",
    "valkey": "valkey-server=9.1",
}
NAMES: Final = ("redis-7", "redis-6", "redis-8", "valkey")
"""The servers between which data is moved."""


def program(name: str) -> str:
    """Return the path of a server. Raises `FileNotFoundError` if it cannot be had."""
    if name not in PACKAGES:
        return "redis-server"
    variable = f"CAUSALCAST_{name.upper().replace('-', '_')}"
    if variable in os.environ:
        return os.environ[variable]
    path = FOLDER / name / "bin" / PACKAGES[name].partition("=")[0]
    FOLDER.mkdir(parents=True, exist_ok=True)
    with (FOLDER / "servers.lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)  # pytest's workers may ask at the same time
        if not path.exists():
            if not shutil.which("micromamba"):
                raise FileNotFoundError(f"install micromamba, or name the server's program in {variable}")
            line = ["micromamba", "create", "-qy", "--override-channels", "-c", "conda-forge", "-p", str(FOLDER / name)]
            subprocess.run([*line, PACKAGES[name]], check=True)
    return str(path)
