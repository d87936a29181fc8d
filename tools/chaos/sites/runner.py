"""This module runs a plan, in a forked process of its own, and collects its result."""

import asyncio
import contextlib
import logging
import time
import traceback
from collections.abc import Callable, Generator, Iterable, Iterator
from typing import Final, NamedTuple

from causalcast.testing import Cluster
from causalcast.testing.site import import_store
from chaos.forking import run_forked
from chaos.sites.ledger import Failure, Ledger
from chaos.sites.oracle import real_redis
from chaos.sites.plan import FIXED_LIMITS, LIMITS, Plan
from chaos.sites.rare_paths import count_rare_paths
from chaos.sites.real import RealWorld
from chaos.sites.run import run
from chaos.sites.virtual import TIME_OF_DAY, VirtualWorld
from chaos.sites.world import World
from harness.limits import set_limits_by_path

RUN_S: Final = 900.0
"""A run that is not over after so many of its own seconds has failed."""
UNCAUGHT_EXCEPTIONS: Final = 50
"""With more of these, a run has no result."""


class Result(NamedTuple):
    """The outcome of one run."""

    plan: Plan
    failures: list[Failure]
    timeline: list[tuple[float, str]]
    """What was done to the store."""
    log: list[tuple[float, str]]
    """What the sites have logged."""
    counts: dict[str, int]
    digest: str
    """Of all bytes that were sent, with their times; empty for real processes."""
    cpu_s: float

    @property
    def kinds(self) -> set[str]:
        """The kinds of its failures."""
        return {failure.kind for failure in self.failures}


def simulate(plan: Plan) -> Result:
    """Run a plan on virtual machines. This changes the limits of this process for good."""
    began = time.process_time()
    set_limits_by_path(FIXED_LIMITS | plan.limits)
    logger = logging.getLogger("causalcast")
    logger.setLevel(logging.INFO)
    logger.handlers = [logging.NullHandler()]
    logger.propagate = False
    with real_redis() as redis, Cluster(plan.seed, time_of_day=TIME_OF_DAY) as cluster:
        world = VirtualWorld(cluster, plan)
        ledger = Ledger(plan, world.now)
        count_rare_paths(ledger.counts)
        with _noting_exceptions(ledger):
            cluster.run(run(world, ledger, redis), RUN_S)
        for _ in range(UNCAUGHT_EXCEPTIONS):
            with _noting_exceptions(ledger):  # each call raises one that a site has left
                cluster.run(asyncio.sleep(0))
        return _result(world, ledger, world.digest.hexdigest()[:16], time.process_time() - began)


def run_for_real(plan: Plan) -> Result:
    """Run a plan on processes of this machine."""

    async def main() -> Result:
        async with RealWorld(plan) as world:
            ledger = Ledger(plan, world.now)
            with _noting_exceptions(ledger):
                await asyncio.wait_for(run(world, ledger, redis), RUN_S)
            return _result(world, ledger, "", time.process_time())

    with real_redis() as redis:
        return asyncio.run(main())


def run_each(plans: Iterable[Plan], how: Callable[[Plan], Result] = simulate, workers: int = 1) -> Generator[Result]:
    """Run plans in child processes, `workers` at a time, and yield their results as they come."""
    # Once, and not in every child.
    import_store()
    set_limits_by_path(dict.fromkeys((*LIMITS, *FIXED_LIMITS), 0), assign=lambda *_: None)
    return run_forked(
        plans, how, workers, lambda plan, why: Result(plan, [Failure("no result", why)], [], [], {}, "", 0)
    )


@contextlib.contextmanager
def _noting_exceptions(ledger: Ledger) -> Iterator[None]:
    try:
        yield
    except Exception as error:
        ledger.fail("exception", "".join(traceback.format_exception(error, limit=-6)))


def _result(world: World, ledger: Ledger, digest: str, cpu_s: float) -> Result:
    log = [(at, f"{site}: {text}") for site in ledger.plan.sites for at, text in world.log(site)]
    counts = {**ledger.counts, "seconds": round(world.now())}
    return Result(ledger.plan, ledger.failures, ledger.timeline, sorted(log), counts, digest, cpu_s)
