"""A second suite for both promises, written apart from this one, runs too where it lies beside the clone."""

import contextlib
import subprocess
import sys
from pathlib import Path

import pytest

from harness.ports import reserved

OUTSIDE = Path(__file__).resolve().parents[3] / "shared" / "compat"
RUN_WITH_OLD_PATHS = """
import runpy, sys
from causalcast.store.engine import config, table
sys.modules.update({"causalcast.store.config": config, "causalcast.store.table": table})
del sys.argv[0]
runpy.run_path(sys.argv[0], run_name="__main__")
"""
"""The suite lists the store's commands and settings through two internal modules, by their paths in 9a7142a."""


@pytest.mark.skipif(not OUTSIDE.is_dir(), reason="no independent compatibility suite lies beside this clone")
@pytest.mark.parametrize(
    ("command", "ports"),
    [
        ("compare.py surface-0.1.0.json", None),
        ("compare.py surface-9a7142a.json", None),
        pytest.param("open_stored.py stored/0.1.0", range(27_401, 27_404), marks=pytest.mark.long),
        pytest.param("open_stored_9a7142a.py stored/9a7142a", range(24_901, 24_905), marks=pytest.mark.long),
    ],
)
def test_the_independent_suite_agrees(command, ports):
    """Its folder may be read-only, so Python writes no bytecode there."""
    with reserved(ports) if ports else contextlib.nullcontext():
        line = [sys.executable, "-B", "-c", RUN_WITH_OLD_PATHS, *command.split()]
        done = subprocess.run(line, cwd=OUTSIDE, capture_output=True, text=True, check=False)
    assert (done.returncode, done.stdout) == (0, ""), done.stderr
