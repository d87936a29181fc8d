"""`Trials` chooses the tests of each mutant, has a bench run them, and keeps the verdicts."""

import queue
import threading
from collections import Counter, defaultdict
from collections.abc import Collection, Mapping
from contextlib import ExitStack
from enum import StrEnum
from itertools import accumulate
from typing import Final

import msgspec

from chaos.mutants import bench
from chaos.mutants.mutations import Mutant
from chaos.mutants.plugins import SurveyedTest
from chaos.mutants.project import Project, digest_of
from chaos.mutants.survey import Survey

FINDER_WEIGHT: Final = 0.2
"""The share of its cost by which a test is ranked once it has found a mutant of the same file."""


class Outcome(StrEnum):
    """What has become of a mutant."""

    FOUND = "found"
    SURVIVED = "SURVIVED"
    HARMLESS = "harmless"
    INVALID = "no mutant"


class _Record(msgspec.Struct):
    """What the trials of one mutant have shown so far."""

    failure: str = ""
    passed: dict[str, str] = {}
    """The tests that have passed, each with the digest of its file."""


class Trials:
    """Any thread may call `judge`. A bench starts when all others are busy, and ends with `exits`."""

    def __init__(
        self, project: Project, survey: Survey, files: Collection[str], harmless: Mapping[str, str], exits: ExitStack
    ) -> None:
        self._project = project
        self._survey = survey
        self._files = files
        self._harmless = harmless
        self._exits = exits
        self._idle = queue.SimpleQueue[bench.Bench]()
        self._starting = threading.Lock()
        self._finders = defaultdict[tuple[str, str], set[str]](set)
        """By file and function, the tests that have found a mutant there. They are likely to find its neighbours."""
        (project.state / "verdicts").mkdir(exist_ok=True)

    def judge(self, mutant: Mutant, seconds: float) -> tuple[Outcome, str]:
        """Return the outcome and its evidence, after running the mutant's tests that cost up to `seconds` together."""
        if mutant.name in self._harmless:
            return Outcome.HARMLESS, " ".join(self._harmless[mutant.name].split())
        file = self._project.state / "verdicts" / f"{digest_of(mutant.wrong)}.json"
        record = msgspec.json.decode(file.read_bytes(), type=_Record) if file.exists() else _Record()
        tests = self._in_order(mutant)
        began = accumulate((each.cost_s for each in tests), initial=0.0)
        chosen = [each for each, at in zip(tests, began, strict=False) if at < seconds]
        if not record.failure and (due := [each for each in chosen if record.passed.get(each.test) != each.digest]):
            record.failure = self._first_failure(mutant, due)
            record.passed = {} if record.failure else record.passed | {each.test: each.digest for each in due}
            file.write_bytes(msgspec.json.encode(record))
        if record.failure:
            for function in mutant.function, "":
                self._finders[mutant.file, function].add(record.failure.partition(": ")[0])
            return Outcome.FOUND, record.failure
        if tests:
            passed = sum(record.passed.get(each.test) == each.digest for each in tests)
            return Outcome.SURVIVED, f"{passed} of its {len(tests)} tests have run, and pass"
        if not self._survey.is_reached(mutant):
            return Outcome.SURVIVED, "no test reaches it"
        if mutant.kind == "argument":
            return Outcome.INVALID, "in all tests, the argument is empty or has no empty value"
        return Outcome.SURVIVED, "in no test does it change a step"

    def _in_order(self, mutant: Mutant) -> list[SurveyedTest]:
        """Return the tests that have found a mutant of the same function, and then the others, the quickest first.

        A test counts as quicker the more it is about the mutant's file, and if it has found a mutant there. It counts
        as slower for each quicker case of its own function, since such cases mostly notice the same faults.
        """
        near, in_file = (self._finders[mutant.file, function] for function in (mutant.function, ""))
        focus = self._survey.focus_on(mutant.file)
        cases = Counter[str]()
        ranks = {}
        tests = sorted(self._survey.tests_of(mutant), key=lambda each: each.cost_s)
        for each in tests:
            function = each.test.partition("[")[0]
            cases[function] += 1
            weight = cases[function] * (FINDER_WEIGHT if each.test in in_file else 1) / focus[each.test]
            ranks[each.test] = each.test not in near, weight * each.cost_s
        return sorted(tests, key=lambda each: ranks[each.test])

    def _first_failure(self, mutant: Mutant, tests: list[SurveyedTest]) -> str:
        try:
            free = self._idle.get_nowait()
        except queue.Empty:
            with self._starting:
                free = self._exits.enter_context(bench.started(self._project, self._files, self._survey.test_files))
        try:
            return free.first_failure(mutant, tests)
        finally:
            self._idle.put(free)
