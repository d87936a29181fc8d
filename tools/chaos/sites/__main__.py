"""Run whole sites under faults. Without arguments, fresh seeds run on all cores for a minute.

The status is 1 if a run fails. The plan and the whole log of each failure are kept in build/simulate.
"""

import argparse
import itertools
import os
import secrets
import signal
import sys
import time
from collections import Counter
from collections.abc import Iterator
from pathlib import Path
from typing import Final

import msgspec

from chaos.forking import fix_hash_seed
from chaos.sites import drills
from chaos.sites.plan import FEATURES, GRAVE_FAULTS, MILD_FAULTS, Plan, draw
from chaos.sites.runner import Result, run_each, run_for_real, simulate
from chaos.sites.shrink import shrink

FOLDER: Final = Path("build/simulate")
SHOWN_LINES: Final = 40
SHOWN_CHARACTERS: Final = 400


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(prog="python -m chaos.sites", description=__doc__)
    add = parser.add_argument
    add("runs", nargs="*", metavar="RUN", help="a seed, a range such as 100-199, a drill, or the file of a plan")
    add("--stdin", action="store_true", help="read each RUN from a line of the standard input")
    add("--seconds", type=float, default=60, help="without RUN: begin fresh seeds for so long")
    add("--workers", type=int, default=os.cpu_count(), help="runs at a time")
    add("--feature", action="append", default=[], choices=FEATURES, help="give every plan this feature; repeatable")
    add("--fault", action="append", default=[], choices=MILD_FAULTS + GRAVE_FAULTS, help="draw only these; repeatable")
    add("--until-failure", action="store_true", help="stop after the first run that fails")
    add("--shrink", action="store_true", help="cut each failing plan down to few faults and requests")
    add("--real", action="store_true", help="run real processes on real time, one plan at a time")
    add("--log", action="store_true", help="print the whole timeline, with the logs of the sites")
    add("--json", action="store_true", help="print only one object for each run: failures, counts and digest")
    return parser


def _plans(options: argparse.Namespace) -> Iterator[Plan]:
    focus = tuple(options.feature), tuple(options.fault)
    if not (options.runs or options.stdin):
        deadline = time.monotonic() + options.seconds
        for seed in itertools.count(secrets.randbelow(10**9)):
            yield draw(seed, *focus)
            if time.monotonic() > deadline:
                return
    for run in map(str.strip, sys.stdin) if options.stdin else options.runs:
        first, _, last = run.partition("-")
        if first.isdecimal() and (last or first).isdecimal():
            yield from (draw(seed, *focus) for seed in range(int(first), int(last or first) + 1))
        elif run in drills.BY_NAME:
            yield drills.plan_of(run, features=focus[0])
        else:
            yield msgspec.json.decode(Path(run).read_bytes(), type=Plan)


def _lines(entries: list[tuple[float, str]]) -> list[str]:
    return [f"{at:8.2f} {text}" for at, text in sorted(entries, key=lambda entry: entry[0])]


def _keep(result: Result, name: str) -> Path:
    """Write the plan and the whole log of a run; returns the plan's file."""
    FOLDER.mkdir(parents=True, exist_ok=True)
    (FOLDER / f"{name}.log").write_text("\n".join(_lines(result.timeline + result.log)) + "\n")
    file = FOLDER / f"{name}.json"
    file.write_bytes(msgspec.json.format(msgspec.json.encode(result.plan), indent=1) + b"\n")
    return file


def _describe(result: Result) -> str:
    plan = result.plan
    verdict = f"FAILED ({'; '.join(sorted(result.kinds))})" if result.failures else "ok"
    return (
        f"seed {plan.seed}: {verdict}, {len(plan.sites)} sites, {len(plan.faults)} faults, "
        f"{result.counts.get('requests', 0):,} requests, {result.counts.get('seconds', 0)} s, "
        f"{result.cpu_s:.1f} s of CPU"
    )


def _report_failure(result: Result, name: str) -> None:
    print(f"  {result.plan.durability}; {', '.join(result.plan.features) or 'no features'}")
    lines = _lines(result.timeline)
    failures = [at for at, line in enumerate(lines) if " FAILED, " in line]
    end = min(failures, default=len(lines))  # what has led to the first failure matters most
    if end > SHOWN_LINES:
        print(f"  ({end - SHOWN_LINES} earlier lines are in the log)")
    for at in [*range(max(end - SHOWN_LINES, 0), end), *failures]:
        print(lines[at][:SHOWN_CHARACTERS])
    file = _keep(result, name)
    print(f"  log: {file.with_suffix('.log')}; again: python -m chaos.sites {file}", flush=True)


def _report(result: Result, options: argparse.Namespace) -> None:
    print(_describe(result), flush=True)
    if options.log:
        print("\n".join(_lines(result.timeline + result.log)))
    if result.failures:
        _report_failure(result, str(result.plan.seed))
    if result.failures and options.shrink and not options.real:
        small = shrink(result, result.failures[0].kind, options.workers)
        print(f"shrunk to {_describe(small)}")
        _report_failure(small, f"{result.plan.seed}-shrunk")


def main() -> int:
    """Run the command, and return its exit status."""
    options = _parser().parse_args()
    fix_hash_seed("chaos.sites")
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))  # so that the runs under way end too
    totals = Counter[str]()
    kinds = Counter[str]()
    how, workers = (run_for_real, 1) if options.real else (simulate, options.workers)
    for result in run_each(_plans(options), how, workers):
        totals.update(result.counts, runs=1, failed=int(bool(result.failures)))
        kinds.update(result.kinds)
        if options.json:
            outcome = {"seed": result.plan.seed, "drills": result.plan.drills, "failures": dict(result.failures)}
            print(
                msgspec.json.encode(outcome | {"digest": result.digest, "counts": result.counts}).decode(), flush=True
            )
        else:
            _report(result, options)
        if result.failures and options.until_failure:
            break
    if not options.json:
        print("in all:", ", ".join(f"{count:,} {name}" for name, count in totals.items()))
        for kind, count in kinds.most_common():
            print(f"{count:6} {kind}")
    return int(bool(kinds))


if __name__ == "__main__":
    sys.exit(main())
