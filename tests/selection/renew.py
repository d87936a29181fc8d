"""`make test-selection` renews the list of slow tests from the times that `make test-full` has left. It runs no test.

A function without times, because it failed or did not run, stays as it is. Entries that name no test are removed.
"""

import json
import sys
from collections import defaultdict
from pathlib import Path
from statistics import mean

from tests.selection import lists

QUICK_CPU_S = 0.3
QUICK_WALL_S = 1.5
"""The bound for a test that mostly waits. It leaves room for the other workers of the measured run."""
TIMES = Path("build/test-times.jsonl")
HEADER = "# The tests that `make test` leaves out: they are slow or start a process. `make test-selection` writes this."


def measured(file):
    """Return for each function the rows of the cases that the short run would take, or else all its rows."""
    functions = defaultdict(list)
    for row in map(json.loads, file.read_text(encoding="utf-8").splitlines()):
        functions[lists.function_of(row["test"])].append(row)
    return {name: [row for row in rows if row["is_representative"]] or rows for name, rows in functions.items()}


def is_slow(rows):
    return (
        any(row["has_children"] for row in rows)
        or mean(row["cpu"] for row in rows) > QUICK_CPU_S
        or mean(row["wall"] for row in rows) > QUICK_WALL_S
    )


def renew(root, functions):
    """Write the list from the result of `measured`, and print what has changed."""
    before = lists.read(root / lists.SLOW)
    quick = {name for name, rows in functions.items() if not is_slow(rows)}
    slow = (before | functions.keys()) - quick
    slow -= lists.stale(root, slow)
    (root / lists.SLOW).write_text("\n".join([HEADER, *sorted(slow), ""]), encoding="utf-8")
    print(f"{lists.SLOW} has {len(slow):,} functions: {len(slow - before):,} added, {len(before - slow):,} removed.")
    if functions:
        seconds = sum(row["cpu"] for name in quick for row in functions[name])
        print(f"Of {len(functions):,} measured functions, {len(quick):,} are quick, and take {seconds:.0f} CPU s.")


def main(given=None):
    file = Path(given or TIMES)
    if file.is_file():
        renew(Path(), measured(file))
    elif given:
        sys.exit(f"There is no {file}. Name the {TIMES} of a clone in which `make test-full` has run.")
    else:
        print(f"There is no {file}, which `make test-full` writes, so only entries that name no test are removed.")
        renew(Path(), {})
    sys.exit(lists.mistakes(Path()) or 0)


if __name__ == "__main__":
    main(*sys.argv[1:])
