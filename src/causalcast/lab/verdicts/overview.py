"""The answer of a sweep: a row for each protocol in each setting, with its main figures and their ratios."""

from collections import Counter
from collections.abc import Mapping, Sequence
from statistics import fmean

import msgspec

from causalcast.lab.experiment import Experiment, Scalar
from causalcast.lab.metrics.unsent import Unsent
from causalcast.lab.model.looks import setting_name, system_name
from causalcast.lab.sweeps.lint import PARAMETER
from causalcast.lab.sweeps.summary import MAIN_FIGURES, Number, Summary, SummaryCell, place_of
from causalcast.lab.verdicts.ratios import Ratio, bases_of, paired_ratio, settings_of


class MainFigure(msgspec.Struct, frozen=True):
    """One statistic of one metric in one row."""

    statistic: str
    mean: float
    """Over the seeds, in the unit of the metric."""
    ratio: Ratio | None
    """To the baseline in the same setting. Only times and bytes have one."""


class ProtocolRow(msgspec.Struct, frozen=True):
    """One protocol in one setting."""

    parameters: dict[str, Scalar]
    setting: str
    """What tells the setting from the others, in words."""
    name: str
    is_baseline: bool
    verdicts: dict[str, int]
    """The number of runs with each verdict."""
    figures: dict[str, MainFigure]
    """By metric."""


class Overview(msgspec.Struct, frozen=True):
    """The rows of a sweep, setting by setting. There are none if it has measured no main figure."""

    baseline: dict[str, Scalar]
    """The parameter that is compared and its baseline value; empty if the sweep has one protocol."""
    rows: tuple[ProtocolRow, ...]


def overview_of(experiment: Experiment, summary: Summary) -> Overview:
    """Return the overview of a sweep."""
    cells = summary.cells
    baseline = baseline_of(experiment, summary)
    compared = next(iter(baseline), "")
    bases = bases_of(cells, baseline) if baseline else {}
    shown = _shown(cells)
    rows: dict[str, list[ProtocolRow]] = {}
    for cell, setting in zip(cells, _in_words(settings_of(cells, compared)), strict=True) if shown else ():
        base = bases.get(place_of(cell.parameters))
        figures = {metric: _figure(cell, base, metric, statistic) for metric, statistic in shown.items()}
        row = ProtocolRow(
            cell.parameters,
            setting,
            _name(experiment, summary, cell, compared),
            base is cell,
            dict(Counter(cell.verdicts.values())),
            {metric: figure for metric, figure in figures.items() if figure},
        )
        rows.setdefault(setting, []).append(row)
    return Overview(baseline, tuple(row for group in rows.values() for row in group))


def baseline_of(experiment: Experiment, summary: Summary) -> dict[str, Scalar]:
    """Return the experiment's `baseline`, or else the first of several protocols."""
    for name in (*experiment.baseline, *PARAMETER.findall(str(experiment.run.get("stack")))):
        values = list(dict.fromkeys(cell.parameters[name] for cell in summary.cells if name in cell.parameters))
        if len(values) > 1:
            return {name: experiment.baseline.get(name, values[0])}
    return {}


def numbers_of(values: Sequence[Number]) -> list[float]:
    """Return the values of those seeds that have a number."""
    return [value for value in values if isinstance(value, int | float)]


def _shown(cells: Sequence[SummaryCell]) -> dict[str, str]:
    """Return the statistic of each main figure that the cells have. An old summary of a `cdf` has no mean."""
    found: dict[str, str] = {}
    for metric, statistic in (*MAIN_FIGURES.items(), *((each.name, "value") for each in Unsent.metrics)):
        for kept in (statistic, "median", "p50"):
            if any(numbers_of(cell.measured.get(metric, {}).get(kept, ())) for cell in cells):
                found.setdefault(metric, kept)
    return found if found.keys() & MAIN_FIGURES else {}


def _figure(cell: SummaryCell, base: SummaryCell | None, metric: str, statistic: str) -> MainFigure | None:
    values = cell.measured.get(metric, {}).get(statistic, ())
    if not (numbers := numbers_of(values)):
        return None
    has_ratio = base is not cell and metric.endswith(("_ns", "_bytes"))
    bases = base.measured.get(metric, {}).get(statistic, ()) if base and has_ratio else ()
    return MainFigure(statistic, fmean(numbers), paired_ratio(values, bases))


def _name(experiment: Experiment, summary: Summary, cell: SummaryCell, compared: str) -> str:
    if compared:
        return setting_name(compared, cell.parameters[compared], summary.names)
    stack = PARAMETER.sub(lambda name: str(cell.parameters.get(name[1], name[0])), str(experiment.run.get("stack", "")))
    return system_name(stack, summary.names)


def _in_words(settings: Sequence[Mapping[str, Scalar]]) -> list[str]:
    """Name each setting by as few of its parameters as tell it from the others."""

    def count(*names: str) -> int:
        return len({repr([setting[name] for name in names]) for setting in settings})

    telling: list[str] = []
    for name in settings[0] if settings else ():
        if count(*telling, name) > count(*telling):
            telling.append(name)
    return [", ".join(f"{name} {setting[name]}" for name in telling) for setting in settings]
