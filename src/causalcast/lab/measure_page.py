"""The page of `causalcast measure` and of the demonstration: a chart and a table for each metric, in one file."""

import base64
import math
from collections.abc import Collection, Mapping, Sequence
from importlib.resources import files
from typing import Any, Final, NamedTuple

from jinja2 import Environment, PackageLoader, StrictUndefined

from causalcast.lab.measuring import CURVE, FrameMetric, Measurement
from causalcast.lab.model import looks

MOST_SHOWN: Final = 60
"""A page shows so many groups of a metric, the first ones. The CSV files have all."""
SHOWN: Final = ("min", "p10", "median", "p90", "p99", "max", "mean")
"""The statistics that both a chart and its table show."""
_OVER_SEEDS: Final = ("seed_mean", "seed_low", "seed_high")
_MOST_STEPS: Final = 8
_WIDE_RANGE: Final = 100
"""Positive values whose ends differ by this factor get a logarithmic axis."""


class ShownGroup(NamedTuple):
    """One group of a metric, in the unit of the page. The chart and the table are both made of these."""

    label: str
    colour: str
    values: int
    seeds: int
    statistics: dict[str, float]
    curve: list[tuple[float, float]]
    """Values, each with the share of all values that do not exceed it."""


class Axis(NamedTuple):
    """An axis from its first tick to its last."""

    ticks: list[float]
    is_logarithmic: bool

    @classmethod
    def around(cls, low: float, high: float) -> Axis:
        """Return an axis with round ticks that has both values, and 0 unless it is logarithmic."""
        if low > 0 and high >= _WIDE_RANGE * low:
            powers = range(math.floor(math.log10(low)), math.ceil(math.log10(high)) + 1)
            return cls([10.0**power for power in powers], True)
        low = min(low, 0)
        high = max(high, 0) if high > low else low + 1
        least = (high - low) / _MOST_STEPS
        step = next(each for factor in (1, 2, 5, 10) if (each := factor * 10 ** math.floor(math.log10(least))) >= least)
        return cls([step * number for number in range(math.floor(low / step), math.ceil(high / step) + 1)], False)

    def place(self, value: float) -> float:
        """Return where a value lies, from 0 to 1. An interval that reaches beyond the axis ends with it."""
        ends = (self.ticks[0], self.ticks[-1])
        low, high, at = map(math.log if self.is_logarithmic else float, (*ends, min(max(value, ends[0]), ends[1])))
        return (at - low) / (high - low)


def figure(value: float) -> str:
    """A number with three significant digits, and without an exponent."""
    return f"{value:,.0f}" if abs(value) >= 100 else f"{float(f'{value:.3g}'):.6f}".rstrip("0").rstrip(".")


def label_of(row: Mapping[str, Any], by: Sequence[str]) -> str:
    """The name of a group. A text speaks for itself, and a number needs the name of its column."""
    return ", ".join(looks.setting_name(name, row[name]) for name in by) or "all"


def _environment() -> Environment:
    environment = Environment(
        loader=PackageLoader("causalcast.lab"),
        autoescape=True,
        undefined=StrictUndefined,
        trim_blocks=True,
        lstrip_blocks=True,
    )
    environment.filters["figure"] = figure
    return environment


def _groups(
    metric: FrameMetric, rows: Sequence[Mapping[str, Any]], by: Sequence[str], colours: Mapping[str, str]
) -> list[ShownGroup]:
    shares = {"min": 0.0, **CURVE, "p99": 0.99, "max": 1.0}
    return [
        ShownGroup(
            label_of(row, by),
            colours[label_of(row, by)],
            row["count"],
            row["seeds"],
            {name: row[name] * metric.scale for name in (*SHOWN, *_OVER_SEEDS) if row[name] is not None},
            [(row[name] * metric.scale, share) for name, share in shares.items()],
        )
        for row in rows[:MOST_SHOWN]
    ]


def _section(
    metric: FrameMetric, rows: Sequence[Mapping[str, Any]], by: Sequence[str], colours: Mapping[str, str]
) -> dict[str, Any]:
    """A metric's chart and table. The chart has a box for each group, and curves while each has a colour of its own."""
    groups = _groups(metric, rows, by, colours)
    shown = {"metric": metric, "groups": groups, "has_seeds": any(group.seeds > 1 for group in groups)}
    low = min(group.statistics["min"] for group in groups)
    axis = Axis.around(low, max(max(group.statistics.values()) for group in groups))
    varies = any(group.statistics["min"] < group.statistics["max"] for group in groups)
    has_curves = varies and len({group.colour for group in groups}) == len(rows)
    chart = _environment().get_template("distribution.svg").render(shown, axis=axis, has_curves=has_curves)
    return shown | {"chart": _uri(chart.encode()), "more": len(rows) - len(groups)}


def _uri(svg: bytes) -> str:
    return "data:image/svg+xml;base64," + base64.b64encode(svg).decode()


def to_html(
    title: str,
    found: Measurement,
    notes: Sequence[str] = (),
    leads: Mapping[str, Sequence[Sequence[str]]] | None = None,
    failures: Collection[str] = (),
) -> str:
    """The page. It begins with the paragraphs `notes`, and the tables `leads` by caption, each with headings first.

    A cell of those tables whose text is in `failures` stands out.
    """
    groups = {
        label_of(row, found.by): {name: row[name] for name in found.by}
        for rows in found.tables.values()
        for row in rows
    }
    colours = dict(zip(groups, looks.colours(list(groups.values())), strict=True))
    return (
        _environment()
        .get_template("measure.html")
        .render(
            title=title,
            notes=[*notes, *found.order, *found.notes],
            leads=leads or {},
            failures=failures,
            sections=[_section(metric, rows, found.by, colours) for metric, rows in found.tables.items()],
            statistics=SHOWN,
            figures=[(plot, _uri(svg)) for plot, svg in found.figures],
            missing=found.missing,
            style=files("causalcast.lab").joinpath("templates/compare.css").read_text(encoding="utf-8"),
        )
    )
