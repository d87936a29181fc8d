"""A survey runs the tests once without a mutant, and finds the tests that reach each line of some files."""

import hashlib
import shutil
import subprocess
import sys
import tempfile
from collections import defaultdict
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple

import msgspec
from pytest import ExitCode  # noqa: PT013

from chaos.mutants import recorder
from chaos.planting import environment_with
from harness.processes import RunError

if TYPE_CHECKING:
    from collections.abc import Collection, Sequence

    from chaos.mutants.mutations import Mutant


class Project(NamedTuple):
    """The code under test."""

    root: Path
    """The directory in which pytest runs."""
    package: Path
    state: Path
    """The directory that keeps surveys and verdicts, so that a command can resume."""

    def pytest(self, *arguments: str) -> list[str]:
        """Return the command line of pytest."""
        return [sys.executable, "-m", "pytest", "-p", "no:cacheprovider", *arguments]

    def copy_to(self, directory: Path) -> dict[str, str]:
        """Copy the package, and return the environment in which Python imports that copy, as plain Python."""
        shutil.copytree(self.package, directory / self.package.name, ignore=shutil.ignore_patterns("*.so"))
        environment = environment_with(directory)
        environment.pop("PYTHONDONTWRITEBYTECODE", None)  # each mutant's run would compile its test files again
        return environment


class Order(msgspec.Struct):
    """What `recorder` is to do."""

    files: dict[str, str]
    """The path of each file within the package, by its path in the copy."""
    done: list[str]
    lines_log: str
    tests_log: str


class SurveyedTest(msgspec.Struct, frozen=True):
    """One run of a test without a mutant."""

    test: str
    seconds: float
    has_passed: bool


class Survey:
    """The tests that reach the lines of `files`. A survey stays valid while these files do not change."""

    def __init__(self, project: Project, files: Collection[str]) -> None:
        self._project = project
        self._files = sorted(files)
        sources = [(file, (project.package / file).read_text(encoding="utf-8")) for file in self._files]
        self._directory = project.state / digest_of(sources)
        self._directory.mkdir(parents=True, exist_ok=True)
        self._tests: dict[str, SurveyedTest] = {}
        self._reaching: defaultdict[tuple[str, int], set[str]] = defaultdict(set)

    def run(self, tests: Sequence[str]) -> None:
        """Run those of `tests` that are new, or whose file has changed. Raises `RunError` if pytest cannot."""
        logs = self._directory / "lines.tsv", self._directory / "tests.jsonl"
        for log in logs:
            log.open("ab").close()  # unlike `touch`, this keeps the time of the last survey
        self._forget_changed_tests()
        with tempfile.TemporaryDirectory() as name:
            copy = Path(name)
            environment = self._project.copy_to(copy)
            files = {str(copy / self._project.package.name / file): file for file in self._files}
            order = copy / "order.json"
            order.write_bytes(msgspec.json.encode(Order(files, [*self._read_tests()], *map(str, logs))))
            start = f"from {recorder.__name__} import record_lines\nrecord_lines({str(order)!r})\n"
            (copy / "sitecustomize.py").write_text(start, encoding="utf-8")
            line = self._project.pytest("-p", recorder.__name__, "--tb=no", *tests)
            environment[recorder.ORDER_VARIABLE] = str(order)
            done = subprocess.run(line, cwd=self._project.root, env=environment, stdout=sys.stderr, check=False)
        if done.returncode not in {ExitCode.OK, ExitCode.TESTS_FAILED, ExitCode.NO_TESTS_COLLECTED}:
            raise RunError(f"the survey has ended with status {done.returncode}; see pytest's output above")
        surveyed = self._read_tests()
        self._tests = {name: each for name, each in surveyed.items() if each.has_passed and name.startswith((*tests,))}
        with logs[0].open(encoding="utf-8") as rows:
            for row in rows:
                file, number, test = row.rstrip("\n").split("\t", 2)
                if test in self._tests:
                    self._reaching[file, int(number)].add(self._tests[test].test)

    def tests_of(self, mutant: Mutant) -> list[SurveyedTest]:
        """Return the passing tests that reach a line of the mutant, the quickest first."""
        names = set[str]().union(*(self._reaching[mutant.file, line] for line in mutant.lines))
        return sorted((self._tests[name] for name in names), key=lambda each: (each.seconds, each.test))

    def _read_tests(self) -> dict[str, SurveyedTest]:
        rows = msgspec.json.Decoder(SurveyedTest).decode_lines((self._directory / "tests.jsonl").read_bytes())
        return {each.test: each for each in rows}

    def _forget_changed_tests(self) -> None:
        log = self._directory / "tests.jsonl"
        surveyed_at = log.stat().st_mtime
        kept = [
            each
            for each in self._read_tests().values()
            if (file := self._project.root / each.test.partition("::")[0]).exists()
            and file.stat().st_mtime <= surveyed_at
        ]
        log.write_bytes(msgspec.json.Encoder().encode_lines(kept))


def digest_of(value: object) -> str:
    """Return a short digest of anything that JSON can hold."""
    return hashlib.sha256(msgspec.json.encode(value)).hexdigest()[:16]
