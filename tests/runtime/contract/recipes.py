"""The programs on the page about groups, as source text."""

import re

from harness.processes import ROOT

RECIPES = re.findall(r"(?s)```python\n(.*?)```", (ROOT / "docs/guide/groups.md").read_text(encoding="utf-8"))
# A new block on the page fails here, until it has a name and a test.
# `tests/examples` runs the last.
HELLO, REGISTER, CACHE, CONSUMER, TRANSFER, PUBLISHER, TOPIC_READER, THREADS, SERVICE = RECIPES
