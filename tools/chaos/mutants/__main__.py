"""Test the mutants of files, or of a diff, and print for each the test that notices it.

A survivor gets a test of the harm that a user would see, or an entry in harmless.toml. The command resumes where it was
interrupted, and tries a survivor again when its tests have changed. It exits with status 1 if any mutant survives.
"""

import argparse
import os
import queue
import re
import sys
import tempfile
import tomllib
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import TYPE_CHECKING, Final

import msgspec

from chaos.mutants import selection
from chaos.mutants.mutations import KINDS, Mutant
from chaos.mutants.survey import Project, Survey, digest_of
from chaos.mutants.trial import Bench, Outcome, Verdict, within
from chaos.planting import PRODUCT
from harness.processes import ROOT, RunError

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

HARMLESS: Final = tomllib.loads(Path(__file__).with_name("harmless.toml").read_text(encoding="utf-8"))
"""By a mutant's name, why no test can or need notice it."""
SHOWN_CHARACTERS: Final = 200
CAUSALCAST: Final = Project(ROOT, PRODUCT, ROOT / "build" / "mutants")


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(prog="python -m chaos.mutants", description=__doc__)
    add = parser.add_argument
    add("paths", nargs="*", type=Path, help="files or directories of the product; by default all")
    add("--diff", metavar="REVISION", help="mutate only the lines that have changed since this commit")
    add("--kind", action="append", choices=KINDS, help="make only such mutants; repeatable")
    add("--count", type=int, help="draw so many mutants at random")
    add("--seed", type=int, default=1, help="another seed draws fresh mutants")
    add("--only", default="", help="of the mutants that are drawn, try those whose name matches this pattern")
    add("--tests", action="append", help="a file or directory of tests, in place of the package's own; repeatable")
    add("--seconds", type=float, default=20, help="a mutant gets its quickest tests for so long; `inf` gives it all")
    add("--workers", type=int, default=os.process_cpu_count(), help="how many mutants are tried at a time")
    return parser


def _choose(project: Project, options: argparse.Namespace) -> list[Mutant]:
    mutants = selection.of_paths(project.package, options.paths or [project.package])
    if options.diff:
        mutants = selection.in_diff(project.package, mutants, options.diff)
    mutants = [each for each in mutants if each.kind in (options.kind or KINDS)]
    return mutants if options.count is None else selection.drawn(mutants, options.count, options.seed)


def _verdicts(
    project: Project, survey: Survey, mutants: list[Mutant], options: argparse.Namespace
) -> Iterator[Verdict]:
    """Yield the verdict of each mutant. Each is also kept in a file, under a digest of all that it depends on."""
    benches = queue.SimpleQueue[Bench]()

    def judge(mutant: Mutant) -> Verdict:
        if mutant.name in HARMLESS:
            return Verdict(Outcome.HARMLESS, "see harmless.toml")
        tests = within(survey.tests_of(mutant), options.seconds)
        settled = project.state / f"{digest_of(mutant.wrong)}.json"
        survived = project.state / f"{digest_of((mutant.wrong, tests))}.json"
        for kept in filter(Path.exists, (settled, survived)):
            return msgspec.json.decode(kept.read_bytes(), type=Verdict)
        bench = benches.get()
        try:
            verdict = bench.try_mutant(mutant, tests)
        finally:
            benches.put(bench)
        (survived if verdict.outcome is Outcome.SURVIVED else settled).write_bytes(msgspec.json.encode(verdict))
        return verdict

    with tempfile.TemporaryDirectory() as directory, ThreadPoolExecutor(options.workers) as pool:
        for number in range(options.workers):
            benches.put(Bench(project, Path(directory, str(number))))
        yield from pool.map(judge, mutants, buffersize=4 * options.workers)


def main(arguments: Sequence[str] | None = None, project: Project = CAUSALCAST) -> int:
    """Run the command, and return its exit status."""
    options = _parser().parse_args(arguments)
    try:
        if not (mutants := _choose(project, options)):
            print("these lines have no mutant")
            return 0
        survey = Survey(project, {each.file for each in mutants})
        survey.run(options.tests or selection.usual_tests(mutants))
    except RunError as error:
        print(error, file=sys.stderr)
        return 2
    mutants = [each for each in mutants if re.search(options.only, each.name)]
    totals = Counter[Outcome]()
    for mutant, verdict in zip(mutants, _verdicts(project, survey, mutants, options), strict=True):
        totals[verdict.outcome] += 1
        evidence = f"{verdict.evidence:.{SHOWN_CHARACTERS}}"
        print(f"{verdict.outcome}: {mutant.name}, line {mutant.lines[0]} ({evidence})", flush=True)
    print(f"of {len(mutants)} mutants: {', '.join(f'{count} {outcome}' for outcome, count in totals.most_common())}")
    return int(Outcome.SURVIVED in totals)


if __name__ == "__main__":
    sys.exit(main())
