"""The figures of the cited works, drawn from our results, with what the cited work shows beside them."""

from __future__ import annotations

import base64
import io
import itertools
import statistics
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from causalcast.lab.errors import ResultsUnusableError
from causalcast.lab.estimate import NotMeasuredError, interval, matches, values_of
from causalcast.lab.experiment import QUANTILES, expected_of, tolerance_of
from causalcast.lab.tolerance import needs_expected

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

    from causalcast.lab.experiment import Experiment, Plot, Scalar
    from causalcast.lab.summary import Cell, Summary

_STYLE: Final[Any] = {"svg.hashsalt": "causalcast", "pdf.fonttype": 42}
"""Files repeat to the byte, and a PDF has no Type 3 font, which publishers refuse."""
_COLOURS: Final = ("#0072B2", "#D55E00", "#009E73", "#CC79A7", "#E69F00", "#56B4E9", "#000000")
"""Okabe and Ito's, which the colour-blind tell apart. Markers and dashes differ too, for print in grey."""
_COLUMN_INCHES: Final = (3.4, 2.4)
_MOST_INSIDE: Final = 6
"""Entries of a legend that fit inside a figure of one column."""


class Point(NamedTuple):
    """One cell in a plot: the mean over the seeds and half its confidence interval.

    In a cdf, `x` is a share of the values and `y` the quantile of that share.
    """

    x: float | str
    y: float
    half: float
    seeds: int


class Picture(NamedTuple):
    """A figure as a page takes it."""

    figure: str
    title: str
    uri: str
    """The image, as a `data:` address."""
    text: str
    """What the image shows, for whoever does not see it."""
    marked: bool
    """Whether it shows what the cited work says."""


def pictures(experiment: Experiment, summary: Summary) -> list[Picture]:
    """A picture for each plot for which there are results."""
    found = []
    for plot in experiment.plots:
        lines = lines_of(plot, summary)
        if lines:
            found.append(_picture(plot, lines, list(marks_of(plot, experiment))))
    return found


def lines_of(plot: Plot, summary: Summary) -> dict[str, list[Point]]:
    """The points of each line, by its label."""
    lines: dict[str, list[Point]] = {}
    cells = [cell for cell in summary.cells if matches(cell.parameters, plot.where)]
    series = _series(plot, cells)
    for cell in cells:
        places = QUANTILES if plot.kind == "cdf" else {plot.statistic: cell.parameters.get(plot.x)}
        for statistic, x in places.items():
            try:
                values = values_of(cell, plot.metric, statistic)
            except NotMeasuredError:
                continue
            scaled = [value * plot.scale for value in values if isinstance(value, int | float)]
            if scaled and x is not None:
                low, high = interval(scaled) or (0.0, 0.0)
                point = Point(x, statistics.fmean(scaled), (high - low) / 2, len(scaled))
                lines.setdefault(_label(plot, series, cell.parameters), []).append(point)
    if any(isinstance(point.x, str | bool) for points in lines.values() for point in points):
        return {label: [point._replace(x=str(point.x)) for point in points] for label, points in lines.items()}
    return {label: sorted(points) for label, points in lines.items()}


def _series(plot: Plot, cells: Sequence[Cell]) -> list[str]:
    """The parameters that name a line: those of the plot, and any without which two cells would share a point."""
    series = list(plot.series)

    def points(*more: str) -> int:
        return len({tuple(map(cell.parameters.get, (plot.x, *series, *more))) for cell in cells})

    for name in cells[0].parameters if cells else ():
        if points(name) > points():
            series.append(name)
    return series


def marks_of(plot: Plot, experiment: Experiment) -> Iterator[tuple[float, float, str]]:
    """What the cited work shows: what answers expect of a point that lies in the plot."""
    for answer in experiment.answers:
        for check in answer.checks:
            x = check.where.get(plot.x)
            same = (check.metric, check.statistic, check.over) == (plot.metric, plot.statistic, None)
            if not same or isinstance(x, bool | str | tuple) or x is None or not _compatible(check.where, plot.where):
                continue
            expected, tolerance = expected_of(check, answer), tolerance_of(check, answer)
            if isinstance(expected, int | float) and (needs_expected(tolerance) or check.expected is not None):
                yield (
                    x,
                    expected * plot.scale / check.scale,
                    answer.source or f"{answer.reference.system} ({answer.id})",
                )


def _compatible(one: dict[str, Any], other: dict[str, Any]) -> bool:
    for name in one.keys() & other.keys():
        first, second = (set(v) if isinstance(v, tuple) else {v} for v in (one[name], other[name]))
        if not first & second:
            return False
    return True


def _label(plot: Plot, series: Sequence[str], parameters: dict[str, Scalar]) -> str:
    def part(name: str, value: Scalar) -> str:
        texts = plot.legend.get(name, {})
        usual = value if isinstance(value, str) else f"{name.replace('_', ' ')} {value}"
        return texts.replace("{}", str(value)) if isinstance(texts, str) else texts.get(str(value), usual)

    return ", ".join(part(name, parameters[name]) for name in series)


def image(
    plot: Plot, lines: dict[str, list[Point]], marks: Sequence[tuple[float, float, str]], form: str, *, paper: bool
) -> bytes:
    """The figure as `svg` or `pdf`: for a `paper` as wide as one column, otherwise for a page on a screen."""
    import matplotlib as mpl  # noqa: PLC0415 - an optional dependency, and slow to import
    from matplotlib.figure import Figure  # noqa: PLC0415

    labels = [*lines, *dict.fromkeys(label for _, _, label in marks)]
    inside = paper and len(labels) <= _MOST_INSIDE if plot.legend_at == "best" else plot.legend_at != "outside"
    style = {"svg.fonttype": "path" if paper else "none", "font.size": 8 if paper else 10, "text.parse_math": plot.math}
    with mpl.rc_context(_STYLE | style):
        figure = Figure(figsize=_COLUMN_INCHES if paper and inside else (7.2, 4.2), layout="constrained")
        axes = figure.add_subplot()
        handles = _draw_lines(axes, plot, lines)
        named = any(isinstance(points[0].x, str) for points in lines.values())
        for label in labels[len(lines) :]:
            xs, ys = zip(*((str(x) if named else x, y) for x, y, its in marks if its == label), strict=True)
            colour = "black" if len(labels) == len(lines) + 1 else None
            handles += axes.plot(xs, ys, "*", markersize=11, fillstyle="none", markeredgewidth=0.7, color=colour)
        _draw_axes(axes, plot, sorted({point.x for points in lines.values() for point in points}))
        if any(labels) and plot.legend_at != "none":
            place: Any = {"loc": plot.legend_at} if inside else {"loc": "center left", "bbox_to_anchor": (1.0, 0.5)}
            texts = [label or "measured" for label in labels]
            axes.legend(handles, texts, fontsize="small", title=plot.legend_title or None, **place)
        content = io.BytesIO()
        try:
            figure.savefig(content, format=form, metadata={"Date" if form == "svg" else "CreationDate": None})
        except ValueError as error:  # Mathematics is parsed as it is drawn.
            raise ResultsUnusableError(
                f"figure {plot.figure} cannot be drawn: {' '.join(str(error).split())}"
            ) from None
    return content.getvalue()


def _draw_lines(axes: Any, plot: Plot, lines: dict[str, list[Point]]) -> list[Any]:
    handles = []
    looks = zip(*map(itertools.cycle, (_COLOURS, "os^Dv", ("-", "--", "-.", ":"))), strict=True)
    for points, (colour, marker, dashes) in zip(lines.values(), looks, strict=False):
        xs, ys, halves, _ = zip(*points, strict=True)
        look = {"color": colour, "linewidth": 1.1, "linestyle": "none" if isinstance(xs[0], str) else dashes}
        if plot.kind == "cdf":
            handles += axes.plot(ys, xs, **look)
            lows, highs = ([point.y + sign * point.half for point in points] for sign in (-1, 1))
            axes.fill_betweenx(xs, lows, highs, color=colour, alpha=0.2, linewidth=0)
        else:
            handles.append(axes.errorbar(xs, ys, yerr=halves, marker=marker, markersize=3, capsize=2, **look))
    return handles


def _draw_axes(axes: Any, plot: Plot, xs: Sequence[float | str]) -> None:
    from matplotlib.ticker import LogFormatter  # noqa: PLC0415 - see `image`

    metric, cdf = plot.label or plot.metric, plot.kind == "cdf"
    axes.set_xlabel(plot.x_label or (metric if cdf else plot.x.replace("_", " ")))
    axes.set_ylabel(plot.y_label or ("cumulative share" if cdf else metric))
    axes.grid(visible=True, alpha=0.3)
    log_x = plot.log_x and not isinstance(xs[0], str)
    for axis, scale, wanted in ((axes.xaxis, axes.set_xscale, log_x), (axes.yaxis, axes.set_yscale, plot.log_y)):
        if wanted:
            scale("log")
            axis.set_major_formatter("{x:g}")
            axis.set_minor_formatter(LogFormatter())
    if log_x and not cdf:
        axes.set_xticks(xs)
        axes.set_xticks([], minor=True)
    elif all(isinstance(x, int) for x in xs):
        axes.locator_params(axis="x", integer=True)


def _picture(plot: Plot, lines: dict[str, list[Point]], marks: list[tuple[float, float, str]]) -> Picture:
    uri = "data:image/svg+xml;base64," + base64.b64encode(image(plot, lines, marks, "svg", paper=False)).decode()
    shown = [
        f"{label or 'measured'}: " + ", ".join(f"{point.x} → {point.y:.3g}" for point in line)
        for label, line in lines.items()
    ]
    shown += [f"published, {label}: {x:g} → {y:.3g}" for x, y, label in marks]
    return Picture(plot.figure, plot.title, uri, "; ".join(shown), bool(marks))
