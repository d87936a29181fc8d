"""A `Bench` is a copy of the package that holds one mutant at a time, with a pytest that has collected the tests."""

import subprocess
import tempfile
from collections.abc import Collection, Iterator
from contextlib import contextmanager
from multiprocessing.connection import Connection, Pipe
from pathlib import Path

from chaos.mutants.mutations import Mutant
from chaos.mutants.plugins import SurveyedTest, Trial
from chaos.mutants.project import Project
from harness.processes import RunError, running


class Bench:
    """Use `started` to make one."""

    def __init__(self, package: Path, connection: Connection) -> None:
        self._package = package
        self._connection = connection

    def first_failure(self, mutant: Mutant, tests: list[SurveyedTest]) -> str:
        """Run `tests` with the mutant, and return the first that fails, with the reason, or nothing.

        A test may fail or seem to hang only because of its place, for example if it must start a shared fixture. So a
        failure counts only if the same tests pass without the mutant. Otherwise that test is left out.
        """
        while failure := self._run(mutant, mutant.wrong, tests):
            count = next(number for number, each in enumerate(tests, 1) if failure.startswith(f"{each.test}: "))
            if not (unrelated := self._run(mutant, mutant.right, tests[:count])):
                break
            tests = [each for each in tests if not unrelated.startswith(f"{each.test}: ")]
        return failure

    def _run(self, mutant: Mutant, source: str, tests: list[SurveyedTest]) -> str:
        self._write(mutant.file, source)  # child processes of the tests import this
        try:
            self._connection.send(Trial(_module_of(self._package, mutant.file), tests))
            return str(self._connection.recv())
        finally:
            self._write(mutant.file, mutant.right)

    def _write(self, file: str, source: str) -> None:
        path = self._package / file
        path.write_text(source, encoding="utf-8")
        # Python would take the cached code of another mutant that has the same size and second.
        for cached in path.parent.glob(f"__pycache__/{path.stem}.*"):
            cached.unlink()


@contextmanager
def started(project: Project, files: Collection[str], test_files: Collection[str]) -> Iterator[Bench]:
    """Give a bench for the mutants of `files`. Raises `RunError` if pytest cannot collect the tests."""
    ours, theirs = Pipe()
    with tempfile.TemporaryDirectory() as name, ours:
        copy = Path(name)
        line = project.pytest(copy, f"--bench={theirs.fileno()}", *test_files)
        log = copy / "output"
        options = {"cwd": project.root, "env": project.copy_to(copy), "pass_fds": [theirs.fileno()]}
        with log.open("wb") as file, running(line, stdin=subprocess.DEVNULL, stdout=file, stderr=file, **options):
            theirs.close()
            try:
                ours.send([_module_of(project.package, each) for each in files])
                ours.recv()
            except EOFError, ConnectionError:
                raise RunError(f"pytest cannot collect the tests: {log.read_text(errors='replace')[-2000:]}") from None
            yield Bench(copy / project.package.name, ours)


def _module_of(package: Path, file: str) -> str:
    return f"{package.name}/{file}".removesuffix(".py").removesuffix("/__init__").replace("/", ".")
