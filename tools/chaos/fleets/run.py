"""This module plays days, each in a process of its own, and adds the verdicts on their costs."""

import contextlib
import resource
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Final, NamedTuple

from chaos.fleets import growth
from chaos.fleets.days import DAYS
from chaos.fleets.fleet import DayFailedError, Fleet
from chaos.fleets.world import FleetWorld
from chaos.forking import run_forked
from chaos.groups.plan import FIXED_LIMITS, OVERLAYS, Plan
from chaos.groups.run import Result, run_world
from harness.limits import set_limits_by_path

LARGE_SIZES: Final = {
    "tcb-dynamic": 100,
    "pc": 500,
    "cptcast": 500,
    "vcube-ps": 128,
    "locamu": 500,
    "locamu(routed=true)": 500,
}
FILE_SIZES: Final = ("runtime.limits.TAIL_BYTES", "runtime.journal.writer.KEPT_BYTES")
"""The only limits that differ from the defaults. They size a journal's files, which a simulated sync reads whole."""
LONGEST_DAY_S: Final = 6 * 3600
CPU_S: Final = 1800
"""A day that takes more of the processor's time has failed."""

KNOWN_FAULTS: Final[dict[tuple[str, str], str]] = {}
"""By stack and day, the kind of failure that it shows until the product is fixed. A mark that does not hold fails."""


class Trial(NamedTuple):
    """One day of one fleet."""

    stack: str
    day: str
    size: int
    seed: int

    @property
    def system(self) -> str:
        """The name of the stack without its parameters."""
        return self.stack.partition("(")[0]


def trials_of(stacks: Iterable[str], days: Sequence[str], size: int | str | None, seeds: Sequence[int]) -> list[Trial]:
    """Return each day on each stack to which it applies. `size` is a number, "large", or `None` for the day's own."""
    asked = (Trial(stack, day, _members(stack, day, size), seed) for stack in stacks for day in days for seed in seeds)
    return [trial for trial in asked if trial.system in DAYS[trial.day].systems]


def _members(stack: str, day: str, size: int | str | None) -> int:
    if isinstance(size, str):
        return DAYS[day].large_size or LARGE_SIZES[stack]
    return size or DAYS[day].size


def play(trial: Trial) -> Result:
    """Play a day, and judge its costs. A day whose costs are compared plays its control too."""
    result = _play_alone(trial)
    if result.failures:
        return result
    if trial.day == "quiet-topics":
        excesses = growth.with_topics(result.counts)
    elif trial.day in ("costs", "a-year-of-members"):
        size = trial.size // growth.SIZE_RATIO if trial.day == "costs" else trial.size
        control = _play_alone(trial._replace(day="costs", size=size))
        if control.failures:
            return control
        result = result._replace(cpu_s=result.cpu_s + control.cpu_s)
        result.counts.update({f"{name} in the control": control.counts[name] for name in growth.COSTS})
        if trial.day == "costs":
            excesses = growth.with_size(trial.system, control.counts, size, result.counts, trial.size)
        else:
            excesses = growth.with_age(control.counts, result.counts)
    else:
        return result
    if text := "; ".join(excesses):
        result.failures["growth"] = text
    return result


def _play_alone(trial: Trial) -> Result:
    day = DAYS[trial.day]
    has_state = trial.system in OVERLAYS and (day.has_journals or day.has_state)

    async def playing(world: FleetWorld) -> None:
        fleet = Fleet(world, trial.size, has_journals=day.has_journals)
        try:
            with contextlib.suppress(DayFailedError):
                await day.play(fleet)
                await fleet.judge()
        finally:
            fleet.end()

    plan = Plan(trial.seed, trial.stack, (), has_state=has_state, keeps_topics=True)
    return run_world(plan, FleetWorld, playing, LONGEST_DAY_S)


def play_each(
    trials: Iterable[Trial], workers: int, how: Callable[[Trial], Result] = play
) -> Iterator[tuple[Trial, Result]]:
    """Play days in child processes, `workers` at a time, and yield them as they end. This changes limits for good."""
    set_limits_by_path({name: FIXED_LIMITS[name] for name in FILE_SIZES})
    # The journals of all members are open in one process.
    _, most_files = resource.getrlimit(resource.RLIMIT_NOFILE)
    with contextlib.suppress(ValueError):
        resource.setrlimit(resource.RLIMIT_NOFILE, (most_files, most_files))

    def crashed(trial: Trial, why: str) -> tuple[Trial, Result]:
        return trial, Result(Plan(trial.seed, trial.stack, ()), {"no result": why}, [], [], {}, 0)

    return run_forked(trials, lambda trial: (trial, how(trial)), workers, crashed, CPU_S)
