"""The simulators cut a failing plan down to its few necessary parts, keeping one kind of failure.

This is delta debugging (Zeller and Hildebrandt, 2002). Any change moves all later timing, so a failure that needs luck
shrinks less far than one that needs only its faults.
"""

import contextlib
from collections.abc import Callable, Generator, Iterable, Iterator, Sequence
from typing import Any, Final, Protocol

MAX_RUNS: Final = 150


class Outcome(Protocol):
    """What shrinking needs of the result of a run."""

    @property
    def plan(self) -> Any:
        """The plan that was run."""

    @property
    def kinds(self) -> set[str]:
        """The kinds of its failures."""


def shrunk[R: Outcome](
    failed: R,
    kind: str,
    simplifications: Sequence[Callable[[Any], Iterable[Any]]],
    run_each: Callable[[list[Any]], Generator[R]],
    max_runs: int = MAX_RUNS,
) -> R:
    """Return the result of the smallest plan found that fails with `kind`, after at most `max_runs` runs.

    Each of the `simplifications` yields plans that are smaller than the one that it is given.
    """
    runs = 0
    has_shrunk = True
    while has_shrunk:
        has_shrunk = False
        for smaller_plans in simplifications:
            while runs < max_runs:
                tried = list(smaller_plans(failed.plan))[: max_runs - runs]
                found, used = _first_failure(run_each(tried), kind)
                runs += used
                if found is None:
                    break
                failed = found
                has_shrunk = True
    return failed


def _first_failure[R: Outcome](results: Generator[R], kind: str) -> tuple[R | None, int]:
    """Return the first of `results` that fails with `kind`, if there is one, and how many plans were run."""
    used = 0
    with contextlib.closing(results):
        for used, result in enumerate(results, 1):
            if kind in result.kinds:
                return result, used
    return None, used


def reduced(items: Sequence[Any]) -> Iterator[tuple[Any, ...]]:
    """Yield the items without all, without each half, each quarter and so on, down to without each one."""
    size = len(items)
    while size:
        for start in range(0, len(items), size):
            yield (*items[:start], *items[start + size :])
        size //= 2
