"""The figures of the cited works, drawn from our results, with what the cited work shows beside them."""

from __future__ import annotations

import base64
import io
import itertools
import statistics
from math import floor, isfinite, log10
from typing import TYPE_CHECKING, Any, Final, NamedTuple

import msgspec

from causalcast.lab.errors import ResultsUnusableError
from causalcast.lab.experiment import QUANTILES, expected_of, matches, tolerance_of
from causalcast.lab.model.references import references
from causalcast.lab.model.tolerance import band, needs_expected
from causalcast.lab.verdicts.estimate import NotMeasuredError, base_of, estimate, interval, values_of

if TYPE_CHECKING:
    from collections.abc import Collection, Iterator, Mapping, Sequence

    from causalcast.lab.experiment import Check, Experiment, ExperimentAnswer, Plot, Scalar
    from causalcast.lab.sweeps.summary import Summary, SummaryCell

_STYLE: Final[Any] = {"svg.hashsalt": "causalcast", "pdf.fonttype": 42}
"""Files repeat to the byte, and a PDF has no Type 3 font, which publishers refuse."""
COLOURS: Final = ("#0072B2", "#D55E00", "#009E73", "#CC79A7", "#E69F00", "#56B4E9", "#000000")
"""Okabe and Ito's, which the colour-blind tell apart. Markers and dashes differ too, for print in grey."""
_COLUMN_INCHES: Final = (3.4, 2.4)
_BARS_WIDTH: Final = 0.8
"""The share of a bin that its bars fill."""
_MOST_INSIDE: Final = 6
"""Entries of a legend that fit inside a figure of one column."""
_VALUE: Final = "published"
_BOUND: Final = "published bound"
_RELATIVE: Final = "published, relative to ours"
"""Where a point would lie if it stood to our other point as the work says."""
_MARKERS: Final = {_VALUE: "*", _BOUND: "_", _RELATIVE: "P"}
_OURS: Final = {_VALUE: "expected by us", _BOUND: "our bound", _RELATIVE: "expected by us, relative to ours"}
"""The label of each kind of mark whose number the work does not print. We have calculated it, or read it into words."""
_OUR_MARKERS: Final = {_VALUE: "x", _BOUND: "1", _RELATIVE: "+"}
_OF_POINTS: Final = (None, "min", "max", "mean", "median")
"""The folds whose result is in the unit of a point."""


class Point(NamedTuple):
    """One cell in a plot: the mean over the seeds and half its confidence interval.

    In a cdf, `x` is a share of the values and `y` the quantile of that share.
    """

    x: float | str
    y: float
    half: float
    seeds: int


class PlotMark(NamedTuple):
    """What a cited work says of a point, or what we expect of it by the work's words."""

    x: Scalar
    y: float
    label: str
    line: str
    """The label of the line that the point is on."""
    marker: str
    answer: str

    @property
    def is_ours(self) -> bool:
        """Whether the number is our own, and not one that the work prints."""
        return self.label in _OURS.values()


class Picture(NamedTuple):
    """A figure as a page takes it."""

    figure: str
    title: str
    uri: str
    """The image, as a `data:` address."""
    text: str
    """What the image shows, for whoever does not see it."""
    answers: tuple[str, ...]
    """The reference values whose printed numbers are drawn in it."""
    missing: tuple[str, ...]
    """The lines that have no point, because their runs measured no such value."""
    derived: tuple[str, ...] = ()
    """The reference values for which numbers of our own are drawn."""


def pictures(experiment: Experiment, summary: Summary, base: Summary | None = None) -> list[Picture]:
    """A picture for each plot for which there are results. `base` has those of the experiment that it `extends`."""
    found = (picture_of(plot, experiment, summary, base) for plot in experiment.plots)
    return [each for each in found if each is not None]


def picture_of(plot: Plot, experiment: Experiment, summary: Summary, base: Summary | None = None) -> Picture | None:
    """Return the picture of one plot, or `None` if there are no results for it. See `pictures`."""
    lines = lines_of(plot, summary)
    if not lines:
        return None
    for label, points in lines_of(plot, base).items() if base is not None else ():
        lines[", ".join(filter(None, (label, experiment.base_label or experiment.extends)))] = points
    return _picture(plot, lines, list(marks_of(plot, experiment, summary)), _missing(plot, summary, lines))


def _missing(plot: Plot, summary: Summary, lines: Collection[str]) -> tuple[str, ...]:
    cells = [cell for cell in summary.cells if matches(cell.parameters, plot.where)]
    series = _series(plot, cells)
    labels = dict.fromkeys(_label(plot, series, cell.parameters) for cell in cells)
    return tuple(label for label in labels if label not in lines)


def lines_of(plot: Plot, summary: Summary) -> dict[str, list[Point]]:
    """The points of each line, by its label."""
    lines: dict[str, list[Point]] = {}
    cells = [cell for cell in summary.cells if matches(cell.parameters, plot.where)]
    series = _series(plot, cells)
    for cell in cells:
        for statistic, x in _positions(plot, cell).items():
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


def _positions(plot: Plot, cell: SummaryCell) -> Mapping[str, Scalar | None]:
    """The statistics of a cell that a plot shows, and the place of each along the horizontal axis."""
    if plot.kind == "histogram":
        return {each: each.partition(" ")[2].removeprefix("=").strip() or each for each in plot.bins}
    return QUANTILES if plot.kind == "cdf" else {plot.statistic: cell.parameters.get(plot.x)}


def _series(plot: Plot, cells: Sequence[SummaryCell]) -> list[str]:
    """The parameters that name a line: those of the plot, and any without which two cells would share a point."""
    series = list(plot.series)

    def points(*more: str) -> int:
        return len({tuple(map(cell.parameters.get, (plot.x, *series, *more))) for cell in cells})

    for name in cells[0].parameters if cells else ():
        if points(name) > points():
            series.append(name)
    return series


def marks_of(plot: Plot, experiment: Experiment, summary: Summary) -> Iterator[PlotMark]:
    """What the cited work says of the points of a plot: values, bounds, and ratios to other points."""
    cells = [cell for cell in summary.cells if matches(cell.parameters, plot.where)]
    cells = [cell for cell in cells if plot.bins or plot.x in cell.parameters]
    series = _series(plot, cells)
    rows = references()
    for each in plot.published if plot.x else ():
        for cell in (cell for cell in cells if matches(cell.parameters, each.where)):
            line = _label(plot, series, cell.parameters)
            label, marker = _look(_VALUE, is_printed=each.id not in rows or rows[each.id].prints(each.value))
            yield PlotMark(cell.parameters[plot.x], each.value, label, line, marker, each.id)
    for answer in experiment.answers:
        for check in answer.checks:
            if check.metric != plot.metric or check.statistic not in plot.statistics or check.fold not in _OF_POINTS:
                continue
            try:
                for cell, kind, y, number in _published(check, answer, cells, summary):
                    label, marker = _look(kind, is_printed=bool(answer.source) or answer.reference.prints(number))
                    line = _label(plot, series, cell.parameters)
                    x = _positions(plot, cell)[check.statistic]
                    assert x is not None
                    yield PlotMark(x, y * plot.scale, answer.source or label, line, marker, answer.id)
            except NotMeasuredError:
                continue


def _look(kind: str, *, is_printed: bool) -> tuple[str, str]:
    """The label and the marker of a mark."""
    return (kind, _MARKERS[kind]) if is_printed else (_OURS[kind], _OUR_MARKERS[kind])


def _published(
    check: Check, answer: ExperimentAnswer, cells: list[SummaryCell], summary: Summary
) -> Iterator[tuple[SummaryCell, str, float, float]]:
    """The cells that `check` speaks of, the kind of its statement, the value that this gives each, and its number."""
    cells = [cell for cell in cells if matches(cell.parameters, check.where)]
    expected = expected_of(check, answer)
    tolerance = tolerance_of(check, answer)
    if not needs_expected(tolerance):
        bounds = [each for each in band(tolerance, None) if isfinite(each) and check.over is None]
        yield from ((cell, _BOUND, bound / check.scale, bound) for cell in cells for bound in bounds)
        return
    if not isinstance(expected, int | float) or not cells:
        return
    if check.fold in {"min", "max"}:
        one = msgspec.structs.replace(check, fold=None)
        ours = [
            float(estimate(msgspec.structs.replace(one, where={**cell.parameters}), summary).value) for cell in cells
        ]
        cells = [cells[ours.index(min(ours) if check.fold == "min" else max(ours))]]
    for cell in cells:
        if check.over is None:
            yield cell, _VALUE, expected / check.scale, expected
        elif bases := [each for each in base_of(check, cell, summary) if isinstance(each, int | float)]:
            base = statistics.fmean(bases)
            value = {
                "ratio": base * expected / check.scale,
                "difference": base + expected / check.scale,
                "percent_more": base * (1 + expected / 100),
                "percent_less": base * (1 - expected / 100),
            }
            yield cell, _RELATIVE, value[check.relation], expected


def _label(plot: Plot, series: Sequence[str], parameters: dict[str, Scalar]) -> str:
    def part(name: str, value: Scalar) -> str:
        texts = plot.legend.get(name, {})
        usual = value if isinstance(value, str) else f"{name.replace('_', ' ')} {value}"
        return texts.replace("{}", str(value)) if isinstance(texts, str) else texts.get(str(value), usual)

    return ", ".join(part(name, parameters[name]) for name in series)


def image(plot: Plot, lines: dict[str, list[Point]], marks: Sequence[PlotMark], form: str, *, paper: bool) -> bytes:
    """The figure as `svg` or `pdf`: for a `paper` as wide as one column, otherwise for a page on a screen."""
    import matplotlib as mpl  # noqa: PLC0415 - an optional dependency, and slow to import
    from matplotlib.figure import Figure  # noqa: PLC0415

    labels = [*lines, *dict.fromkeys(mark.label for mark in marks)]
    inside = paper and len(labels) <= _MOST_INSIDE if plot.legend_at == "best" else plot.legend_at != "outside"
    style = {"svg.fonttype": "path" if paper else "none", "font.size": 8 if paper else 10, "text.parse_math": plot.math}
    with mpl.rc_context(_STYLE | style):
        figure = Figure(figsize=_COLUMN_INCHES if paper and inside else (7.2, 4.2), layout="constrained")
        axes = figure.add_subplot()
        if plot.kind == "histogram":
            handles, placed = _draw_bars(axes, lines, marks)
        else:
            handles = _draw_lines(axes, plot, lines)
            named = any(isinstance(points[0].x, str) for points in lines.values())
            placed = [mark._replace(x=str(mark.x)) if named else mark for mark in marks]
        handles += _draw_marks(axes, placed, () if plot.bins else lines)
        points = [point for line in lines.values() for point in line]
        _draw_axes(
            axes,
            plot,
            sorted({point.x for point in points}),
            [point.y for point in points] + [mark.y for mark in marks],
        )
        if any(labels) and plot.legend_at != "none":
            position: Any = {"loc": plot.legend_at} if inside else {"loc": "center left", "bbox_to_anchor": (1.0, 0.5)}
            texts = [label or "measured" for label in labels]
            axes.legend(handles, texts, fontsize="small", title=plot.legend_title or None, **position)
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
    looks = zip(*map(itertools.cycle, (COLOURS, "os^Dv", ("-", "--", "-.", ":"))), strict=True)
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


def _draw_bars(axes: Any, lines: dict[str, list[Point]], marks: Sequence[PlotMark]) -> tuple[list[Any], list[PlotMark]]:
    """Draw a group of bars for each bin. Returns the handles for the legend, and the marks moved to their bars."""
    bins = list(dict.fromkeys(str(point.x) for points in lines.values() for point in points))
    width = _BARS_WIDTH / len(lines)
    shifts = {label: (number - (len(lines) - 1) / 2) * width for number, label in enumerate(lines)}
    handles = []
    for (label, points), colour in zip(lines.items(), itertools.cycle(COLOURS), strict=False):
        xs, ys, halves, _ = zip(*points, strict=True)
        places = [bins.index(x) + shifts[label] for x in xs]
        handles.append(axes.bar(places, ys, width, yerr=halves, color=colour, error_kw={"linewidth": 0.8}))
    axes.set_xticks(range(len(bins)), bins, rotation=45, horizontalalignment="right")
    shown = (mark for mark in marks if mark.x in bins and mark.line in shifts)
    return handles, [mark._replace(x=bins.index(str(mark.x)) + shifts[mark.line]) for mark in shown]


def _draw_marks(axes: Any, marks: Sequence[PlotMark], lines: Collection[str]) -> list[Any]:
    """Draw each mark in the colour of its line, or else in black. Returns one for each label, for the legend."""
    colours = dict(zip(lines, itertools.cycle(COLOURS), strict=False))
    look = {"markersize": 11, "fillstyle": "none", "markeredgewidth": 0.9, "linestyle": "none"}
    for mark in marks:
        axes.plot([mark.x], [mark.y], marker=mark.marker, color=colours.get(mark.line, "black"), **look)
    markers = {mark.label: mark.marker for mark in marks}
    return [axes.plot([], [], marker=marker, color="black", **look)[0] for marker in markers.values()]


def _draw_axes(axes: Any, plot: Plot, xs: Sequence[float | str], ys: Sequence[float]) -> None:
    from matplotlib.ticker import LogFormatter  # noqa: PLC0415 - see `image`

    metric = plot.label or plot.metric
    cdf = plot.kind == "cdf"
    axes.set_xlabel(plot.x_label or (plot.x.replace("_", " ") if plot.x else metric))
    counted = plot.bins[0].partition(" ")[0] if plot.bins else "cumulative share"
    axes.set_ylabel(plot.y_label or (metric if plot.x else counted))
    axes.grid(visible=True, alpha=0.3)
    log_x = plot.log_x and not isinstance(xs[0], str)
    for axis, scale, limit, wanted, values in (
        (axes.xaxis, axes.set_xscale, axes.set_xlim, log_x, ys if cdf else xs),
        (axes.yaxis, axes.set_yscale, axes.set_ylim, plot.log_y, () if cdf else ys),
    ):
        if not wanted:
            continue
        numbers = [float(value) for value in values]
        if min(numbers, default=1) > 0:
            scale("log")
            axis.set_minor_formatter(LogFormatter())
        else:  # A logarithmic axis would drop zeros, so it is linear up to the first power of ten in use.
            linear = 10 ** floor(log10(min((abs(each) for each in numbers if each), default=1)))
            scale("symlog", linthresh=linear)
            limit(min(2 * min(numbers), -linear / 4), max(2 * max(numbers), linear))
        axis.set_major_formatter("{x:,.10g}")
    if log_x and not cdf:
        axes.set_xticks(xs)
        axes.set_xticks([], minor=True)
    elif all(isinstance(x, int) for x in xs):
        axes.locator_params(axis="x", integer=True)


def _picture(plot: Plot, lines: dict[str, list[Point]], marks: list[PlotMark], missing: tuple[str, ...]) -> Picture:
    uri = "data:image/svg+xml;base64," + base64.b64encode(image(plot, lines, marks, "svg", paper=False)).decode()
    shown = [
        f"{label or 'measured'}: " + ", ".join(f"{point.x} → {point.y:.3g}" for point in line)
        for label, line in lines.items()
    ]
    shown += [f"{mark.label}, {mark.line or mark.answer}: {mark.x} → {mark.y:.3g}" for mark in marks]
    printed = tuple(dict.fromkeys(each.answer for each in marks if not each.is_ours))
    derived = tuple(dict.fromkeys(each.answer for each in marks if each.is_ours))
    return Picture(plot.figure, plot.title, uri, "; ".join(shown), printed, missing, derived)
