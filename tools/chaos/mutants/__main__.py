"""Test the mutants of files, or of a diff, and print for each the test that notices it.

A survivor gets a test of the harm that a user would see, or an entry in the directory `harmless`. The command resumes
where it was interrupted, and gives a survivor its new tests. It exits with status 1 if any mutant survives.
"""

import argparse
import os
import re
import sys
import tomllib
from collections import Counter
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path
from typing import Final

from chaos.mutants import selection
from chaos.mutants.mutations import KINDS, Mutant
from chaos.mutants.project import Project
from chaos.mutants.survey import Survey
from chaos.mutants.trials import Outcome, Trials
from chaos.planting import PRODUCT
from harness.processes import ROOT, RunError

HARMLESS: Final = {
    name: entry["reason"]
    for file in Path(__file__).with_name("harmless").glob("*.toml")
    for entry in tomllib.loads(file.read_text(encoding="utf-8"))["harmless"]
    for name in entry["mutants"]
}
"""By a mutant's name, why no test can or need notice it."""
SHOWN_CHARACTERS: Final = 200
LOOK_AHEAD: Final = 200
"""The most mutants that are tried while an earlier one has no verdict yet."""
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
    add(
        "--seconds",
        type=float,
        default=5,
        help="a mutant gets its quickest tests for this CPU time; `inf` gives it all",
    )
    add("--workers", type=int, default=os.process_cpu_count(), help="how many mutants are tried at a time")
    return parser


def _choose(project: Project, options: argparse.Namespace) -> list[Mutant]:
    mutants = selection.of_paths(project.package, options.paths or [project.package])
    if options.diff:
        mutants = selection.in_diff(project.package, mutants, options.diff)
    mutants = [each for each in mutants if each.kind in (options.kind or KINDS)]
    if options.count is not None:
        mutants = selection.drawn(mutants, options.count, options.seed)
    return [each for each in mutants if re.search(options.only, each.name)]


def main(arguments: Sequence[str] | None = None, project: Project = CAUSALCAST) -> int:
    """Run the command, and return its exit status."""
    options = _parser().parse_args(arguments)
    totals = Counter[Outcome]()
    try:
        if not (mutants := _choose(project, options)):
            print("these lines have no mutant")
            return 0
        survey = Survey(project, mutants)
        survey.run(options.tests or selection.usual_tests(mutants), options.workers)
        with ExitStack() as exits, ThreadPoolExecutor(options.workers) as pool:
            trials = Trials(project, survey, {each.file for each in mutants}, HARMLESS, exits)
            verdicts = pool.map(lambda each: trials.judge(each, options.seconds), mutants, buffersize=LOOK_AHEAD)
            for mutant, (outcome, evidence) in zip(mutants, verdicts, strict=True):
                totals[outcome] += 1
                print(f"{outcome}: {mutant.name}, line {mutant.span[0]} ({evidence:.{SHOWN_CHARACTERS}})", flush=True)
    except RunError as error:
        print(error, file=sys.stderr)
        return 2
    print(f"of {len(mutants)} mutants: {', '.join(f'{count} {outcome}' for outcome, count in totals.most_common())}")
    return int(Outcome.SURVIVED in totals)


if __name__ == "__main__":
    sys.exit(main())
