"""`make test-selection` renews the list of slow tests from the times that `make test-full` has left. It runs no test.

A function without times, because it failed or did not run, stays as it is. Entries that name no test are removed.
"""

import json
import sys
from collections import defaultdict
from pathlib import Path
from statistics import mean

from tests.selection import lists

QUICK_SHARE = 0.012
"""The share of the measured run's cost that the quick tests may have. A faster machine thus selects no more of them."""
WAITING_WEIGHT = 0.2
"""What a second of waiting costs, in CPU seconds. Other workers use the cores meanwhile."""
TIMES = Path("build/test-times.jsonl")
HEADER = "# The tests that `make test` leaves out: they are slow or start a process. `make test-selection` writes this."


def measured(file):
    """Return the rows of each function's cases."""
    functions = defaultdict(list)
    for row in map(json.loads, file.read_text(encoding="utf-8").splitlines()):
        functions[lists.function_of(row["test"])].append(row)
    return functions


def cost(row):
    return max(row["cpu"], WAITING_WEIGHT * row["wall"])


def total_cost(functions):
    return sum(cost(row) for rows in functions.values() for row in rows)


def quickest(functions, share):
    """Return the cheapest functions without child processes that fit into `share` of the total, with their rows.

    Only the cases that the short run would take count. The order is by the cost of one case, so that a test is not left
    out for running on all five systems.
    """
    taken = {name: [row for row in rows if row["is_representative"]] or rows for name, rows in functions.items()}
    candidates = [name for name, rows in taken.items() if not any(row["has_children"] for row in rows)]
    budget = share * total_cost(functions)
    quick = {}
    for name in sorted(candidates, key=lambda name: (mean(map(cost, taken[name])), name)):
        budget -= sum(map(cost, taken[name]))
        if budget < 0:
            break
        quick[name] = taken[name]
    return quick


def renew(root, functions, share=QUICK_SHARE):
    """Write the list from the result of `measured`, and print what has changed."""
    before = lists.read(root / lists.SLOW)
    quick = quickest(functions, share)
    slow = (before | functions.keys()) - quick.keys()
    slow -= lists.stale(root, slow)
    (root / lists.SLOW).write_text("\n".join([HEADER, *sorted(slow), ""]), encoding="utf-8")
    print(f"{lists.SLOW} has {len(slow):,} functions: {len(slow - before):,} added, {len(before - slow):,} removed.")
    if functions:
        seconds = f"{total_cost(quick):,.0f} of {total_cost(functions):,.0f} s"
        print(f"Of {len(functions):,} measured functions, {len(quick):,} are quick, and take {seconds}.")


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
