"""Each entry point imports only what it needs."""

import gzip
import re
import subprocess
import sys
from importlib import metadata
from pathlib import Path

import pytest

import causalcast
from causalcast.runtime.api import launch

PROGRAM = """
import asyncio, sys
import causalcast

async def main():
    async with causalcast.open("a", listen="127.0.0.1:0"):
        print(causalcast.__version__, *sys.modules)

asyncio.run(main())
"""


def test_a_member_of_tcb_imports_no_other_host():
    done = subprocess.run([sys.executable, "-c", PROGRAM], capture_output=True, text=True, check=True)
    version, *modules = done.stdout.split()
    assert version == causalcast.__version__ == metadata.version("causalcast")
    hosts = (f"causalcast.runtime.hosts.{name}" for name in ("fixed", "locamu", "overlay", "vcube"))
    assert not {*modules} & {*hosts}


def test_a_cluster_has_imported_every_host_before_a_member_starts():
    late = re.findall(r"from (\S+) import .*# noqa: PLC0415", Path(launch.__file__).read_text())
    program = "import sys, causalcast.virtual.seams; print(*sys.modules)"
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=True)
    assert late
    assert {*late} <= {*done.stdout.split()}


MAX_OWN_MODULES = {
    "import causalcast": 15,
    "import causalcast.audit": 20,
    "import causalcast.lab": 16,
    "import causalcast.trace": 19,
    "import causalcast.pytest_plugin": 16,
    "import causalcast.cli.app": 30,
    "import causalcast.simulation": 205,
    "from causalcast import Bus": 380,
    "import causalcast.web.channels": 395,
    "import causalcast.cli.members.node": 415,
    "import causalcast.mqtt.server": 415,
    "from causalcast.datatypes import Replica": 480,
    "import causalcast.cli.store.command": 565,
}
"""How many modules of causalcast each entry point may load. Each bound leaves room for a few new modules."""

HEAVY_LIBRARIES = {"pyspark", "pandas", "pyarrow", "matplotlib", "numpy", "prometheus_client"}


@pytest.mark.parametrize(("statement", "bound"), MAX_OWN_MODULES.items())
def test_an_entry_point_loads_a_bounded_number_of_modules(statement, bound):
    program = f"{statement}; import sys; print(*sys.modules)"
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=True)
    packages = [module.partition(".")[0] for module in done.stdout.split()]
    assert 0 < packages.count("causalcast") <= bound
    assert not HEAVY_LIBRARIES.intersection(packages)


def test_logs_are_read_by_a_python_that_was_built_without_libzstd(tmp_path):
    (tmp_path / "log.gz").write_bytes(gzip.compress(b"line\n"))
    program = """
import pathlib, sys
sys.modules["_zstd"] = None
from causalcast.audit.reading.text import blocks
from causalcast.trace.importers.text import open_log
with open_log(pathlib.Path("log.gz")) as log:
    assert log.read() == b"".join(blocks("log.gz", "gzip")) == b"line\\n"
"""
    assert subprocess.run([sys.executable, "-c", program], cwd=tmp_path, check=False).returncode == 0
