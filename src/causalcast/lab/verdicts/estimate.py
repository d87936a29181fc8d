"""From a summary to one number with its confidence interval: selecting cells, comparing them, folding them."""

import itertools
import re
import statistics
from collections.abc import Callable, Sequence
from math import sqrt
from typing import Final, NamedTuple

from causalcast.lab.experiment import Check, matches
from causalcast.lab.metrics import PROBES
from causalcast.lab.metrics.unsent import Unsent
from causalcast.lab.sweeps.summary import Number, Summary, SummaryCell

_STUDENT: Final = (
    12.706, 4.303, 3.182, 2.776, 2.571, 2.447, 2.365, 2.306, 2.262, 2.228,
    2.201, 2.179, 2.160, 2.145, 2.131, 2.120, 2.110, 2.101, 2.093, 2.086,
    2.080, 2.074, 2.069, 2.064, 2.060, 2.056, 2.052, 2.048, 2.045, 2.042,
)  # fmt: skip
"""Student's t at 97.5 % for 1 to 30 degrees of freedom."""
_NORMAL: Final = 1.960
WHOLE_PERCENT: Final = 100.0
_METRICS: Final = (*(metric for probe in PROBES.values() for metric in probe.metrics), *Unsent.metrics)
_UNITS: Final = {metric.name.partition(".")[0]: metric.unit for metric in _METRICS}
"""The unit of each metric of the library, or of its family."""
_SIGNED: Final = frozenset({"rmr", "rmr_acknowledged"})
"""The library's metrics that are differences: the copies sent, less those needed."""
_TIME_OR_SIZE: Final = re.compile(r"(?:.*_)?(?:ns|us|ms|s|seconds|bytes)")


class NotMeasuredError(ValueError):
    """The summary holds nothing that would decide this."""


class Estimate(NamedTuple):
    """What the repetitions say of one number, or one text."""

    value: float | str
    interval: tuple[float, float] | None
    """At 95 %, from the spread over the seeds; `None` of a text, or with one seed."""
    each: tuple[float | str, ...]
    """The value of each seed's run."""


def estimate(check: Check, summary: Summary) -> Estimate:
    """What `check` measures. Raises `NotMeasuredError`."""
    selected = [cell for cell in summary.cells if matches(cell.parameters, check.where)]
    if not selected:
        raise NotMeasuredError("the results hold no such cell: run the experiment again")
    each = []
    # Cells may have fewer repetitions: the seeds count that all of them have.
    for of_seed in zip(*(_compared(check, cell, summary) for cell in selected), strict=False):
        values = [value for value in of_seed if value is not None]
        if not values:
            raise NotMeasuredError(f"{check.metric} did not occur in the cells chosen")
        each.append(_folded(check, values))
    if any(isinstance(value, str) for value in each):
        texts = sorted({str(value) for value in each})
        return Estimate(" or ".join(texts), None, tuple(each))
    numbers = [float(value) for value in each]
    is_plain = check.over is None and check.scale == 1 and check.fold in {None, "mean", "median", "min", "max"}
    if is_plain:
        around = interval_of(check.metric, check.statistic, numbers)
    elif (check.over is None or check.relation == "ratio") and _is_amount(check.metric, check.statistic):
        around = _interval_from_zero(numbers)
    else:
        around = interval(numbers)
    return Estimate(statistics.fmean(numbers), around, tuple(numbers))


def interval_of(metric: str, statistic: str, values: Sequence[float]) -> tuple[float, float] | None:
    """Return the `interval` of a statistic of a metric. That of an amount ends at 0, and that of a share also at 100 %.

    A share is a statistic such as `percent <=50`, a metric of the library in %, or one whose name ends in `percent`.
    For a difference between cells, which may be negative, take `interval`.
    """
    around = _interval_from_zero(values) if _is_amount(metric, statistic) else interval(values)
    has_percent = _UNITS.get(metric.partition(".")[0]) == "%" or metric.endswith("percent")
    is_in_percent = has_percent and not statistic.startswith(("sum", "count"))
    is_share = (is_in_percent or statistic.startswith("percent")) and all(0 <= each <= WHOLE_PERCENT for each in values)
    return (max(around[0], 0.0), min(around[1], WHOLE_PERCENT)) if around and is_share else around


def _is_amount(metric: str, statistic: str) -> bool:
    """Return whether this is a time, a size or a count. A user's metric says so by its name, as in `wait_ns`."""
    family = metric.partition(".")[0]
    is_known = family in _UNITS and family not in _SIGNED
    return is_known or statistic.startswith("count") or _TIME_OR_SIZE.fullmatch(family) is not None


def _interval_from_zero(values: Sequence[float]) -> tuple[float, float] | None:
    """Return the `interval`, cut off at 0 unless a negative value shows that the values are differences."""
    around = interval(values)
    return (max(around[0], 0.0), around[1]) if around and min(values) >= 0 else around


def interval(values: Sequence[float]) -> tuple[float, float] | None:
    """The mean's confidence interval after Student; `None` with fewer than two values."""
    freedom = len(values) - 1
    if freedom < 1:
        return None
    quantile = _STUDENT[freedom - 1] if freedom <= len(_STUDENT) else _student(freedom)
    mean = statistics.fmean(values)
    half = quantile * statistics.stdev(values) / sqrt(len(values))
    return mean - half, mean + half


def _student(freedom: int) -> float:
    """Student's t beyond the table, to three decimals, by its expansion around the normal quantile."""
    z = _NORMAL
    return z + (z**3 + z) / (4 * freedom) + (5 * z**5 + 16 * z**3 + 3 * z) / (96 * freedom**2)


def values_of(cell: SummaryCell, metric: str, statistic: str) -> tuple[Number, ...]:
    """Return the value of each seed's run. Raises `NotMeasuredError`."""
    found = cell.measured.get(metric, {}).get(statistic)
    if found is None:
        raise NotMeasuredError(f"the results lack {statistic!r} of {metric}: run the experiment again")
    return found


def base_of(check: Check, cell: SummaryCell, summary: Summary) -> tuple[Number, ...]:
    """For each seed, the value that `check` sets that of `cell` against. Raises `NotMeasuredError`."""
    assert check.over is not None
    parameters = cell.parameters | check.over.where
    other = next((each for each in summary.cells if each.parameters == parameters), None)
    if other is None:
        raise NotMeasuredError("the results lack a cell to compare with: run the experiment again")
    return values_of(other, check.over.metric or check.metric, check.over.statistic or check.statistic)


def _compared(check: Check, cell: SummaryCell, summary: Summary) -> list[Number]:
    values = values_of(cell, check.metric, check.statistic)
    if check.over is None or not any(isinstance(value, int | float) for value in values):
        return [value * check.scale if isinstance(value, int | float) else value for value in values]
    return [_related(check, *pair) for pair in zip(values, base_of(check, cell, summary), strict=False)]


def _related(check: Check, value: Number, base: Number) -> Number:
    if isinstance(value, str) or value is None:
        return value
    if base is None or isinstance(base, str):
        return None
    if check.relation == "difference":
        return (value - base) * check.scale
    if not base:
        return None
    ratio = value / base
    if check.relation == "ratio":
        return ratio * check.scale
    return 100 * (ratio - 1 if check.relation == "percent_more" else 1 - ratio)


def _folded(check: Check, values: Sequence[float | str]) -> float | str:
    if len(values) == 1 and check.fold not in {"spread", "rise", "fall"}:
        return values[0]
    if check.fold is None:
        raise NotMeasuredError(f"{len(values)} cells match, and the check does not say how to fold them")
    numbers = [float(value) for value in values]
    return _FOLDS[check.fold](numbers)


def _spread(values: Sequence[float]) -> float:
    """The range, as percent of the mean."""
    mean = statistics.fmean(values)
    return 100 * (max(values) - min(values)) / mean if mean else 0.0


def _steps(values: Sequence[float]) -> list[float]:
    """Each value over the one before it, in the order of the grid."""
    steps = [later / earlier for earlier, later in itertools.pairwise(values) if earlier]
    if not steps:
        raise NotMeasuredError("a trend needs at least two cells")
    return steps


_FOLDS: Final[dict[str, Callable[[Sequence[float]], float]]] = {
    "mean": statistics.fmean,
    "median": statistics.median,
    "min": min,
    "max": max,
    "sum": sum,
    "spread": _spread,
    "rise": lambda values: min(_steps(values)),
    "fall": lambda values: max(_steps(values)),
}
"""`rise` is the least step, at least 1 if values never fall; `fall` the greatest, at most 1 if they never rise."""
