"""Random mutants of the five systems' hosts and journals. `chaos.sites.mutants` has the method and the options."""

from __future__ import annotations

import itertools
import sys
from typing import TYPE_CHECKING, Final

from chaos.groups.plan import draw
from chaos.sites.mutants import Area, Simulator, main

if TYPE_CHECKING:
    from collections.abc import Iterator

    from chaos.groups.plan import Plan

MOST_MEMBERS: Final = 5
MOST_SECONDS: Final = 150


def _hosts(*names: str) -> Area:
    return Area(tuple(f"runtime/hosts/{name}.py" for name in names), ("runtime/hosts",))


AREAS: Final = {
    "common": _hosts("base", "durable", "recorder", "peers"),
    "tcb": _hosts("dynamic/*", "dynamic/reachability/*"),
    "overlay": _hosts("overlay/*"),
    "cube": _hosts("vcube/*", "fixed", "suspicion"),
    "tree": _hosts("locamu/*"),
    "journal": Area(("runtime/journal/*.py",), ("runtime/journal", "runtime/hosts")),
}


def short_plans() -> Iterator[Plan]:
    """Yield the plans of a survey. They are cheap: few members, no long absence, and no large payloads."""
    for plan in map(draw, itertools.count()):
        if len(plan.names) <= MOST_MEMBERS and plan.seconds <= MOST_SECONDS and not plan.keeps_topics:
            yield plan


if __name__ == "__main__":
    sys.exit(main(Simulator("chaos.groups", AREAS, short_plans)))
