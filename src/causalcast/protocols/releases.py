"""Releases as comparable values. A replay follows the rules of the release that wrote its inputs, see `earlier`."""

import re
import sys
from functools import lru_cache
from typing import Final, TypeAlias

Release: TypeAlias = tuple[int, ...]
"""A release as the three numbers of its version. Compare it by `<` or `>=` with the release that introduced a rule."""

CURRENT: Final[Release] = (sys.maxsize,)
"""The pseudo-release of the running code, which compares greater than every real release."""


@lru_cache(maxsize=16)
def release_of(version: str) -> Release:
    """Return the release of a version such as `0.6.0`. A development version counts as the release that it leads to.

    Sources that were never installed have no such version, and count as `CURRENT`.
    """
    numbers = re.match(r"(\d+)\.(\d+)\.(\d+)", version)
    return CURRENT if numbers is None else tuple(map(int, numbers.groups()))
