"""The lists of the short run fit the tests. This is a test, so that a stale entry stops no other test."""

import pytest

from tests.selection import lists


def test_every_entry_names_a_test(pytestconfig):
    if mistakes := lists.mistakes(pytestconfig.rootpath):
        pytest.fail(mistakes, pytrace=False)
