"""The plugin through which a survey records its tests, and through which a bench tries one mutant after another."""

import gc
import importlib
import os
import signal
import sys
import time
import zlib
from collections import defaultdict
from collections.abc import Iterator
from contextlib import suppress
from multiprocessing.connection import Connection, Pipe
from pathlib import Path
from types import CodeType, FunctionType
from typing import Final

import msgspec
import pytest

from chaos.mutants import probes
from chaos.mutants.project import digest_of

WAITING_WEIGHT: Final = 0.2
"""What a second of waiting costs, in CPU seconds. Other workers use the cores meanwhile."""
HANG_S: Final = 5.0
HANG_FACTOR: Final = 6
"""A test hangs if it takes `HANG_S` longer than this multiple of its time in the survey."""


class SurveyOrder(msgspec.Struct):
    """What one worker of a survey is to do."""

    worker: int
    workers: int
    done: set[str]
    hits_log: str
    results: str


class SurveyedTest(msgspec.Struct, frozen=True):
    """One run of a test without a mutant."""

    test: str
    digest: str
    """That of the test's file."""
    wall_s: float
    cost_s: float
    has_passed: bool
    hits: tuple[int, ...] = ()


class Trial(msgspec.Struct):
    """What a bench is to run. The module's file already has the source that is to be tried."""

    module: str
    tests: list[SurveyedTest]


def pytest_addoption(parser: pytest.Parser) -> None:
    """Add the options that choose this process's role."""
    parser.addoption("--survey", type=Path, help="the file of a SurveyOrder")
    parser.addoption("--bench", type=int, help="the descriptor of the connection from which trials come")


def pytest_configure(config: pytest.Config) -> None:
    """Take on the role."""
    if order := config.getoption("survey"):
        config.pluginmanager.register(_Surveyor(config, msgspec.json.decode(order.read_bytes(), type=SurveyOrder)))
    else:
        config.pluginmanager.register(_TrialServer(Connection(config.getoption("bench"))))


def _cpu_s() -> float:
    return sum(os.times()[:4])


class _Surveyor:
    def __init__(self, config: pytest.Config, order: SurveyOrder) -> None:
        self._root = config.rootpath
        self._order = order
        self._began = 0.0, 0.0
        self._has_passed = True

    @pytest.hookimpl(wrapper=True)
    def pytest_collection_modifyitems(self, items: list[pytest.Item]) -> Iterator[None]:
        yield  # the project samples the cases of a function from all of them
        order = self._order
        own = (item for item in items if zlib.crc32(item.nodeid.encode()) % order.workers == order.worker)
        items[:] = [item for item in own if item.nodeid not in order.done]

    def pytest_runtest_logstart(self) -> None:
        probes.forget_hits()
        Path(self._order.hits_log).write_bytes(b"")
        self._began = time.perf_counter(), _cpu_s()
        self._has_passed = True

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        self._has_passed &= report.passed

    def pytest_runtest_logfinish(self, nodeid: str) -> None:
        wall_s = time.perf_counter() - self._began[0]
        cpu_s = _cpu_s() - self._began[1]
        cost_s = cpu_s + WAITING_WEIGHT * max(wall_s - cpu_s, 0)
        digest = digest_of((self._root / nodeid.partition("::")[0]).read_bytes())
        hits = {*map(int, Path(self._order.hits_log).read_bytes().split())}
        with Path(self._order.results).open("ab") as file:
            row = SurveyedTest(nodeid, digest, wall_s, cost_s, self._has_passed, (*hits,))
            file.write(msgspec.json.encode(row) + b"\n")


class _TrialServer:
    """Collects the tests once, and runs those of each trial in a fork, which takes milliseconds to start."""

    def __init__(self, connection: Connection) -> None:
        self._connection = connection
        self._failure = ""

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        if report.failed:
            crash = getattr(report.longrepr, "reprcrash", None)
            self._failure = self._failure or str(getattr(crash, "message", "it fails")).partition("\n")[0]

    def pytest_runtestloop(self, session: pytest.Session) -> bool:
        items = {item.nodeid: item for item in session.items}
        functions = _functions_of(self._connection.recv())
        gc.freeze()
        self._connection.send("ready")
        with suppress(EOFError):
            while True:
                trial = self._connection.recv()
                self._connection.send(self._judge(trial, functions[trial.module], items))
        return True

    def _judge(self, trial: Trial, functions: list[FunctionType], items: dict[str, pytest.Item]) -> str:
        """Return the first test that fails, with the reason, or nothing."""
        tests = [each for each in trial.tests if each.test in items]
        results, reporter = Pipe(duplex=False)
        if not (child := os.fork()):
            try:
                os.setpgid(0, 0)
                _replace_code(functions, Path(str(sys.modules[trial.module].__file__)))
                chosen = [items[each.test] for each in tests]
                for item, following in zip(chosen, [*chosen[1:], None], strict=False):
                    item.ihook.pytest_runtest_protocol(item=item, nextitem=following)
                    reporter.send(self._failure)
            finally:
                os._exit(0)
        reporter.close()
        try:
            for each in tests:
                try:
                    failure = results.recv() if results.poll(HANG_S + HANG_FACTOR * each.wall_s) else "it hangs"
                except EOFError:
                    failure = "its process has ended"
                if failure:
                    return f"{each.test}: {failure}"
            return ""
        finally:
            results.close()
            os.kill(child, signal.SIGKILL)
            with suppress(ProcessLookupError):  # a mutant may leave children of a test behind
                os.killpg(child, signal.SIGKILL)
            os.waitpid(child, 0)


def _functions_of(modules: list[str]) -> dict[str, list[FunctionType]]:
    """Import the modules, and return all functions whose code is in each."""
    names = {importlib.import_module(name).__file__: name for name in modules}
    gc.unfreeze()
    found = defaultdict(list)
    for each in gc.get_objects():
        if type(each) is FunctionType and each.__code__.co_filename in names:
            found[names[each.__code__.co_filename]].append(each)
    return found


def _replace_code(functions: list[FunctionType], file: Path) -> None:
    """Give the functions the code that their file has now. A mutant moves no definition to another line."""
    codes = [compile(file.read_bytes(), str(file), "exec", dont_inherit=True)]
    for code in codes:
        codes += (each for each in code.co_consts if isinstance(each, CodeType))
    by_place = {(code.co_qualname, code.co_firstlineno): code for code in codes if code.co_name[0] != "<"}
    for function in functions:
        old = function.__code__
        if (new := by_place.get((old.co_qualname, old.co_firstlineno))) is not None:
            function.__code__ = new
