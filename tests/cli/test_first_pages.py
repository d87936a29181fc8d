"""The README, the first page of each folder of the manual and its step-by-step guides, carried out from top to bottom.

`tests/cli/reader.py` says how to mark their blocks.
"""

import re
from pathlib import Path

import pytest

from tests.cli.reader import carry_out

ROOT = Path(__file__).resolve().parents[2]
NAVIGATION = re.findall(r"(?m): (\w+/\S+\.md)$", (ROOT / "mkdocs.yml").read_text(encoding="utf-8"))
FIRST = {page.rpartition("/")[0]: page for page in reversed(NAVIGATION)}
TESTED_ELSEWHERE = {"addons/mqtt.md", "guide/bus.md", "protocols/tcb.md"}
GUIDES = {
    "index.md",
    "addons/audit/broadcasts.md",
    "addons/audit/queues.md",
    "addons/datatypes/records.md",
}
PAGES = ["README.md", *(f"docs/{page}" for page in sorted({*FIRST.values(), *GUIDES} - TESTED_ELSEWHERE))]


def test_every_folder_is_in_the_navigation_and_begins_with_its_index() -> None:
    pages = {page.relative_to(ROOT / "docs").as_posix() for page in (ROOT / "docs").glob("*/**/*.md")}
    assert set(FIRST) == {page.rpartition("/")[0] for page in pages}
    assert {page for page in pages if page.endswith("/index.md")} <= set(FIRST.values())


@pytest.mark.parametrize("name", PAGES)
def test_the_page_does_what_it_says(name: str, tmp_path: Path) -> None:
    carry_out((ROOT / name).read_text(encoding="utf-8"), tmp_path)
