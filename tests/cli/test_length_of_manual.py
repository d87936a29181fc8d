"""The manual stays short enough to read. Words are counted as `wc -w` counts them.

To get back under a budget, merge what two pages say, or move a mechanism to the docstring of its code. Do not compress
sentences. One part may take words from another, as long as the sum stays.
"""

from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[2]
WHOLE_MANUAL = 110_000
BUDGETS = {
    "index.md": 200,
    "start": 3_200,
    "library": 13_900,
    "store": 18_100,
    "operate": 15_400,
    "audit": 14_400,
    "research": 16_500,
    "reference": 16_000,
    "internals": 10_000,
    "design.md": 2_300,
}
PAGES = sorted((ROOT / "docs").rglob("*.md"))


def part_of(page):
    return page.relative_to(ROOT / "docs").parts[0]


def words_in(page):
    return len(page.read_text(encoding="utf-8").split())


def test_the_budgets_cover_every_page_and_fit_the_whole():
    assert set(map(part_of, PAGES)) == set(BUDGETS)
    assert sum(BUDGETS.values()) <= WHOLE_MANUAL


@pytest.mark.parametrize("part", BUDGETS)
def test_a_part_of_the_manual_keeps_to_its_budget(part):
    assert sum(words_in(page) for page in PAGES if part_of(page) == part) <= BUDGETS[part]


def test_the_readme_has_at_most_900_words():
    assert words_in(ROOT / "README.md") <= 900
