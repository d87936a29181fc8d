"""Play plans and programs on two releases, and report what has become worse. The status is 1 if there is a break:

- a member lacks a message that it gets on the older release;
- an error, an eviction or a gap is new, comes more often, or comes sooner;
- a warning has gone, although its trouble is still there;
- a start, a publish, a flush, a close or a leave takes longer;
- a message takes more writes, or more objects remain;
- the oracle finds a new fault, or either release gives no result.

Without RUN, all programs and kept plans run, and then fresh seeds of groups and buses in turn.
A plan in which the oracle finds a fault on the older release, and none on the newer, is mended and is not compared.
A break counts only if it shows under each of five timings of the network, since one run may be lucky.
A plan that is worse only by an intended change (see intended.py) is reported as CHANGED, and is no break.
"""

import argparse
import itertools
import os
import secrets
import sys
import time
from collections.abc import Iterator
from typing import get_args

from chaos.compare.comparing import Comparison, compare, player
from chaos.compare.outcome import Kind
from chaos.compare.runs import kept_runs, trials_of
from chaos.groups.plan import FRESH_SEEDS
from harness.releases import LAST_RELEASE, environment_of


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(
        prog="python -m chaos.compare", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    add = parser.add_argument
    add("runs", nargs="*", metavar="RUN", help="such as groups:85, buses:100-199, buses:FILE or web:first_test")
    add("--seconds", type=float, default=60, help="without RUN: begin fresh seeds for so long")
    add("--kind", action="append", choices=get_args(Kind), help="without RUN: play only this kind; repeatable")
    add("--old", default=LAST_RELEASE, metavar="RELEASE", help="a release or a commit; by default the last release")
    add("--new", metavar="RELEASE", help="a release or a commit; by default this code")
    add("--strict", action="store_true", help="count the intended changes as breaks, and print their details")
    return parser


def _runs(options: argparse.Namespace) -> Iterator[str]:
    yield from options.runs
    if options.runs:
        return
    kinds = options.kind or get_args(Kind)
    yield from (run for run in kept_runs() if run.partition(":")[0] in kinds)
    drawn = [kind for kind in kinds if kind in {"groups", "buses"}]
    deadline = time.monotonic() + options.seconds
    for seed in itertools.count(secrets.choice(FRESH_SEEDS)):
        if not drawn or time.monotonic() >= deadline:
            return
        yield from (f"{kind}:{seed}" for kind in drawn)


def main() -> int:
    """Run the command, and return its exit status."""
    options = _parser().parse_args()
    verdicts: list[Comparison] = []
    knows_changes = options.old == LAST_RELEASE and not (options.new or options.strict)
    with (
        player(environment_of(options.old)) as old,
        player(environment_of(options.new) if options.new else os.environ) as new,
    ):
        for run, trial in itertools.chain.from_iterable(map(trials_of, _runs(options))):
            verdict = compare(trial, old, new, knows_changes=knows_changes)
            verdicts.append(verdict)
            words = [
                "BREAKS" if verdict.breaks else "CHANGED" if verdict.intended else "ok",
                *verdict.intended,
                *([] if trial.plan is None else [trial.plan.stack]),
                f"mended ({', '.join(verdict.mended)})" if verdict.mended else f"{verdict.deliveries} deliveries",
                f"{verdict.cpu_s:.1f} s of CPU",
            ]
            print(f"{run}: {', '.join(words)}")
            for what, details in verdict.breaks.items():
                print(f"  {what}: {details}")
            sys.stdout.flush()
    broken = sum(bool(each.breaks) for each in verdicts)
    mended = sum(bool(each.mended) for each in verdicts)
    changed = sum(bool(each.intended) for each in verdicts)
    print(f"of {len(verdicts)} runs, {broken} show a break since {old.version}, and {mended} are mended")
    if changed:
        print(f"{changed} are worse by a change that docs/operate/upgrading.md names; --strict shows how")
    return int(bool(broken))


if __name__ == "__main__":
    sys.exit(main())
