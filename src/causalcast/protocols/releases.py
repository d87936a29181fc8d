"""The release by whose rules a protocol acts.

A journal stores inputs, and its replay must lead to the events and frames that they led to at first. So a protocol
whose rule has changed keeps the old rule too, and chooses by its attribute `rules`. The host sets that attribute to
the release of the journal's writer during a replay, and to `CURRENT` afterwards. For example, a rule that is new in
0.6.0 stands under `if self.rules >= (0, 6)`. The replay of a schedule uses the same rules.
"""

from __future__ import annotations

import re
import sys
from functools import lru_cache
from typing import Final, TypeAlias

Release: TypeAlias = tuple[int, ...]
"""The three numbers of a version. Compare it by `<` or `>=` with the release that brought a rule."""

CURRENT: Final[Release] = (sys.maxsize,)
"""The running code, which has the rules of all releases."""


@lru_cache(maxsize=16)
def release_of(version: str) -> Release:
    """Return the release of a version such as `0.6.0`. A development version counts as the release that it leads to.

    Sources that were never installed have no such version, and count as `CURRENT`.
    """
    numbers = re.match(r"(\d+)\.(\d+)\.(\d+)", version)
    return CURRENT if numbers is None else tuple(map(int, numbers.groups()))
