"""Steps of a world of TCB while its network is partitioned."""

from collections.abc import Collection
from typing import Any

from causalcast.simulation.world.steps import Receive
from causalcast.simulation.world.world import World


def member(run: World, name: str) -> Any:
    return run.processes[name].membership  # type: ignore[attr-defined]


def settle_apart(run: World, side: Collection[str]) -> None:
    """Run to rest while nothing passes between `side` and the others."""
    while steps := [
        step
        for step in run.enabled(fifo=True)
        if not isinstance(step, Receive) or (step.sender in side) == (step.receiver in side)
    ]:
        run.do(steps[0])


def vote_apart(run: World, side: set[str]) -> None:
    settle_apart(run, side)
    for name in sorted(set(run.roster) - run.absent):
        member(run, name).joins.join_without_majority()
        member(run, name).vote(other for other in run.roster if (other in side) != (name in side))
    settle_apart(run, side)
