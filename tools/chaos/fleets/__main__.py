"""Play a fleet's ordinary days on the five systems, and check them strictly.

The status is 1 if a day fails. The log of each failure is kept in build/fleets.
"""

import argparse
import json
import os
import shlex
import signal
import sys
from collections import Counter
from pathlib import Path
from typing import Final

from chaos.fleets.days import DAYS, SMALLEST_SIZE
from chaos.fleets.growth import COSTS
from chaos.fleets.run import KNOWN_FAULTS, LARGE_SIZES, Trial, play_each, trials_of
from chaos.forking import fix_hash_seed
from chaos.groups.run import Result

FOLDER: Final = Path("build/fleets")


def _size(text: str) -> int | str:
    if text == "large":
        return text
    if not text.isdecimal() or int(text) < SMALLEST_SIZE:
        raise argparse.ArgumentTypeError(f"{text!r} is neither 'large' nor a number from {SMALLEST_SIZE} on")
    return int(text)


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(prog="python -m chaos.fleets", description=__doc__)
    add = parser.add_argument
    add("--size", type=_size, help="the number of members, or 'large' for 100 to 500 by system")
    add("--stack", action="append", choices=LARGE_SIZES, help="only this stack; repeatable")
    add("--day", action="append", choices=DAYS, help="only this day; repeatable")
    add("--seed", action="append", type=int, help="draws the delays and the senders; 1 by default; repeatable")
    add("--workers", type=int, default=os.cpu_count(), help="days at a time")
    add("--json", action="store_true", help="print only one object for each day: its failures and counts")
    return parser


def _verdict(trial: Trial, result: Result) -> str:
    known = KNOWN_FAULTS.get((trial.stack, trial.day))
    if known is not None and not result.failures:
        result.failures["mark"] = "the known fault does not show: remove it from KNOWN_FAULTS"
    if not result.failures:
        return "ok"
    return "known" if known in result.failures else "FAILED"


def _report(trial: Trial, result: Result, verdict: str) -> None:
    counts = Counter(result.counts)
    print(
        f"{verdict:6} {trial.stack}, {trial.day}: {trial.size} members, {counts['starts']:,} starts within "
        f"{counts['slowest start in ms'] / 1000:.1f} s, {counts['deliveries']:,} deliveries, {counts['seconds']:,} s, "
        f"{result.cpu_s:.1f} s of CPU"
    )
    for cost in COSTS:
        if control := counts[f"{cost} in the control"]:
            print(f"         {cost:23}{counts[cost]:12,}, or {counts[cost] / control:.1f} times the control")
    for kind, text in result.failures.items():
        print(f"         {kind}: {text}")
    if result.failures:
        FOLDER.mkdir(parents=True, exist_ok=True)
        file = FOLDER / f"{'-'.join(map(str, trial))}.log"
        result.write_log(file)
        again = shlex.join(f"--{name}={value}" for name, value in trial._asdict().items())
        print(f"         log: {file}; again: python -m chaos.fleets {again}")
    sys.stdout.flush()


def main() -> int:
    """Run the command, and return its exit status."""
    parser = _parser()
    options = parser.parse_args()
    fix_hash_seed("chaos.fleets")
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))  # so that the days under way end too
    trials = trials_of(options.stack or LARGE_SIZES, options.day or list(DAYS), options.size, options.seed or [1])
    if not trials:
        parser.error("none of these days applies to one of these stacks")
    verdicts = Counter[str]()
    for trial, result in play_each(trials, options.workers):
        verdict = _verdict(trial, result)
        verdicts[verdict] += 1
        if options.json:
            print(json.dumps({**trial._asdict(), "failures": result.failures, "counts": result.counts}), flush=True)
        else:
            _report(trial, result, verdict)
    if not options.json:
        print(f"of {len(trials)} days, {verdicts['FAILED']} have failed, and {verdicts['known']} show a known fault")
    return int(bool(verdicts["FAILED"]))


if __name__ == "__main__":
    sys.exit(main())
