"""Show that a refactoring changes no behaviour: hash all that the members do in each fault plan, and compare.

Record the digests before the change with `--record FILE`, and check them after it with `--against FILE`. The status is
1 if a plan differs. The plans are the kept ones and 50 drawn ones, of groups and of buses.

A digest covers only what crosses a boundary, in its external form. So moving or renaming code does not change it.
"""

import argparse
import hashlib
import logging
import os
import re
import signal
import sys
import tempfile
from collections.abc import Callable, Iterator
from fnmatch import fnmatchcase
from pathlib import Path
from typing import Any, Final, NamedTuple

import msgspec

from causalcast.runtime.hosts.durable.host import DurableHost
from causalcast.runtime.journal.journal import Journal
from causalcast.virtual.network import Wire
from chaos.buses import plan as bus_plans
from chaos.buses import run as bus_runs
from chaos.buses.readers import Readers
from chaos.forking import fix_hash_seed, run_forked
from chaos.groups import plan as group_plans
from chaos.groups import run as group_runs
from chaos.groups.oracle import Oracle
from chaos.groups.plan import SYSTEMS, Plan, named

SIMULATORS: Final = {
    "groups": (group_plans.KEPT_PLANS, group_plans.draw, group_runs.simulate),
    "buses": (bus_plans.KEPT_PLANS, bus_plans.draw, bus_runs.simulate),
}
SEEDS: Final = range(100_000, 100_025)
"""Each simulator draws these, which gives it five plans of each system."""
STREAMS: Final = "network", "inputs", "journal", "log", "application"
"""Each has a digest of its own, so that a difference shows where to look."""


class Run(NamedTuple):
    """One plan on one simulator."""

    name: str
    """Such as `groups:100003` or `buses:a_producer_starts_first`."""
    plan: Plan
    simulate: Callable[[Plan], group_runs.Result]
    steps_directory: Path | None


class Digests(msgspec.Struct):
    """What one run has done. A file of digests has one of these on each line, as JSON."""

    name: str
    streams: dict[str, str]
    """It is empty if the run has crashed."""
    steps: int = 0
    cpu_s: float = 0


class _Recording:
    """Hashes the steps of one run. It patches classes for good, so each run needs a process of its own."""

    def __init__(self, *, keeps_steps: bool) -> None:
        self.hashes = {stream: hashlib.sha256() for stream in STREAMS}
        self.count = 0
        self.steps: list[str] | None = [] if keeps_steps else None
        self._now: Callable[[], float] = lambda: 0.0
        self._temporary = re.compile(re.escape(os.path.join(tempfile.gettempdir(), "tmp")) + r"[^/\s]+(/tmp[^/\s]+)?")
        encode = msgspec.msgpack.encode  # the stored form of an input has no names of classes or fields
        self._watch(Wire, "write", "network", lambda wire, data: (self._ends(wire), bytes(data)))
        self._watch(Wire, "close", "network", lambda wire: () if wire.is_closing() else (self._ends(wire),))
        self._watch(DurableHost, "perform", "inputs", lambda host, entry: (host.name, encode(entry)))
        self._watch(Journal, "append", "journal", lambda _, entry: (encode(entry),))
        self._watch(Journal, "write_ahead", "journal", lambda _, entry: (encode(entry),))
        self._watch(Oracle, "took", "application", lambda _, life, event: (life.identity, repr(event)))
        self._watch(Readers, "took", "application", lambda _, reader, number, topic: (str(reader), number, topic))
        self._watch(
            logging.Logger, "handle", "log", lambda _, record: (record.levelname, self.plain(record.getMessage()))
        )

    def _ends(self, wire: Wire) -> str:
        self._now = wire._network.loop.time
        return f"{wire.host} to {wire.get_extra_info('peername')}"

    def _watch(self, owner: type, method: str, stream: str, describe: Callable[..., tuple[object, ...]]) -> None:
        original = getattr(owner, method)

        def watched(*arguments: Any) -> Any:
            if step := describe(*arguments):
                self.add(stream, *step)
            return original(*arguments)

        setattr(owner, method, watched)

    def plain(self, text: str) -> str:
        """Return `text` without a traceback, and without the random part of the run's temporary directory."""
        return self._temporary.sub("TEMPORARY", text.partition("Traceback (most recent call last)")[0])

    def add(self, stream: str, *step: object) -> None:
        """Add a step to the digest of `stream`, with its virtual time and its position among all steps."""
        self.count += 1
        self.hashes[stream].update(msgspec.msgpack.encode((self.count, self._now(), step)))
        if self.steps is not None:
            self.steps.append(f"{self._now():.6f} {stream} {step}\n")


def play(run: Run) -> Digests:
    """Run a plan and return its digests. This changes the calling process for good."""
    recording = _Recording(keeps_steps=run.steps_directory is not None)
    result = run.simulate(run.plan)
    for at, text in sorted(result.timeline):  # the simulators note simultaneous events in no fixed order
        recording.add("application", at, recording.plain(text))
    recording.add("application", sorted(result.kinds), sorted(result.counts.items()))
    if run.steps_directory is not None:
        run.steps_directory.mkdir(parents=True, exist_ok=True)
        (run.steps_directory / f"{run.name.replace(':', '-')}.txt").write_text("".join(recording.steps or ()), "utf-8")
    streams = {stream: each.hexdigest()[:16] for stream, each in recording.hashes.items()}
    return Digests(run.name, streams, recording.count, round(result.cpu_s, 2))


def all_runs(steps_directory: Path | None = None) -> Iterator[Run]:
    """Yield the kept and the drawn plans of both simulators."""
    for kind, (kept, draw, simulate) in SIMULATORS.items():
        plans = {file.stem: next(named(str(file))) for file in sorted(kept.glob("*.json"))}
        for name, plan in (plans | {str(seed): draw(seed) for seed in SEEDS}).items():
            yield Run(f"{kind}:{name}", plan, simulate, steps_directory)


def difference(new: Digests, old: Digests | None) -> str:
    """Return how `new` differs from the recorded digests, or nothing if it does not."""
    if old is None:
        return "NOT RECORDED"
    differing = [stream for stream in STREAMS if new.streams[stream] != old.streams.get(stream)]
    return f"DIFFERS in {', '.join(differing)}; it had {old.steps:,} steps" if differing else ""


def _read(file: Path) -> dict[str, Digests]:
    return {each.name: each for each in msgspec.json.Decoder(Digests).decode_lines(file.read_bytes())}


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(prog="python -m chaos.same_behaviour", description=__doc__)
    add = parser.add_argument
    add("patterns", nargs="*", metavar="PATTERN", help="only the runs with such a name, as in 'buses:*' or '*:100003'")
    add("--system", action="append", default=[], choices=SYSTEMS, help="only the plans of this system; repeatable")
    add("--record", type=Path, metavar="FILE", help="append the digests to this file, where the last of a run counts")
    add("--against", type=Path, metavar="FILE", help="compare the digests with those in this file")
    add("--cheaper-than", type=float, metavar="SECONDS", help="with --against: only the runs that took less CPU there")
    add("--steps", type=Path, metavar="DIRECTORY", help="write the steps of each run there, for `diff -r`")
    add("--workers", type=int, default=os.cpu_count(), help="runs at a time")
    return parser


def main() -> int:
    """Run the command, and return its exit status."""
    parser = _parser()
    options = parser.parse_args()
    fix_hash_seed("chaos.same_behaviour")
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))  # so that the runs under way end too
    try:
        recorded = _read(options.against) if options.against else {}
    except (OSError, msgspec.DecodeError) as error:
        parser.error(f"{options.against} is no file that --record has written: {error}")
    runs = [
        run
        for run in all_runs(options.steps)
        if run.plan.system in (options.system or SYSTEMS)
        and any(fnmatchcase(run.name, pattern) for pattern in options.patterns or ["*"])
        and (options.cheaper_than is None or (run.name in recorded and recorded[run.name].cpu_s < options.cheaper_than))
    ]
    if not runs:
        parser.error("these options select no run")
    failed = 0
    for digests in run_forked(runs, play, options.workers, lambda run, _: Digests(run.name, {})):
        if not digests.streams:
            problem = "CRASHED, see the standard error"
        else:
            problem = difference(digests, recorded.get(digests.name)) if options.against else ""
            if options.record:
                with options.record.open("ab") as file:
                    file.write(msgspec.json.encode(digests) + b"\n")
        failed += bool(problem)
        verdict = problem or ("same" if options.against else "played")
        print(f"{digests.name}: {verdict} ({digests.steps:,} steps, {digests.cpu_s:.1f} s of CPU)", flush=True)
    print(f"{len(runs)} runs, of which {failed} {'differ' if options.against else 'crashed'}")
    return int(bool(failed))


if __name__ == "__main__":
    sys.exit(main())
