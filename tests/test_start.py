"""A member's start imports only what that member needs."""

import re
import subprocess
import sys
from importlib import metadata
from pathlib import Path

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
