"""What a figure or a command says of the audit's verdicts on the runs of a sweep.

A stack is wrong if it fails in a run without faults, or if it misorders messages or shares state in any run. It then
has a dagger in every figure. One that fails otherwise under faults has a double dagger, in the figures that show those
runs. Results without verdicts have only those of `order`.
"""

from collections.abc import Iterable, Mapping, Sequence
from typing import Final, NamedTuple

from causalcast.lab.model.looks import system_name
from causalcast.lab.sweeps.judge import FAILURES, INCONCLUSIVE, PASS, SHARED
from causalcast.lab.sweeps.summary import SummaryCell
from causalcast.lab.verdicts import order

WRONG: Final = "†"
FRAGILE: Final = "‡"
_UNEXCUSED: Final = ("misordered", SHARED)
"""The failures that no fault excuses. A protocol can always keep order by waiting."""


class JudgedRuns(NamedTuple):
    """The seed and the verdict of each run that speaks for or against one line of a figure."""

    without_faults: list[tuple[int, str]]
    with_faults: list[tuple[int, str]]

    @classmethod
    def of(cls, swept: Sequence[SummaryCell], shown: Sequence[SummaryCell]) -> JudgedRuns:
        """Take the runs without faults from all cells of a stack, and those with faults from the cells `shown`.

        If any run with faults shows the stack to be wrong, all of them count.
        """
        with_faults = _runs_of(swept, has_faults=True)
        if not _has_unexcused(with_faults):
            with_faults = _runs_of(shown, has_faults=True)
        return cls(_runs_of(swept, has_faults=False), with_faults)

    @property
    def mark(self) -> str:
        """What follows the line's name."""
        if _failed(self.without_faults) or _has_unexcused(self.with_faults):
            return f" {WRONG}"
        return f" {FRAGILE}" if _failed(self.with_faults) else ""


def _runs_of(cells: Sequence[SummaryCell], *, has_faults: bool) -> list[tuple[int, str]]:
    return [run for cell in cells if cell.has_faults == has_faults for run in cell.verdicts.items()]


def _has_unexcused(runs: Sequence[tuple[int, str]]) -> bool:
    return any(kind in verdict for _, verdict in runs for kind in _UNEXCUSED)


def _failed(runs: Sequence[tuple[int, str]]) -> list[tuple[int, str]]:
    return [(seed, verdict) for seed, verdict in runs if verdict not in {PASS, INCONCLUSIVE}]


def are_judged(cells: Iterable[SummaryCell]) -> bool:
    """Return whether the audit has judged the runs of these cells."""
    return any(cell.verdicts for cell in cells)


def by_stack(
    swept: Sequence[SummaryCell], shown: Sequence[SummaryCell], names: Mapping[str, str] | None = None
) -> dict[str, JudgedRuns]:
    """Return the runs of each value of the parameter `stack` that is `shown`, or all if there is no such parameter."""

    def of(stack: object, cells: Sequence[SummaryCell]) -> list[SummaryCell]:
        return [cell for cell in cells if cell.parameters.get("stack", "") == stack]

    stacks = dict.fromkeys(cell.parameters.get("stack", "") for cell in shown)
    texts = [system_name(str(each), names) for each in stacks]
    return {
        text if texts.count(text) == 1 else str(each): JudgedRuns.of(of(each, swept), of(each, shown))
        for text, each in zip(texts, stacks, strict=True)
    }


def of_sweep(cells: Sequence[SummaryCell], names: Mapping[str, str] | None = None) -> list[str]:
    """Return sentences on all runs of a sweep. See `Summary.names`."""
    if are_judged(cells):
        return sentences(by_stack(cells, cells, names))
    return order.sentences(order.by_stack(cells, names))


def sentences(lines: Mapping[str, JudgedRuns]) -> list[str]:
    """Return the verdicts in words, given the runs of each line by its name."""
    found = []
    passed = 0
    for name, judged in lines.items():
        subject = (name or "The protocol") + judged.mark
        for runs, setting in ((judged.without_faults, "without"), (judged.with_faults, "with")):
            if failed := _failed(runs):
                found.append(f"{subject} failed {len(failed)} of {len(runs)} runs {setting} faults: {_kinds(failed)}.")
        verdicts = [verdict for _, verdict in (*judged.without_faults, *judged.with_faults)]
        if INCONCLUSIVE in verdicts:
            found.append(f"{subject} could not be judged in {verdicts.count(INCONCLUSIVE)} of {len(verdicts)} runs.")
        elif not judged.mark:
            passed += len(verdicts)
    if passed:
        whose = " of the others" if found else ""
        found.append(f"Causal order held in {passed} of {passed} runs{whose}. They lost, repeated and altered nothing.")
    return found


def _kinds(failed: Sequence[tuple[int, str]]) -> str:
    """Name each kind of failure with a seed that repeats it, as in `messages lost (seed 1), misordered (seed 3)`."""
    seeds = {kind: [seed for seed, verdict in failed if kind in verdict] for kind in (*FAILURES, SHARED)}
    sharing = seeds.pop(SHARED)
    kinds = ", ".join(f"{kind} (seed {min(each)})" for kind, each in seeds.items() if each)
    parts = [f"messages {kinds}"] if kinds else []
    if sharing:
        parts.append(f"members shared state outside the network (seed {min(sharing)})")
    return "; ".join(parts)
