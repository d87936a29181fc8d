"""This module cuts a failing plan down to few faults, clients and requests, keeping one kind of failure.

It is delta debugging (Zeller and Hildebrandt, 2002) over the parts of a plan. Any change moves all later timing, so a
failure that needs luck shrinks less far than one that needs only its faults.
"""

from __future__ import annotations

import contextlib
from typing import TYPE_CHECKING, Any, Final

from msgspec.structs import replace

from chaos.sites.plan import NEEDS
from chaos.sites.runner import run_each

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

    from chaos.sites.plan import Plan
    from chaos.sites.runner import Result

MAX_RUNS: Final = 150


def shrink(failed: Result, kind: str, workers: int, max_runs: int = MAX_RUNS) -> Result:
    """Return the result of the smallest plan found that fails with `kind`, after at most `max_runs` runs."""
    runs = 0
    smaller_plans = _without_faults, _without_clients, _with_fewer_steps, _without_features, _without_limits
    has_shrunk = True
    while has_shrunk:
        has_shrunk = False
        for candidates in smaller_plans:
            while runs < max_runs:
                tried = list(candidates(failed.plan))[: max_runs - runs]
                found, used = _first_failure(tried, kind, workers)
                runs += used
                if found is None:
                    break
                failed = found
                has_shrunk = True
    return failed


def _first_failure(plans: list[Plan], kind: str, workers: int) -> tuple[Result | None, int]:
    """Return the result of a plan that fails with `kind`, if there is one, and how many were run."""
    with contextlib.closing(run_each(plans, workers=workers)) as results:
        for used, result in enumerate(results, 1):
            if kind in result.kinds:
                return result, used
    return None, len(plans)


def _reduced(items: Sequence[Any]) -> Iterator[tuple[Any, ...]]:
    """Yield the items without all, without each half, each quarter and so on, down to without each one."""
    size = len(items)
    while size:
        for start in range(0, len(items), size):
            yield (*items[:start], *items[start + size :])
        size //= 2


def _without_faults(plan: Plan) -> Iterator[Plan]:
    if plan.outage is not None:
        yield replace(plan, outage=None)
    for faults in _reduced(plan.faults):
        yield replace(plan, faults=faults)


def _without_clients(plan: Plan) -> Iterator[Plan]:
    for clients in _reduced(plan.clients):
        yield replace(plan, clients=clients)


def _with_fewer_steps(plan: Plan) -> Iterator[Plan]:
    if any(client.steps > 1 for client in plan.clients):
        yield replace(plan, clients=tuple(replace(each, steps=(each.steps + 1) // 2) for each in plan.clients))


def _without_features(plan: Plan) -> Iterator[Plan]:
    needed = {NEEDS[fault.kind] for fault in plan.faults if fault.kind in NEEDS}
    for features in _reduced(plan.features):
        if needed <= set(features):
            yield replace(plan, features=features)


def _without_limits(plan: Plan) -> Iterator[Plan]:
    if plan.limits:
        yield replace(plan, limits={})
