"""Every example runs as it stands."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[2]
SAID = {
    "building.py": ["hq.1 is killed", "hq has all 20", "hq.2 has all 20", "hq.1.panel has all 30"],
    "hello.py": [
        "london hears 'Shall we meet?'",
        "paris hears 'Yes, at noon.'",
        "paris hears 'Good morning!'\n  which was said while paris spoke",
        "tokyo knows that everyone has all",
    ],
    "shared_text.py": ["all agree: True", "the draft was: Buy.", "without tokyo: Buy milk."],
    "shopping_cart.py": [f"{site} ends with {{'cups': 4, 'tea': 1}}" for site in ("paris", "london", "tokyo")],
    "simulated.py": [
        "tcb: {'broadcast': 200, 'deliver': 600, 'stable': 800}",
        "unordered: {'broadcast': 200, 'deliver': 600}",
    ],
}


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
