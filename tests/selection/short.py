"""`pytest --short` runs the tests of `make test`, and ends by saying what it left out.

Of each function that is quick or listed as end-to-end, it runs one case, or one for each of the five systems.
"""

import re
import shutil
from collections import Counter, defaultdict

import pytest

from tests.effort import sample
from tests.quick import SkipOnStart
from tests.selection import lists

SYSTEMS = (("tcb-dynamic", "tcb"), ("pc",), ("cptcast",), ("vcube-ps",), ("locamu",))
"""The stacks that stand for each system, the preferred one first."""
SYSTEM_PROGRAMS = re.compile(r"\b(redis-(server|cli|benchmark)|nats-server|chromium|chromedriver)\b")
"""What only `make test-full` may expect of the machine."""


def by_function(items):
    """Return the cases of each test function."""
    functions = defaultdict(list)
    for item in items:
        functions[lists.function_of(item.nodeid)].append(item)
    return functions


def representatives(cases, unsampled):
    """Return one of a function's cases for each system that has any, or else a single one.

    A case in `unsampled`, which the full gate neither runs nor measures, is taken only if its system has no other.
    """
    if len(cases) == 1:
        return cases
    groups = [found for stacks in SYSTEMS if (found := _cases_on(stacks, cases))] or [cases]
    return [sample([case for case in group if case not in unsampled] or group, 1)[0] for group in groups]


def _cases_on(stacks, cases):
    """Return the cases that have one of these stacks as a parameter, or else as words of their id, as in `3-pc`.

    Parameters come first, since `tcb` is also a word of the stack `vcube-tree-tcb`.
    """
    for matches in (_has_parameter, _has_in_id):
        for stack in stacks:
            if found := [case for case in cases if matches(case, stack)]:
                return found
    return []


def _has_parameter(case, stack):
    return stack in (value for value in case.callspec.params.values() if isinstance(value, str))


def _has_in_id(case, stack):
    return f"-{stack}-" in f"-{case.callspec.id.lower()}-"


class Short:
    """The plugin that chooses the tests. Under xdist, the workers choose and the controller reports."""

    def __init__(self, config):
        self._config = config
        self._end_to_end = lists.read(config.rootpath / lists.END_TO_END)
        self._slow = lists.read(config.rootpath / lists.SLOW) - set(map(lists.function_of, self._end_to_end))
        self._left_out = Counter()

    def pytest_ignore_collect(self, collection_path):
        """Do not even import a file that has only slow tests. Every worker would pay for that."""
        if not (collection_path.match("test_*.py") and collection_path.is_relative_to(self._config.rootpath)):
            return None
        file = collection_path.relative_to(self._config.rootpath)
        functions = {f"{file}::{name}" for name in lists.functions_in(collection_path)}
        if functions and functions <= self._slow:
            self._left_out["slow"] += len(functions)
            return True
        return None

    @pytest.hookimpl(tryfirst=True)
    def pytest_pycollect_makeitem(self, collector, name):
        """Make no cases of a slow function."""
        if f"{collector.nodeid}::{name}" in self._slow:
            self._left_out["slow"] += 1
            return []
        return None

    def choose(self, items, unsampled):
        """Return the items that run. `unsampled` are those that the mark `sampled` keeps out of the full gate."""
        chosen = set()
        for function, cases in by_function(items).items():
            of_full_gate = set(cases) - unsampled
            if function + lists.ALL_CASES in self._end_to_end:
                chosen |= of_full_gate
            elif function not in self._slow:
                chosen.update(representatives(cases, unsampled))
                self._left_out["cases"] += len(of_full_gate - chosen)
            else:  # a method of a `TestCase`, which pytest collects in another way
                self._left_out["slow"] += 1
        if hasattr(self._config, "workeroutput"):
            self._config.workeroutput["left_out"] = dict(self._left_out)
        return chosen

    @pytest.hookimpl(optionalhook=True)
    def pytest_testnodedown(self, node):
        if hasattr(node, "workeroutput"):  # a worker that has crashed has none
            self._left_out |= Counter(node.workeroutput.get("left_out"))

    def pytest_unconfigure(self, config):
        if self._left_out and not hasattr(config, "workerinput"):
            config.get_terminal_writer().line(
                f"Left out: {self._left_out['slow']:,} slow functions ({lists.SLOW}), "
                f"{self._left_out['cases']:,} further cases of the others,\n"
                "all that needs Redis, NATS or a browser, mypy, the import contracts and the store's compiled core.\n"
                "`make test-full` runs them."
            )


class WithoutSystemPrograms(SkipOnStart):
    """The plugin that skips a test when it looks for or starts one of `SYSTEM_PROGRAMS`, installed or not.

    A new test is in the short run, and would otherwise pass for its author and fail for a user without Redis.
    """

    reason = "needs Redis, NATS or a browser: `make test-full` runs it"

    def refuses(self, command):
        return SYSTEM_PROGRAMS.search(command)

    @pytest.hookimpl(wrapper=True)
    def pytest_runtestloop(self):
        find = shutil.which

        def which(program, *arguments, **options):
            self.check(str(program))
            return find(program, *arguments, **options)

        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(shutil, "which", which)
            return (yield)
