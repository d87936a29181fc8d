"""`pytest --times=FILE` writes a line of JSON for each test that passes, with what the test would cost alone.

So a shared fixture counts for every test that uses it. Otherwise the second test on a Redis server would look quick,
and would start that server in the short run. Tear-down is not counted, since it includes other tests' fixtures.
"""

import json
from collections import Counter
from time import perf_counter, process_time  # by name, since tests patch the module

import pytest

from tests import child_starts
from tests.selection.short import by_function, representatives


class Times:
    """The plugin. A cost has the seconds `cpu` and `wall` of this process, and the number of its new `children`."""

    def __init__(self, config, file):
        self._file = file.absolute()
        self._children = 0
        self._representatives = set()
        self._shared = {}
        """The cost of each shared fixture, by its name and the folder or file that defines it."""
        self._earlier = {}
        """The same when the current test began."""
        self._began = Counter()
        self._row = None
        if not hasattr(config, "workerinput"):
            self._file.parent.mkdir(parents=True, exist_ok=True)
            self._file.write_bytes(b"")

    def note_cases(self, items, unsampled):
        """Note the cases that would stand for their functions in the short run."""
        for cases in by_function(items).values():
            self._representatives.update(representatives(cases, unsampled))

    def _spent(self):
        return Counter(cpu=process_time(), wall=perf_counter(), children=self._children)

    def _count_child(self, _command):
        self._children += 1

    @pytest.hookimpl(wrapper=True)
    def pytest_fixture_setup(self, fixturedef):
        before = self._spent()
        value = yield
        if fixturedef.scope != "function":
            self._shared[fixturedef.argname, fixturedef.baseid] = self._spent() - before
        return value

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_protocol(self):
        self._earlier = dict(self._shared)
        self._began = self._spent()
        with child_starts.watching(self._count_child):
            return (yield)

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_call(self, item):
        result = yield  # it raises unless the test has passed
        cost = self._spent() - self._began
        for (name, place), of_fixture in self._earlier.items():
            if name in item.fixturenames and item.nodeid.startswith(place):
                cost += of_fixture
        self._row = {
            "test": item.nodeid,
            "cpu": round(cost["cpu"], 3),
            "wall": round(cost["wall"], 3),
            # A test may find Spark running without any fixture of its own having started it.
            "has_children": bool(cost["children"] or item.get_closest_marker("spark")),
            "is_representative": item in self._representatives,
        }
        return result

    def pytest_runtest_logfinish(self):
        """Write the line only now, when the test's patches of files and limits are undone."""
        if self._row:
            with self._file.open("a", encoding="utf-8") as file:
                file.write(json.dumps(self._row) + "\n")
        self._row = None
