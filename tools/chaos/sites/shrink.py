"""This module cuts a failing plan down to few faults, clients and requests, see `chaos.shrinking`."""

from collections.abc import Iterator

from msgspec.structs import replace

from chaos.shrinking import MAX_RUNS, reduced, shrunk
from chaos.sites.plan import NEEDS, Plan
from chaos.sites.runner import Result, run_each


def shrink(failed: Result, kind: str, workers: int, max_runs: int = MAX_RUNS) -> Result:
    """Return the result of the smallest plan found that fails with `kind`, after at most `max_runs` runs."""
    smaller_plans = _without_faults, _without_clients, _with_fewer_steps, _without_features, _without_limits
    return shrunk(failed, kind, smaller_plans, lambda plans: run_each(plans, workers=workers), max_runs)


def _without_faults(plan: Plan) -> Iterator[Plan]:
    if plan.outage is not None:
        yield replace(plan, outage=None)
    for faults in reduced(plan.faults):
        yield replace(plan, faults=faults)


def _without_clients(plan: Plan) -> Iterator[Plan]:
    for clients in reduced(plan.clients):
        yield replace(plan, clients=clients)


def _with_fewer_steps(plan: Plan) -> Iterator[Plan]:
    if any(client.steps > 1 for client in plan.clients):
        yield replace(plan, clients=tuple(replace(each, steps=(each.steps + 1) // 2) for each in plan.clients))


def _without_features(plan: Plan) -> Iterator[Plan]:
    needed = {NEEDS[fault.kind] for fault in plan.faults if fault.kind in NEEDS}
    for features in reduced(plan.features):
        if needed <= set(features):
            yield replace(plan, features=features)


def _without_limits(plan: Plan) -> Iterator[Plan]:
    if plan.limits:
        yield replace(plan, limits={})
