"""The instructions of a SET at two connected sites with journals, counted by callgrind, beside another checkout's.

    python -m benchmarks.instructions --base ../release/.venv/bin/python

Unlike CPU time, the count hardly depends on the machine's load, so it shows a change of one percent. Both sites run in
one process, and a stand-in takes the place of the client's socket. The kernel's work is not counted. It needs
`valgrind`, and takes about a minute of CPU for each checkout.
"""

import argparse
import re
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import Final

from benchmarks.report import Case, write

COUNTED_SITES: Final = Path(__file__).with_name("counted_sites.py")
CASES: Final = ((500, 1), (200, 50))
"""For each case, how often the client sends, and how many SETs at a time."""


def count(python: str) -> list[float]:
    """Return the instructions of one SET in each case, for the checkout that `python` has installed."""
    with tempfile.TemporaryDirectory() as folder:
        callgrind = ["valgrind", "--quiet", "--tool=callgrind", "--instr-atstart=no", "--callgrind-out-file=counts"]
        cases = [f"{turns}x{depth}" for turns, depth in CASES]
        subprocess.run([*callgrind, str(Path(python).absolute()), COUNTED_SITES, *cases], cwd=folder, check=True)
        return [_total(Path(folder, f"counts.{at}")) / (turns * depth) for at, (turns, depth) in enumerate(CASES, 1)]


def _total(dump: Path) -> int:
    (total,) = re.findall(r"^totals: (\d+)", dump.read_text(), re.MULTILINE)
    return int(total)


def main() -> None:
    """Count this checkout, and the other if one is given."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--base", metavar="PYTHON", help="the interpreter of another checkout")
    base = parser.parse_args().base
    counts = count(sys.executable)
    cases = [Case(f"SET, pipeline {depth}", {"instructions": counts[at]}) for at, (_, depth) in enumerate(CASES)]
    for case, theirs in zip(cases, count(base) if base else (), strict=False):
        case.figures["ratio_to_base"] = case.figures["instructions"] / theirs
    write("instructions", cases)


if __name__ == "__main__":
    main()
