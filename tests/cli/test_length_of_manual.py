"""The manual stays short enough to read. Words are counted as `wc -w` counts them, but for generated tables.

To get back under the bound, merge what two pages say, or move a mechanism to the docstring of its code. Do not compress
sentences.
"""

import re
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
GENERATED = re.compile(r"<!-- from .*?writes what follows -->.*?<!-- end of what .*? -->", re.DOTALL)


def test_the_manual_has_at_most_65_000_hand_written_words():
    pages = (page.read_text(encoding="utf-8") for page in (ROOT / "docs").rglob("*.md"))
    assert sum(len(GENERATED.sub("", page).split()) for page in pages) <= 65_000
