"""Which lines of the five systems' protocols and hosts do the plans and the fleets' days never run?

`python -m chaos.groups.unreached` runs seeds, the plans in tests/groups/plans and the days under coverage.py, and
prints its report. The days that count costs are left out, since they trace the code themselves.
"""

import argparse
import os
import sys
from typing import Final

from chaos.forking import fix_hash_seed
from chaos.groups.plan import KEPT_PLANS, named
from chaos.lines import Lines

OVERLAY: Final = "pc", "safelinks", "cptcast", "prc", "plumtree", "search", "history/*ledger", "history/archive"
VIEWS: Final = "spray", "arcs", "hyparview", "partial_view"
PARTS: Final = (
    "runtime/hosts/*",
    "runtime/transport/join*.py",
    "protocols/bootstrap.py",
    "protocols/dissemination/relay.py",
    "protocols/tcb/*",
    "protocols/vcube/*",
    "protocols/locamu/*",
    *(f"protocols/overlay/{name}.py" for name in OVERLAY),
    *(f"protocols/overlay/membership/{name}.py" for name in VIEWS),
)
SEEDS: Final = "0-89", "100050-100064"
"""These have each family of plans on each system."""
COSTLY_DAYS: Final = "costs", "quiet-topics", "a-year-of-members"


def main() -> int:
    """Run the command, and return its exit status."""
    parser = argparse.ArgumentParser(prog="python -m chaos.groups.unreached", description=__doc__)
    add = parser.add_argument
    add("runs", nargs="*", metavar="RUN", help="only these: a seed, a range such as 100-199, a plan's file, or a day")
    add("--add", action="store_true", help="keep the lines of the last command; the product must not have changed")
    add("--workers", type=int, default=os.cpu_count(), help="runs at a time")
    options = parser.parse_args()
    fix_hash_seed("chaos.groups.unreached")
    lines = Lines("lines-of-groups", PARTS)
    if not options.add:
        lines.clear()
    with lines.recording():
        from chaos.fleets import run as fleets  # noqa: PLC0415
        from chaos.fleets.days import DAYS, SMALLEST_SIZE  # noqa: PLC0415
        from chaos.groups.run import run_each, simulate  # noqa: PLC0415

    kept = sorted(map(str, KEPT_PLANS.glob("*.json")))
    runs = options.runs or [*SEEDS, *kept, *(day for day in DAYS if day not in COSTLY_DAYS)]
    plans = (plan for run in runs if run not in DAYS for plan in named(run))
    for result in run_each(plans, options.workers, lines.recorded(simulate)):
        _tell(f"seed {result.plan.seed}", result.kinds)
    trials = fleets.trials_of(fleets.LARGE_SIZES, [run for run in runs if run in DAYS], SMALLEST_SIZE, [1])
    for trial, result in fleets.play_each(trials, options.workers, lines.recorded(fleets.play)):
        _tell(f"{trial.stack}, {trial.day}", result.kinds)
    lines.report()
    return 0


def _tell(name: str, kinds: set[str]) -> None:
    print(f"{name}: {'; '.join(sorted(kinds)) or 'ok'}", file=sys.stderr, flush=True)


if __name__ == "__main__":
    sys.exit(main())
