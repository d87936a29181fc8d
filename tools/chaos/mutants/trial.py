"""A trial runs the tests of one mutant, the quickest first, until one fails."""

import contextlib
import os
import re
import signal
import subprocess
from enum import StrEnum
from itertools import accumulate
from typing import TYPE_CHECKING, Final

import msgspec
from pytest import ExitCode  # noqa: PT013

from chaos.mutants.empty import NO_EMPTY_VALUE
from harness.processes import running

if TYPE_CHECKING:
    from pathlib import Path

    from chaos.mutants.mutations import Mutant
    from chaos.mutants.survey import Project, SurveyedTest

FIRST_TESTS: Final = 8
"""So many tests run first. They find most mutants, and pytest then need not collect the files of the others."""
HANG_S: Final = 30.0
HANG_FACTOR: Final = 5
"""A test hangs if it takes `HANG_S` longer than this multiple of the slowest one's time in the survey."""
QUOTES_SOURCE: Final = "renew the fault"
"""A test that plants a fault fails with these words if a mutant has changed the line that it quotes."""


class Outcome(StrEnum):
    """What has become of a mutant."""

    FOUND = "found"
    SURVIVED = "SURVIVED"
    HARMLESS = "harmless"
    INVALID = "no mutant"


class Verdict(msgspec.Struct, frozen=True):
    """The result of one trial."""

    outcome: Outcome
    evidence: str


class Bench:
    """A copy of the package, which holds one mutant at a time."""

    def __init__(self, project: Project, directory: Path) -> None:
        self._project = project
        self._directory = directory
        self._environment = project.copy_to(directory) | {"COLUMNS": "1000"}  # pytest shortens a failure's message

    def try_mutant(self, mutant: Mutant, tests: list[SurveyedTest]) -> Verdict:
        """Run `tests` with the mutant."""
        self._write(mutant.file, mutant.wrong)
        try:
            for batch in filter(None, (tests[:FIRST_TESTS], tests[FIRST_TESTS:])):
                if (verdict := self._run(batch)) is not None:
                    return verdict
        finally:
            self._write(mutant.file, mutant.right)
        return Verdict(Outcome.SURVIVED, f"{len(tests)} tests pass" if tests else "no test reaches it")

    def _write(self, file: str, source: str) -> None:
        path = self._directory / self._project.package.name / file
        path.write_text(source, encoding="utf-8")
        # Python would take the cached code of another mutant that has the same size and second.
        for cached in path.parent.glob(f"__pycache__/{path.stem}.*"):
            cached.unlink()

    def _run(self, tests: list[SurveyedTest]) -> Verdict | None:
        """Return a verdict, or `None` if all tests pass."""
        if not tests:
            return None
        listed = self._directory / "tests.txt"
        listed.write_text("\n".join(each.test for each in tests), encoding="utf-8")
        hang_s = HANG_S + HANG_FACTOR * tests[-1].seconds
        line = self._project.pytest("-x", "--tb=no", "-rfE", f"--timeout={hang_s}", f"@{listed}")
        status, output = self._output_of(line, 2 * hang_s + HANG_FACTOR * sum(each.seconds for each in tests))
        if status == NO_EMPTY_VALUE:
            return Verdict(Outcome.INVALID, "the argument's type has no empty value")
        if status == ExitCode.OK:
            return None
        # A test may also fail by chance, so a reader must see which one it was.
        failure = re.search(r"(?m)^(?:FAILED|ERROR) (.*)", output)
        if failure and QUOTES_SOURCE in failure[1]:
            return self._run([each for each in tests if not failure[1].startswith(each.test.partition("[")[0])])
        if failure is None and status == ExitCode.USAGE_ERROR and "not found" in output:
            raise LookupError(f"a surveyed test is gone; delete {self._project.state}: {output[-300:]}")
        return Verdict(Outcome.FOUND, failure[1] if failure else f"pytest has ended with status {status}")

    def _output_of(self, line: list[str], limit_s: float) -> tuple[int, str]:
        log = self._directory / "output.txt"  # unlike a pipe, this is not held open by a child that lives on
        options = {"cwd": self._project.root, "env": self._environment, "process_group": 0}
        with log.open("wb") as file, running(line, stdout=file, stderr=file, **options) as process:
            with contextlib.suppress(subprocess.TimeoutExpired):
                process.wait(limit_s)
            with contextlib.suppress(ProcessLookupError):  # a mutant may leave children of a test behind
                os.killpg(process.pid, signal.SIGKILL)
        return process.wait(), log.read_text(encoding="utf-8", errors="replace")


def within(tests: list[SurveyedTest], seconds: float) -> list[SurveyedTest]:
    """Return the first of `tests`, as many as began within `seconds` in the survey."""
    began = accumulate((each.seconds for each in tests), initial=0.0)
    return [each for each, at in zip(tests, began, strict=False) if at < seconds]
