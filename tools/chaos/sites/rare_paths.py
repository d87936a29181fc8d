"""Counts of the calls that only large values cause, so that a workload which no longer reaches one is noticed."""

import pkgutil
from collections import Counter
from collections.abc import Callable
from typing import Any, Final

RARE_PATHS: Final = {
    "edits of paged strings": ("types.pages:PagedString", "written"),
    "trims": ("keys.trims:Trims", "apply"),
    "long writes": ("keys.storage:KeyStorage", "add"),
    "long pushes": ("keys.pushes:LongPushes", "apply"),
    "pushes stored in pieces": ("keys.pushed_rows:PushedRows", "add"),
    "condensed blocks": ("replication.condensing", "without_replaced"),
    "condensed pushes": ("replication.condensing", "ListPush"),
}
"""By the name of its count, an uncompiled module or class within `causalcast.store.data`, and a callable of that."""


def count_rare_paths(counts: Counter[str]) -> None:
    """Have each call of one of `RARE_PATHS` counted, at any site. This changes the store of this process for good."""
    for name, (path, attribute) in RARE_PATHS.items():
        owner = pkgutil.resolve_name(f"causalcast.store.data.{path}")
        setattr(owner, attribute, _counting(getattr(owner, attribute), counts, name))


def _counting(function: Callable[..., Any], counts: Counter[str], name: str) -> Callable[..., Any]:
    def counted(*arguments: Any) -> Any:
        counts[name] += 1
        return function(*arguments)

    return counted
