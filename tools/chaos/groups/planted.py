"""Plant each fault of `chaos.groups.mechanisms` in a copy of the product, and see that its plan or day finds it.

A fault is found if its run fails in a way in which it does not fail without the fault. The status is 1 if one stays
unfound. After a change to the product or to the plans, `--by` tries other runs on a fault.
"""

import argparse
import functools
import os
import sys
import tempfile
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from chaos.groups.mechanisms import PLANTED, Planted
from chaos.groups.plan import KEPT_PLANS
from chaos.planting import PRODUCT, outcomes, plant


def failures_of(run: str, size: int, product: Path) -> dict[str, str]:
    """Return the failures of `run` with the package in `product`. See `Planted.by` for the forms of `run`."""
    day, _, stack = run.partition(" on ")
    if stack:
        (outcome,) = outcomes(product, "--day", day, "--stack", stack, "--size", size, module="chaos.fleets")
    else:
        (outcome,) = outcomes(product, run if run.isdecimal() else KEPT_PLANS / f"{run}.json", module="chaos.groups")
    return dict(outcome["failures"])


@functools.cache
def _without_a_fault(run: str, size: int) -> dict[str, str]:
    return failures_of(run, size, PRODUCT.parent)


def search(planted: Planted, runs: list[str]) -> str:
    """Return how the first of `runs` that finds a fault has failed, or nothing."""
    with tempfile.TemporaryDirectory() as folder:
        plant(planted, Path(folder))
        for run in runs:
            for kind, text in failures_of(run, planted.size, Path(folder)).items():
                if kind not in _without_a_fault(run, planted.size):
                    return f"by {run}, as {kind}: {text.strip().splitlines()[-1]}"
    return ""


def main() -> int:
    """Run the command, and return its exit status."""
    parser = argparse.ArgumentParser(prog="python -m chaos.groups.planted", description=__doc__)
    add = parser.add_argument
    add("names", nargs="*", metavar="NAME", help="the beginning of a fault's name, such as `cube`")
    add("--by", action="append", metavar="RUN", help="a seed, a kept plan's name, or 'DAY on STACK'; repeatable")
    add("--workers", type=int, default=os.cpu_count(), help="faults at a time")
    options = parser.parse_args()
    chosen = [each for each in PLANTED if each.name.startswith(tuple(options.names or [""]))]
    if not chosen:
        parser.error(f"no fault has such a name; there are {', '.join(each.name for each in PLANTED)}")

    def is_found(planted: Planted) -> bool:
        how = search(planted, options.by or [planted.by])
        print(f"{planted.name}: {f'found {how}' if how else 'NOT FOUND'}", flush=True)
        return bool(how)

    with ThreadPoolExecutor(options.workers) as pool:
        found = sum(pool.map(is_found, chosen))
    print(f"{found} of {len(chosen)} planted faults were found")
    return int(found < len(chosen))


if __name__ == "__main__":
    sys.exit(main())
