"""A survey runs the tests once without a mutant, and finds those in which each mutant would change a step."""

import ast
import functools
import subprocess
import sys
import tempfile
from collections import defaultdict
from collections.abc import Sequence
from contextlib import ExitStack
from pathlib import Path
from typing import Final, override

import msgspec
from pytest import ExitCode  # noqa: PT013

from chaos.mutants import probes
from chaos.mutants.mutations import Mutant, Span
from chaos.mutants.plugins import SurveyedTest, SurveyOrder
from chaos.mutants.project import Project, digest_of
from harness.processes import RunError, running

_PROBES: Final = "_mutant_probes_"
"""The name under which a probed file has the module `probes`."""
_USABLE_ENDS: Final = ExitCode.OK, ExitCode.TESTS_FAILED, ExitCode.NO_TESTS_COLLECTED


class Survey:
    """The tests of some mutants. What is known of a test holds while its file and the mutant's file do not change.

    Each run leaves a file in the project's state. Its first line lists the places of its probes, and each further line
    is a `SurveyedTest`. A later survey takes what it needs from all these files.
    """

    def __init__(self, project: Project, mutants: Sequence[Mutant]) -> None:
        self._project = project
        self._mutants = {each.place: each for each in mutants}
        self._directory = project.state / "surveys"
        self._directory.mkdir(parents=True, exist_ok=True)
        self._tests: dict[str, SurveyedTest] = {}
        self._reaching: defaultdict[tuple[str, int], list[str]] = defaultdict(list)
        """By a place and a kind of value, the tests that have had it there."""
        self._focus: dict[str, dict[str, float]] = {}

    def run(self, tests: Sequence[str], workers: int) -> None:
        """Run those of `tests` that have not met all these probes yet. Raises `RunError` if pytest cannot."""
        results = self._directory / f"{digest_of([*self._mutants])}.jsonl"
        if not results.exists():
            results.write_bytes(msgspec.json.encode([*self._mutants]) + b"\n")
        done = self._read(tests)
        with tempfile.TemporaryDirectory() as directory, ExitStack() as exits:
            processes = []
            for worker in range(workers):
                copy = Path(directory, str(worker))
                environment = self._project.copy_to(copy)
                order = SurveyOrder(worker, workers, done, str(copy / "hits"), str(results))
                self._insert_probes(copy / self._project.package.name, order.hits_log)
                (copy / "order.json").write_bytes(msgspec.json.encode(order))
                line = self._project.pytest(copy, f"--survey={copy / 'order.json'}", "--disable-warnings", *tests)
                options = {"cwd": self._project.root, "env": environment, "stdin": subprocess.DEVNULL}
                processes.append(exits.enter_context(running(line, stdout=sys.stderr, **options)))
            for process in processes:
                if process.wait() not in _USABLE_ENDS:
                    raise RunError(f"the survey has ended with status {process.wait()}; see pytest's output above")
        self._read(tests)

    @property
    def test_files(self) -> list[str]:
        """The files of the tests that reach any mutant."""
        return sorted({name.partition("::")[0] for name in self._tests})

    def tests_of(self, mutant: Mutant) -> list[SurveyedTest]:
        """Return the passing tests in which the mutant would change a step."""
        names = {name for kind in mutant.changed_values for name in self._reaching[mutant.place, kind]}
        return [self._tests[name] for name in sorted(names)]

    def focus_on(self, file: str) -> dict[str, float]:
        """Return how much each test is about `file`. A hit there counts the more, the fewer tests have it."""
        if file not in self._focus:
            focus = defaultdict[str, float](float)
            for place, mutant in self._mutants.items():
                for kind in range(probes.KINDS if mutant.file == file else 0):
                    for name in (names := self._reaching.get((place, kind), ())):
                        focus[name] += 1 / len(names)
            self._focus[file] = focus
        return self._focus[file]

    def is_reached(self, mutant: Mutant) -> bool:
        """Return whether any passing test runs the mutant's node."""
        return any(self._reaching[mutant.place, kind] for kind in range(probes.KINDS))

    def _read(self, tests: Sequence[str]) -> set[str]:
        """Load all that is known of `tests`, and return those that have met every probe."""

        @functools.cache
        def digest_now(file: str) -> str:
            path = self._project.root / file
            return digest_of(path.read_bytes()) if path.exists() else ""

        self._tests.clear()
        self._reaching.clear()
        met = defaultdict[str, set[frozenset[str]]](set)
        for file in self._directory.iterdir():
            head, _, rows = file.read_bytes().partition(b"\n")
            places = msgspec.json.decode(head, type=list[str])
            if not (wanted := frozenset(places).intersection(self._mutants)):
                continue
            for row in msgspec.json.Decoder(SurveyedTest).decode_lines(rows):
                if row.test.startswith((*tests,)) and row.digest == digest_now(row.test.partition("::")[0]):
                    met[row.test].add(wanted)
                    hits = [hit for hit in row.hits if row.has_passed and places[hit // probes.KINDS] in wanted]
                    for hit in hits:
                        self._reaching[places[hit // probes.KINDS], hit % probes.KINDS].append(row.test)
                    if hits:
                        self._tests[row.test] = msgspec.structs.replace(row, hits=())
        is_all = functools.cache(lambda sets: len(frozenset().union(*sets)) == len(self._mutants))
        return {test for test, sets in met.items() if is_all(frozenset(sets))}

    def _insert_probes(self, package: Path, hits_log: str) -> None:
        by_file = defaultdict[str, dict[tuple[str, "Span"], int]](dict)
        for number, mutant in enumerate(self._mutants.values()):
            by_file[mutant.file][mutant.kind, mutant.span] = number * probes.KINDS
        for file, hits in by_file.items():
            tree = ast.parse((package / file).read_bytes())
            _Prober(hits).visit(tree)
            start = ast.parse(f"import {probes.__name__} as {_PROBES}; {_PROBES}.log_to({hits_log!r})").body
            # The docstring and an import from `__future__` must stay first.
            position = sum(
                (number == 0 and isinstance(node, ast.Expr)) or getattr(node, "module", "") == "__future__"
                for number, node in enumerate(tree.body)
            )
            tree.body[position:position] = start
            (package / file).write_text(ast.unparse(tree), encoding="utf-8")


class _Prober(ast.NodeTransformer):
    """Puts a probe around each expression, and before each statement, that has a mutant."""

    def __init__(self, hits: dict[tuple[str, Span], int]) -> None:
        self._hits = hits

    @override
    def visit(self, node: ast.AST) -> ast.AST | list[ast.AST]:
        self.generic_visit(node)
        if not isinstance(node, ast.expr | ast.stmt):
            return node
        span = node.lineno, node.col_offset, node.end_lineno or 0, node.end_col_offset or 0
        if isinstance(node, ast.stmt):
            hit = self._hits.get(("statement", span))
            return node if hit is None else [ast.Expr(_call("statement", hit)), node]
        for kind in "condition", "argument":
            if (hit := self._hits.get((kind, span))) is not None:
                node = _call(kind, hit, node)
        return node


def _call(probe: str, hit: int, *value: ast.expr) -> ast.expr:
    return ast.Call(ast.Attribute(ast.Name(_PROBES), probe), [ast.Constant(hit), *value])
