"""The command line of `chaos.groups` and `chaos.buses`: it runs plans, reports them, and shrinks those that fail."""

import argparse
import itertools
import os
import secrets
import signal
import sys
import time
from collections import Counter
from collections.abc import Callable, Collection, Iterator
from pathlib import Path
from typing import Final, NamedTuple

import msgspec

from chaos.forking import fix_hash_seed
from chaos.groups.plan import FRESH_SEEDS, SYSTEMS, Plan, named
from chaos.groups.run import Result, run_each, shrink

FOLDER: Final = Path("build/simulate")


class Command(NamedTuple):
    """The command of one simulator."""

    module: str
    description: str
    prefix: str
    """The beginning of the names of the files that a failure leaves in `FOLDER`."""
    faults: Collection[str]
    draw: Callable[[int, tuple[str, ...]], Plan]
    """Takes a seed, and the only kinds of faults to draw, if any."""
    simulate: Callable[[Plan], Result]

    def _parser(self) -> argparse.ArgumentParser:
        parser = argparse.ArgumentParser(prog=f"python -m {self.module}", description=self.description)
        add = parser.add_argument
        add("runs", nargs="*", metavar="RUN", help="a seed, a range such as 100-199, or the file of a plan")
        add("--stdin", action="store_true", help="read each RUN from a line of the standard input")
        add("--seconds", type=float, default=60, help="without RUN: begin fresh seeds for so long")
        add("--workers", type=int, default=os.cpu_count(), help="runs at a time")
        add(
            "--system", action="append", default=[], choices=SYSTEMS, help="skip the seeds of other systems; repeatable"
        )
        add("--fault", action="append", default=[], choices=self.faults, help="draw only these; repeatable")
        add("--until-failure", action="store_true", help="stop after the first run that fails")
        add("--shrink", action="store_true", help="cut each failing plan down to few faults and members")
        add("--json", action="store_true", help="print only one object for each run: its failures and counts")
        return parser

    def _plans(self, options: argparse.Namespace) -> Iterator[Plan]:
        def of_seed(seed: int) -> Plan:
            return self.draw(seed, tuple(options.fault))

        if not (options.runs or options.stdin):
            deadline = time.monotonic() + options.seconds
            seeds = itertools.count(secrets.choice(FRESH_SEEDS))
            yield from map(of_seed, itertools.takewhile(lambda _: time.monotonic() < deadline, seeds))
        for run in map(str.strip, sys.stdin) if options.stdin else options.runs:
            yield from named(run, of_seed)

    def _report(self, result: Result, name: str) -> None:
        """Print one line for a run. For a failure, also keep its plan and its log."""
        plan = result.plan
        counts = Counter(result.counts)
        print(
            f"seed {name}: {'FAILED' if result.failures else 'ok'}, {plan.stack}, {len(plan.names)} members, "
            f"{len(plan.faults)} faults, {counts['deliveries']:,} deliveries, {counts['seconds']:,} s, "
            f"{result.cpu_s:.1f} s of CPU",
            flush=True,
        )
        if result.failures:
            FOLDER.mkdir(parents=True, exist_ok=True)
            file = FOLDER / f"{self.prefix}-{name}.json"
            file.write_bytes(msgspec.json.format(msgspec.json.encode(plan), indent=1) + b"\n")
            result.write_log(file.with_suffix(".log"))
            for kind, text in result.failures.items():
                print(f"  {kind}: {text}")
            print(f"  log: {file.with_suffix('.log')}; again: python -m {self.module} {file}", flush=True)

    def main(self) -> int:
        """Run the command, and return its exit status."""
        options = self._parser().parse_args()
        fix_hash_seed(self.module)
        signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))  # so that the runs under way end too
        totals = Counter[str]()
        kinds = Counter[str]()
        plans = (plan for plan in self._plans(options) if plan.system in (options.system or SYSTEMS))
        for result in run_each(plans, options.workers, self.simulate):
            plan = result.plan
            totals.update(result.counts, runs=1, failed=int(bool(result.failures)))
            kinds.update(f"{plan.system}: {kind}" for kind in result.kinds)
            if options.json:
                outcome = {"seed": plan.seed, "failures": result.failures, "counts": result.counts}
                print(msgspec.json.encode(outcome).decode(), flush=True)
            else:
                self._report(result, str(plan.seed))
            if result.failures and options.shrink:
                self._report(
                    shrink(result, next(iter(result.failures)), options.workers, self.simulate), f"{plan.seed}-shrunk"
                )
            if result.failures and options.until_failure:
                break
        if not options.json:
            print("in all:", ", ".join(f"{count:,} {name}" for name, count in totals.items()))
            for kind, count in sorted(kinds.items()):
                print(f"{count:6} {kind}")
        return int(bool(kinds))
