"""The lists of the short run fit the tests. This is a test, so that a stale entry stops no other test."""

import re

import pytest

from tests.selection import lists


def test_every_entry_names_a_test(pytestconfig):
    if mistakes := lists.mistakes(pytestconfig.rootpath):
        pytest.fail(mistakes, pytrace=False)


@pytest.mark.parametrize("page", ["bus.md", "tcb.md", "overlays.md", "vcube-ps.md", "locamu.md"])
def test_each_numbered_promise_has_a_test_in_the_short_run(pytestconfig, page):
    root = pytestconfig.rootpath
    sections = next(root.glob(f"docs/*/{page}")).read_text("utf-8").split("\n## ")
    promising = [each for each in sections if each.startswith(("Guarantees", "Replicated state"))]
    promises = re.findall(r"^\d+\. ", "\n".join(promising), re.MULTILINE)
    block = (
        (root / lists.END_TO_END).read_text("utf-8").partition(f"# The promises of {page}\n")[2].partition("\n\n")[0]
    )
    assert len(block.splitlines()) == len(promises) > 0, f"name one test for each promise in {lists.END_TO_END}"
