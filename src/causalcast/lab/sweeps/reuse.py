"""Cells of a kept summary that stand in for runs, so that a sweep with an added stack need run only that stack."""

from collections.abc import Sequence

from causalcast.lab.experiment import Experiment, load
from causalcast.lab.sweeps import code, grid
from causalcast.lab.sweeps.grid import LabRun
from causalcast.lab.sweeps.summary import Summary, SummaryCell, place_of


def objection(kept: Summary, file: str) -> str:
    """Return why `kept` is not what today's code gives for the experiment `file`, or nothing if it is."""
    if kept.failed or kept.older or kept.reused:
        return "is not of one whole sweep of today's model"
    if kept.version.partition("+")[2] != code.code_version().partition("+")[2]:
        return f"is of other code, {kept.version}"
    described = grid.runs(load(file), file, seeds=[1], all_probes=False, are_built=False)
    return "" if kept.digest == grid.experiment_digest(described) else "is of other settings"


def cells(kept: Summary, experiment: Experiment, runs: Sequence[LabRun], *, are_judged: bool) -> list[SummaryCell]:
    """Return the cells that a sweep of `runs` would give, or none if `kept` lacks a run, statistic or verdict."""
    seeds_by_place: dict[bytes, list[int]] = {}
    for run in runs:
        seeds_by_place.setdefault(place_of(run.parameters), []).append(run.seed)
    by_place = {place_of(cell.parameters): cell for cell in kept.cells}
    asked = [(metric, each) for metric, statistics in experiment.statistics.items() for each in statistics]
    found = []
    for place, seeds in seeds_by_place.items():
        cell = by_place.get(place)
        if cell is None or any(statistic not in cell.measured.get(metric, ()) for metric, statistic in asked):
            return []
        own_seeds = kept.seeds[: experiment.repetitions_of(cell.parameters)]
        if not set(seeds) <= set(cell.verdicts if are_judged else own_seeds):
            return []
        positions = [own_seeds.index(seed) for seed in seeds]
        measured = {
            metric: {statistic: tuple(values[at] for at in positions) for statistic, values in statistics.items()}
            for metric, statistics in cell.measured.items()
        }
        verdicts = {seed: cell.verdicts[seed] for seed in seeds if are_judged}
        found.append(SummaryCell(cell.parameters, measured, verdicts, cell.has_faults, cell.lacks_joins))
    return found
