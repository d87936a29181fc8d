"""Maps, sets and sequences pass CPython's own tests of dicts, sets and lists, as far as those apply.

Debian keeps these tests in the package libpython3.X-testsuite. Without it, those of pyenv's build of the same Python
are taken.
"""

import importlib
import os
import sys
import unittest
from pathlib import Path

import pytest

from causalcast.datatypes import SharedMap, SharedSequence, SharedSet
from tests.datatypes.network import Network


def standard_tests(name: str):
    package = pytest.importorskip("test")
    version = f"{sys.version_info.major}.{sys.version_info.minor}"
    pyenv = Path(os.environ.get("PYENV_ROOT") or Path.home() / ".pyenv")
    others = map(str, pyenv.glob(f"versions/{version}.*/lib/python{version}/test"))
    package.__path__ = list(dict.fromkeys([*package.__path__, *others]))
    pytest.importorskip("test.mapping_tests", reason="this Python was installed without its own tests")
    return importlib.import_module(f"test.{name}")


def new_document():
    return Network(1).members[0].document


class Dict(SharedMap):
    """A map that is made as a dict is. It spells the integers that the tests use as keys as names."""

    def __init__(self, values=(), /, **named) -> None:
        super().__init__(new_document(), ("mx",))
        self.update(values, **named)

    def __setitem__(self, key, value) -> None:
        super().__setitem__(f"#{key}" if type(key) is int else key, value)

    @property
    def value(self):
        return {int(name[1:]) if name[0] == "#" else name: value for name, value in super().value.items()}


class List(SharedSequence):
    """A sequence that is made as a list is."""

    def __init__(self, items=(), /) -> None:
        super().__init__(new_document(), ("sx",))
        self.extend(items)


class Set(SharedSet):
    """A set that is made as Python's is."""

    def __init__(self, elements=(), /) -> None:
        super().__init__(new_document(), ("ax",))
        self.update(elements)


def failures(case: type[unittest.TestCase]) -> dict[str, str]:
    """Run the tests of a class, and return the last lines of each one that fails."""
    result = unittest.TestResult()
    unittest.defaultTestLoader.loadTestsFromTestCase(case).run(result)
    assert result.testsRun
    return {test.id().split()[0].rpartition(".")[2]: text[-400:] for test, text in result.failures + result.errors}


def assert_only_these_fail(case: type[unittest.TestCase], reasons: dict[str, str]) -> None:
    """`reasons` has, for each way in which a replicated value differs, the tests that therefore do not apply."""
    excused = {f"test_{name}" for names in reasons.values() for name in names.split()}
    assert {name: text for name, text in failures(case).items() if name not in excused} == {}


def test_a_map_passes_the_tests_of_mappings() -> None:
    mapping_tests = standard_tests("mapping_tests")

    class Case(mapping_tests.TestMappingProtocol):
        type2test = Dict
        test_popitem = mapping_tests.BasicTestMappingProtocol.test_popitem  # the long form passes, in half a minute

        def _reference(self):
            return {"1": "2", "key1": "value1", "key2": [1, 2, 3]}  # a tuple would come back as a list

    reasons = {"a new map is a plain dict": "copy fromkeys", "values are copies": "setdefault"}
    assert_only_these_fail(Case, reasons)


def test_a_sequence_passes_the_tests_of_lists() -> None:
    class Case(standard_tests("list_tests").CommonTest):
        type2test = List
        test_free_after_iterating = None  # of CPython's own memory

    reasons = {
        "items are plain values": "contains_fake contains_order count index remove repr_deep",
        "a handle is no value": "pickle repr",
        "a plain list has no `+` for a handle": "addmul",
        "iterating and sorting work on a copy": "exhausted_iterator sort",
        "messages have their own words": "setitem delitem getitem_error",
    }
    assert_only_these_fail(Case, reasons)


def test_a_set_passes_the_tests_of_sets() -> None:
    class Case(standard_tests("test_set").TestSet):
        thetype = Set
        test_free_after_iterating = None  # of CPython's own memory

    reasons = {
        "elements are plain values": "badcmp cyclical_repr deepcopy do_not_rehash_dict_keys",
        "no element is a set": "contains discard remove remove_keyerror_set setOfFrozensets",
        "a handle is no value": "hash pickling",
        "operators take any iterable, as those of collections.abc.Set do": "and or sub xor",
    }
    assert_only_these_fail(Case, reasons)
