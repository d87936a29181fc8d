"""The overview of a sweep in words and readable units, as the command prints it and as an export has it."""

import math
from collections.abc import Iterator, Mapping, Sequence
from typing import Final, NamedTuple

from causalcast.lab.model.looks import setting_name
from causalcast.lab.sweeps.judge import PASS
from causalcast.lab.verdicts.overview import Overview, ProtocolRow
from causalcast.lab.verdicts.ratios import Ratio

ALIKE: Final = "≈"
"""The mark of a ratio whose interval includes 1."""
RATIO: Final = "ratio"
_HEADS: Final = {
    "reach_percent": "reach",
    "unsent_rows": "unsent",
    "response_time_ns": "response",
    "latency_ns": "latency",
    "delivery_bytes": "bytes",
}
_MEANINGS: Final = {
    "reach_percent": "Reach is the {} share of its audience that a sent message reaches",
    "unsent_rows": "Unsent are the rows of the workload that were never sent",
    "response_time_ns": "Response is the {} time from when a row was due to its delivery",
    "latency_ns": "Latency is the {} time from a broadcast to its delivery",
    "delivery_bytes": "Bytes are those on the wire for each delivery",
}
_UNITS: Final = {"ns": ("ns", "µs", "ms", "s"), "B": ("B", "kB", "MB", "GB")}
_MOST_DECIMALS: Final = 4


class TextTable(NamedTuple):
    """A table whose cells are text."""

    heads: list[str]
    sections: dict[str, list[list[str]]]
    """The rows under each heading. The only section of a table has an empty heading."""
    notes: list[str]


def readable(value: float, unit: str) -> str:
    """Return a value with three significant digits. A time or a size gets the unit that suits it."""
    if unit == "%":  # A loss must not be rounded to a reach of 100 %.
        return f"{math.floor(value * 100 + 1e-6) / 100:g} %" if value >= 1 else f"{value:.2g} %"
    units = list(_UNITS.get(unit, [""]))
    while len(units) > 1 and abs(float(f"{value:.3g}")) >= 1000:
        value /= 1000
        del units[0]
    digits = f"{value:,.0f}" if abs(value) >= 99.95 or value.is_integer() else f"{value:#.3g}"
    return f"{digits} {units[0]}".strip()


def ratio_text(ratio: Ratio | None) -> str:
    """Return a ratio with its interval, and with enough decimals to show on which side of 1 that lies."""
    if ratio is None:
        return "-"
    if ratio.interval is None:
        return _factor(ratio.value, 2)
    decimals = 2
    while ratio.is_significant and decimals < _MOST_DECIMALS and 1 in {round(end, decimals) for end in ratio.interval}:
        decimals += 1
    value, low, high = (_factor(each, decimals) for each in (ratio.value, *ratio.interval))
    return f"{value} [{low}, {high}]{'' if ratio.is_significant else f' {ALIKE}'}"


def _factor(value: float, decimals: int) -> str:
    """Return a factor with so many decimals if it is near 1, and otherwise with its leading digits."""
    if value < 0.1:
        return f"{value:.2g}"
    return f"{value:.{decimals}f}" if value < 10 else readable(value, "")


def table_of(overview: Overview, names: Mapping[str, str]) -> TextTable:
    """Return the table of an overview that has rows. See `Summary.names`."""
    statistics = {metric: figure.statistic for row in overview.rows for metric, figure in row.figures.items()}
    metrics = [metric for metric in _HEADS if metric in statistics]
    # A sweep over workloads may have a response time in some settings only.
    if not any("latency_ns" in row.figures and "response_time_ns" not in row.figures for row in overview.rows):
        metrics = [metric for metric in metrics if metric != "latency_ns"]
    compared = {metric for row in overview.rows for metric, figure in row.figures.items() if figure.ratio}
    heads = ["protocol", "verdict"]
    for metric in metrics:
        heads += [_HEADS[metric], *[RATIO] * (metric in compared)]
    sections: dict[str, list[list[str]]] = {}
    for row in overview.rows:
        cells = [row.name, _verdict(row.verdicts)]
        for metric in metrics:
            figure = row.figures.get(metric)
            cells.append(_value(row, metric))
            if metric in compared:
                cells.append("baseline" if row.is_baseline else ratio_text(figure.ratio if figure else None))
        sections.setdefault(row.setting, []).append(cells)
    meanings = (f"{_MEANINGS[each].format(statistics[each].replace('p50', 'median'))} ({each})." for each in metrics)
    notes = [*meanings, "Each figure is the mean over the seeds.", *_of_ratios(overview, metrics, names)]
    return TextTable(heads, sections, notes)


def _value(row: ProtocolRow, metric: str) -> str:
    if (figure := row.figures.get(metric)) is None:
        return "-"
    text = readable(figure.mean, {"percent": "%", "ns": "ns", "bytes": "B"}.get(metric.rpartition("_")[2], ""))
    if metric == "unsent_rows" and figure.mean:
        return f"{text} ({readable(row.figures['unsent_percent'].mean, '%')})"
    return text


def _verdict(runs: Mapping[str, int]) -> str:
    """Return `pass` if all runs have passed, or else each other verdict with its share of the runs, as `lost 2/5`."""
    others = [f"{verdict} {number}/{sum(runs.values())}" for verdict, number in runs.items() if verdict != PASS]
    return "; ".join(others) or (PASS if runs else "not judged")


def _of_ratios(overview: Overview, metrics: Sequence[str], names: Mapping[str, str]) -> Iterator[str]:
    figures = (row.figures[metric] for row in overview.rows for metric in metrics if metric in row.figures)
    ratios = [figure.ratio for figure in figures if figure.ratio]
    for parameter, value in overview.baseline.items():
        baseline = setting_name(parameter, value, names)
        if not any(row.is_baseline for row in overview.rows):
            yield f"There are no ratios, since these results lack the baseline {baseline}."
        elif any(ratio.interval for ratio in ratios):
            yield f"A ratio is the geometric mean of each seed's ratio to {baseline}, with its 95 % interval."
        if any(ratio.interval and not ratio.is_significant for ratio in ratios):
            yield f"{ALIKE} The seeds cannot tell this figure from that of {baseline}."
        if any(ratio.interval is None for ratio in ratios):
            yield f"A ratio to {baseline} without an interval is of one seed, which cannot tell two protocols apart."
