"""Every example runs as it stands."""

import subprocess
import sys
from pathlib import Path

import pytest

from tests.examples.output import SAID

ROOT = Path(__file__).resolve().parents[2]


def test_every_example_is_tested() -> None:
    # The cache is interactive, and has `test_cache`.
    assert sorted(path.name for path in (ROOT / "examples").glob("*.py")) == sorted([*SAID, "cache.py"])


@pytest.mark.parametrize("name", sorted(SAID))
def test_the_example_runs_as_it_stands(name: str) -> None:
    done = subprocess.run(
        [sys.executable, str(ROOT / "examples" / name)], capture_output=True, text=True, timeout=60, check=False
    )
    assert (done.returncode, done.stderr) == (0, "")
    for line in SAID[name]:
        assert line in done.stdout


def test_the_service_of_prices_is_never_stale() -> None:
    line = [sys.executable, str(ROOT / "examples" / "bus" / "prices.py")]
    done = subprocess.run(line, capture_output=True, text=True, timeout=60, check=False)
    assert (done.returncode, done.stderr) == (0, "")
    assert "office has published changed.price\ntea costs 14\ncoffee: there is no such product" in done.stdout
