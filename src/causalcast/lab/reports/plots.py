"""The figures of the cited works, drawn from our results, with what the cited work shows beside them."""

import base64
import io
import re
import statistics
import textwrap
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import partial
from math import floor, isfinite, isnan, log10
from typing import Any, Final, NamedTuple

import msgspec

from causalcast.lab.errors import ResultsUnusableError
from causalcast.lab.experiment import (
    QUANTILES,
    Check,
    Experiment,
    ExperimentAnswer,
    Plot,
    Scalar,
    expected_of,
    matches,
    tolerance_of,
)
from causalcast.lab.metrics.timeline import BY_DUE_TIME
from causalcast.lab.metrics.unsent import UNSENT_PERCENT
from causalcast.lab.model import looks
from causalcast.lab.model.references import references
from causalcast.lab.model.tolerance import band, needs_expected
from causalcast.lab.reports import timelines
from causalcast.lab.sweeps.summary import Summary, SummaryCell, place_of
from causalcast.lab.verdicts import delivery, order
from causalcast.lab.verdicts.estimate import NotMeasuredError, base_of, estimate, interval, interval_of, values_of
from causalcast.lab.verdicts.ratios import Ratio, bases_of, paired_ratio

NO_JOINER: Final = "§"
"""The mark of a line whose runs lack the joins that the others had to bear."""
_STYLE: Final[Any] = {"svg.hashsalt": "causalcast", "pdf.fonttype": 42}
"""Files repeat to the byte, and a PDF has no Type 3 font, which publishers refuse."""
_POINTS: Final = "os^DvX<>ph"
_DASHES: Final = (
    "-", "--", ":", "-.", (0, (5, 4)), (0, (3, 1, 1, 1, 1, 1)), (0, (1, 3)), (0, (2, 5)), (0, (8, 3)), (0, (3, 3)),
)  # fmt: skip
"""Only the first is solid, so that a line shows through those drawn over it."""
_HATCHES: Final = ("", "////", "....", "xxxx")
_COLUMN_INCHES: Final = (3.4, 2.4)
_COLUMN_LETTERS: Final = 62
"""How many small letters fit across a figure of one column."""
_HANDLE_LETTERS: Final = 6
"""The width of a legend's sample of a line, with its gaps."""
_TICK_LETTERS: Final = 14
_AXIS_LETTERS: Final = 48
"""How many letters of names fit side by side along the axis of a figure of one column."""
_FEW_DECADES: Final = 100
"""A logarithmic axis whose ends differ by less than this factor also has numbers between the powers of ten."""
_WIDEST_MARGIN: Final = 5
"""A logarithmic axis ends within this factor of its points, so that one wide interval does not flatten all lines."""
_NOTE_POINTS: Final = 7
_ROW_INCHES: Final = 0.13
_BARS_WIDTH: Final = 0.8
"""The share of a bin that its bars fill."""
_APART_INCHES: Final = 0.06
"""How far the points of neighbouring lines stand apart above a name, where they would hide each other."""
_MOST_INSIDE: Final = 6
"""Entries of a legend that fit inside a figure of one column."""
_VALUE: Final = "published"
_BOUND: Final = "published bound"
_RELATIVE: Final = "published ratio or gap"
"""Where a point would lie if it stood to our other point as the work says."""
_MARKERS: Final = {_VALUE: "*", _BOUND: "_", _RELATIVE: "P"}
_OURS: Final = {_VALUE: "inferred value", _BOUND: "inferred bound", _RELATIVE: "inferred ratio or gap"}
"""The label of each kind of mark whose number the work does not print. We have calculated it, or read it into words."""
_OUR_MARKERS: Final = {_VALUE: "x", _BOUND: "1", _RELATIVE: "+"}
_OF_POINTS: Final = (None, "min", "max", "mean", "median")
"""The folds whose result is in the unit of a point."""


class Point(NamedTuple):
    """One cell in a plot: the mean over the seeds, and how far its confidence interval reaches.

    In a cdf, `x` is a share of the values and `y` the quantile of that share.
    """

    x: float | str
    y: float
    below: float
    above: float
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


class Legend(NamedTuple):
    """What a figure says beside its points."""

    looks: dict[str, looks.Look]
    """By the label of each line."""
    notes: Sequence[str]
    """Sentences below the axes: the plot's own, the verdicts on its runs, and which lines have no point."""
    names: Mapping[str, str] | None = None
    """See `Summary.names`."""
    faults: Sequence[timelines.FaultSpan] = ()
    """What a timeline shades."""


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
    summary: Summary
    seeds: tuple[int, ...]
    """The different numbers of seeds that its points have, in order."""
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
    legend = legend_of(plot, summary, lines)
    suffix = experiment.base_label or experiment.extends
    if base is not None:
        more = lines_of(plot, base)
        styles = 1 + max(look.style for look in legend.looks.values())
        for label, look in legend_of(plot, base, more).looks.items():
            lines[_listed(label, suffix)] = more[label]
            legend.looks[_listed(label, suffix)] = looks.Look(
                _listed(look.text, suffix), look.colour, look.style + styles
            )
    return _picture(plot, lines, list(marks_of(plot, experiment, summary)), legend, summary)


def _listed(*parts: str) -> str:
    return ", ".join(filter(None, parts))


def legend_of(plot: Plot, summary: Summary, lines: Mapping[str, Sequence[Point]]) -> Legend:
    """Return the looks of the `lines` of a plot, and its notes. Daggers mark the lines whose runs have failed."""
    cells = [cell for cell in summary.cells if matches(cell.parameters, plot.where)]
    series = _series(plot, cells)
    groups: dict[str, list[SummaryCell]] = {}
    for cell in cells:
        groups.setdefault(_label(plot, series, cell.parameters), []).append(cell)
    named = [{name: group[0].parameters[name] for name in series} for group in groups.values()]
    colours = looks.colours(named, (cell.parameters for cell in summary.cells))
    naming = partial(looks.setting_name, names=summary.names)
    texts = [_label(plot, series, parameters, naming) for parameters in named]
    if delivery.are_judged(cells):
        marks, notes = _audited(summary, cells, named, texts)
    else:
        verdicts = [order.order_of(group) for group in groups.values()]
        marks = [f" {delivery.WRONG}" if each.is_broken else "" for each in verdicts]
        by_line = {text and text + mark: each for text, mark, each in zip(texts, marks, verdicts, strict=True)}
        notes = order.sentences(order.by_stack(cells, summary.names) if plot.x == "stack" else by_line)
    lacks_joins = [any(cell.lacks_joins for cell in group) for group in groups.values()]
    if any(lacks_joins):
        marks = [f"{mark} {NO_JOINER}" if lacks else mark for mark, lacks in zip(marks, lacks_joins, strict=True)]
        notes.insert(0, f"{NO_JOINER} Admits no joiner in the simulator. Members that would leave crash instead.")
    found = {
        label: looks.Look(text and text + mark, colour, style)
        for label, text, mark, colour, style in zip(groups, texts, marks, colours, looks.styles(colours), strict=True)
    }
    for name, value in plot.baseline.items():
        notes.insert(0, f"Geometric means of the ratios to {naming(name, value)}, paired by seed.")
    if plot.note:
        notes.insert(0, plot.note)
    notes += _unsent({found[label].text: group for label, group in groups.items()})
    if "--hosts" in summary.command.split():
        notes.append("Production hosts in virtual time.")
    if missing := [look.text for label, look in found.items() if label not in lines]:
        notes.append(f"No value: {'; '.join(missing)}.")
    if bare := [look.text or "measured" for label, look in found.items() if _lacks_band(plot, lines.get(label, ()))]:
        notes.append(f"No band, since an interval reaches 0: {'; '.join(bare)}.")
    faults = timelines.faults_of(cells) if plot.kind == "timeline" else ()
    return Legend({label: found[label] for label in lines}, notes, summary.names, faults)


def _unsent(lines: Mapping[str, Sequence[SummaryCell]]) -> list[str]:
    """Return a sentence on the lines whose runs have left rows unsent, since their points cover only the other rows."""
    parts = []
    for text, cells in lines.items():
        shares = (each for cell in cells for each in cell.measured.get(UNSENT_PERCENT.name, {}).get("value", ()))
        if most := max((each for each in shares if isinstance(each, int | float)), default=0):
            parts.append(f"{text} {most:.3g} %".strip())
    return [f"Rows never sent, in the worst run: {'; '.join(parts)}."] if parts else []


def _audited(
    summary: Summary, shown: Sequence[SummaryCell], lines: Sequence[dict[str, Scalar]], texts: Sequence[str]
) -> tuple[list[str], list[str]]:
    """Return the mark of each line, and the sentences on the audit's verdicts. `lines` has each line's parameters.

    A line is judged with all runs of its stack. Without a parameter `stack`, it is taken for a protocol of its own.
    """
    has_stacks = "stack" in shown[0].parameters
    judged = []
    for line in lines:
        own = [cell for cell in shown if matches(cell.parameters, line)]
        alike: Mapping[str, Any] = {"stack": tuple(cell.parameters["stack"] for cell in own)} if has_stacks else line
        judged.append(delivery.JudgedRuns.of([cell for cell in summary.cells if matches(cell.parameters, alike)], own))
    is_by_line = not has_stacks or all(list(line) == ["stack"] for line in lines)
    named = (
        dict(zip(texts, judged, strict=True)) if is_by_line else delivery.by_stack(summary.cells, shown, summary.names)
    )
    return [each.mark for each in judged], delivery.sentences(named)


def lines_of(plot: Plot, summary: Summary) -> dict[str, list[Point]]:
    """The points of each line, by its label."""
    lines: dict[str, list[Point]] = {}
    cells = [cell for cell in summary.cells if matches(cell.parameters, plot.where)]
    series = _series(plot, cells)
    bases = bases_of(summary.cells, plot.baseline) if plot.baseline else {}
    for cell in cells:
        for metric, statistic, x in _sources(plot, cell):
            try:
                values = values_of(cell, metric, statistic)
            except NotMeasuredError:
                continue
            numbers = [value for value in values if isinstance(value, int | float)]
            if not numbers or x is None:
                continue
            if plot.baseline:
                base = bases.get(place_of(cell.parameters))
                point = _ratio_point(x, paired_ratio(values, values_of(base, metric, statistic) if base else ()))
            else:
                point = _point(plot, statistic, x, numbers)
            if point is not None:
                lines.setdefault(_label(plot, series, cell.parameters), []).append(point)
    if any(isinstance(point.x, str | bool) for points in lines.values() for point in points):
        return {label: [point._replace(x=str(point.x)) for point in points] for label, points in lines.items()}
    return {label: sorted(points) for label, points in lines.items()}


def _sources(plot: Plot, cell: SummaryCell) -> list[tuple[str, str, Scalar | None]]:
    """The metric, the statistic and the place along the horizontal axis of each point that a cell gives."""
    if plot.kind == "timeline":
        return [(metric, plot.statistics[0], x) for metric, x in timelines.periods_of(cell, plot.metric).items()]
    return [(plot.metric, statistic, x) for statistic, x in _positions(plot, cell).items()]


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
    cells = [cell for cell in cells if (plot.bins or plot.x in cell.parameters) and not plot.baseline]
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


def _as_written(name: str, value: Scalar) -> str:
    return value if isinstance(value, str) else f"{name.replace('_', ' ')} {value}"


def _label(
    plot: Plot, series: Sequence[str], parameters: dict[str, Scalar], naming: Callable[[str, Scalar], str] = _as_written
) -> str:
    """The name of a line. By default it has the values as written, by which programs find the line in a CSV file."""

    def part(name: str, value: Scalar) -> str:
        texts = plot.legend.get(name, {})
        usual = naming(name, value)
        return texts.replace("{}", str(value)) if isinstance(texts, str) else texts.get(str(value), usual)

    return ", ".join(part(name, parameters[name]) for name in series)


def _point(plot: Plot, statistic: str, x: float | str, numbers: Sequence[float]) -> Point:
    """Return the point of `numbers`. Unless its interval is cut off, it has every digit of an earlier export."""
    scaled = [number * plot.scale for number in numbers]
    ends = interval_of(plot.metric, statistic, numbers)
    if ends is None or ends == interval(numbers):
        low, high = interval(scaled) or (0.0, 0.0)
        below = (high - low) / 2
        above = below
    else:
        mean = statistics.fmean(scaled)
        below, above = map(abs, sorted(end * plot.scale - mean for end in ends))
    return Point(x, statistics.fmean(scaled), below, above, len(scaled))


def _ratio_point(x: float | str, ratio: Ratio | None) -> Point | None:
    if ratio is None:
        return None
    low, high = ratio.interval or (ratio.value, ratio.value)
    return Point(x, ratio.value, ratio.value - low, high - ratio.value, ratio.seeds)


def notes_of(lines: dict[str, list[Point]], legend: Legend) -> list[str]:
    """Return the sentences that belong below a figure, or into its caption."""
    return [*_coincidences(lines, legend), *legend.notes]


def image(
    plot: Plot,
    lines: dict[str, list[Point]],
    marks: Sequence[PlotMark],
    form: str,
    legend: Legend,
    *,
    paper: bool,
    has_notes: bool = True,
) -> bytes:
    """The figure as `svg` or `pdf`: for a `paper` as wide as one column, otherwise for a page on a screen."""
    import matplotlib as mpl  # noqa: PLC0415 - an optional dependency, and slow to import
    from matplotlib.figure import Figure  # noqa: PLC0415

    labels = [*(legend.looks[label].text for label in lines), *dict.fromkeys(mark.label for mark in marks)]
    inside = paper and len(labels) <= _MOST_INSIDE if plot.legend_at == "best" else plot.legend_at != "outside"
    style = {"svg.fonttype": "path" if paper else "none", "font.size": 8 if paper else 10, "text.parse_math": plot.math}
    with mpl.rc_context(_STYLE | style):
        figure = Figure(figsize=_COLUMN_INCHES if paper and inside else (7.2, 4.2), layout="constrained")
        axes = figure.add_subplot()
        if plot.kind == "histogram":
            handles, placed = _draw_bars(axes, lines, marks, legend)
        elif plot.kind == "timeline":
            handles, placed = _draw_timelines(axes, plot, lines, legend), []
        else:
            handles = _draw_lines(axes, plot, lines, legend)
            named = any(isinstance(points[0].x, str) for points in lines.values())
            placed = [mark._replace(x=str(mark.x)) if named else mark for mark in marks]
            if named and not marks:
                _set_apart(axes, handles)
        if plot.baseline:
            axes.axhline(1, color="#555555", linewidth=0.7, zorder=1)
        handles += _draw_marks(axes, placed, {} if plot.bins else legend.looks)
        for kind, handle in timelines.draw_faults(axes, legend.faults).items() if legend.faults else ():
            handles.append(handle)
            labels.append(kind)
        points = [point for line in lines.values() for point in line]
        _draw_axes(
            axes,
            plot,
            sorted({point.x for point in points}),
            [point.y for point in points] + [mark.y for mark in marks],
            legend,
        )
        if any(labels) and plot.legend_at != "none":
            _draw_legend(axes, plot, handles, [label or "measured" for label in labels], inside=inside)
        _draw_notes(figure, notes_of(lines, legend) if has_notes else ())
        content = io.BytesIO()
        try:
            figure.savefig(content, format=form, metadata={"Date" if form == "svg" else "CreationDate": None})
        except ValueError as error:  # Mathematics is parsed as it is drawn.
            raise ResultsUnusableError(
                f"figure {plot.figure} cannot be drawn: {' '.join(str(error).split())}"
            ) from None
    return content.getvalue()


def _draw_legend(axes: Any, plot: Plot, handles: Sequence[Any], texts: Sequence[str], *, inside: bool) -> None:
    common = {"fontsize": "small", "title": plot.legend_title or None}
    if plot.legend_at == "above":
        columns = max(1, _COLUMN_LETTERS // (max(map(len, texts)) + _HANDLE_LETTERS))
        figure = axes.figure
        figure.legend(
            handles, texts, loc="outside upper center", ncols=columns, columnspacing=1, frameon=False, **common
        )
        figure.set_figheight(figure.get_figheight() + _ROW_INCHES * len(texts) / columns)
    elif inside:
        axes.legend(handles, texts, loc=plot.legend_at, **common)
    else:
        axes.legend(handles, texts, loc="center left", bbox_to_anchor=(1.0, 0.5), handlelength=3, **common)


def _coincidences(lines: dict[str, list[Point]], legend: Legend) -> list[str]:
    """A sentence for each set of lines that hide each other entirely."""
    same: dict[tuple[Point, ...], list[str]] = {}
    for label, points in lines.items():
        same.setdefault(tuple(points), []).append(legend.looks[label].text)
    return [f"Equal: {'; '.join(texts)}." for texts in same.values() if len(texts) > 1]


def _draw_notes(figure: Any, notes: Sequence[str]) -> None:
    letters = int(_COLUMN_LETTERS * figure.get_figwidth() / _COLUMN_INCHES[0])
    # No row may end within mathematics, so its spaces are hidden from `wrap`.
    hidden = (re.sub(r"\$.*?\$", lambda found: found[0].replace(" ", "\0"), note) for note in notes)
    wrapper = textwrap.TextWrapper(letters, break_long_words=False, break_on_hyphens=False)
    if rows := [row.replace("\0", " ") for note in hidden for row in wrapper.wrap(note)]:
        figure.supxlabel("\n".join(rows), fontsize=_NOTE_POINTS)
        figure.set_figheight(figure.get_figheight() + _ROW_INCHES * len(rows))


def _draw_lines(axes: Any, plot: Plot, lines: dict[str, list[Point]], legend: Legend) -> list[Any]:
    handles = []
    for label, points in lines.items():
        _, colour, style = legend.looks[label]
        marker = _POINTS[style % len(_POINTS)]
        dashes = _DASHES[style % len(_DASHES)]
        xs, ys, *errors, _ = zip(*points, strict=True)
        look = {"color": colour, "linewidth": 1.1, "linestyle": "none" if isinstance(xs[0], str) else dashes}
        if plot.kind == "cdf":
            handles += axes.plot(ys, xs, **look)
            lows = [point.y - point.below for point in points]
            highs = [point.y + point.above for point in points]
            if not _lacks_band(plot, points):
                axes.fill_betweenx(xs, lows, highs, color=colour, alpha=0.2, linewidth=0)
        else:
            handles.append(
                axes.errorbar(xs, ys, yerr=errors, marker=marker, markersize=4, fillstyle="none", capsize=2, **look)
            )
    return handles


def _lacks_band(plot: Plot, points: Sequence[Point]) -> bool:
    """Return whether a line's band would run to the edge of a logarithmic `cdf`, and so cover the other lines."""
    return plot.kind == "cdf" and plot.log_x and any(0 < point.y <= point.below for point in points)


def _draw_timelines(axes: Any, plot: Plot, lines: dict[str, list[Point]], legend: Legend) -> list[Any]:
    """Draw each line in a band of its interval. Lines often coincide, so each has its markers at other periods."""
    length_s = timelines.period_s(float(point.x) for points in lines.values() for point in points)
    handles = []
    for number, (label, points) in enumerate(lines.items()):
        _, colour, style = legend.looks[label]
        bands = [(float(x), y, y - below, y + above) for x, y, below, above, _ in points]
        xs, ys, lows, highs = zip(*timelines.centred(bands, length_s), strict=True)
        step = len(lines) if len(points) > 2 * len(lines) else 1
        alone = [at for at in range(len(xs)) if all(isnan(x) for x in (*xs[max(at - 1, 0) : at], *xs[at + 1 : at + 2]))]
        marked = sorted({*range(number % step, len(xs), step), *alone})
        look = {"color": colour, "linewidth": 1, "linestyle": _DASHES[style % len(_DASHES)], "markevery": marked}
        handles += axes.plot(xs, ys, marker=_POINTS[style % len(_POINTS)], markersize=3.5, fillstyle="none", **look)
        # On a logarithmic axis, a band down to 0 would fill the figure's height, and look like a fault.
        is_drawn = [low > 0 or not plot.log_y for low in lows]
        axes.fill_between(xs, lows, highs, where=is_drawn, color=colour, alpha=0.15, linewidth=0)
    return handles


def _set_apart(axes: Any, handles: Sequence[Any]) -> None:
    from matplotlib.transforms import ScaledTranslation  # noqa: PLC0415 - see `image`

    axes.set_xlim(axes.dataLim.x0 - 0.5, axes.dataLim.x1 + 0.5)
    for number, handle in enumerate(handles):
        inches = (number - (len(handles) - 1) / 2) * _APART_INCHES
        for part in handle.get_children():
            part.set_transform(axes.transData + ScaledTranslation(inches, 0, axes.figure.dpi_scale_trans))


def _draw_bars(
    axes: Any, lines: dict[str, list[Point]], marks: Sequence[PlotMark], legend: Legend
) -> tuple[list[Any], list[PlotMark]]:
    """Draw a group of bars for each bin. Returns the handles for the legend, and the marks moved to their bars."""
    bins = list(dict.fromkeys(str(point.x) for points in lines.values() for point in points))
    width = _BARS_WIDTH / len(lines)
    shifts = {label: (number - (len(lines) - 1) / 2) * width for number, label in enumerate(lines)}
    handles = []
    for label, points in lines.items():
        _, colour, style = legend.looks[label]
        # Pale, so that the black marks and intervals show on a bar of any colour.
        look = {"facecolor": f"{colour}70", "edgecolor": colour, "hatch": _HATCHES[style % len(_HATCHES)]}
        xs, ys, *errors, _ = zip(*points, strict=True)
        places = [bins.index(x) + shifts[label] for x in xs]
        handles.append(axes.bar(places, ys, width, yerr=errors, linewidth=0.5, error_kw={"linewidth": 0.8}, **look))
    axes.set_xticks(range(len(bins)), bins, rotation=45, horizontalalignment="right")
    shown = (mark for mark in marks if mark.x in bins and mark.line in shifts)
    return handles, [mark._replace(x=bins.index(str(mark.x)) + shifts[mark.line]) for mark in shown]


def _draw_marks(axes: Any, marks: Sequence[PlotMark], lines: Mapping[str, looks.Look]) -> list[Any]:
    """Draw each mark in the colour of its line, or else in black. Returns one for each label, for the legend."""
    colours = [each.colour for each in lines.values()]
    look = {"markersize": 11, "fillstyle": "none", "markeredgewidth": 0.9, "linestyle": "none"}
    for mark in marks:
        _, colour, style = lines.get(mark.line, ("", "black", 0))
        axes.plot([mark.x], [mark.y], marker=mark.marker, color=colour, **look)
        if colours.count(colour) > 1:  # The line's marker tells which of them is meant.
            axes.plot(
                [mark.x], [mark.y], marker=_POINTS[style % len(_POINTS)], color=colour, **look | {"markersize": 3.5}
            )
    markers = {mark.label: mark.marker for mark in marks}
    return [axes.plot([], [], marker=marker, color="black", **look)[0] for marker in markers.values()]


def _draw_axes(axes: Any, plot: Plot, xs: Sequence[float | str], ys: Sequence[float], legend: Legend) -> None:
    from matplotlib.ticker import LogLocator, NullFormatter  # noqa: PLC0415 - see `image`

    metric = plot.label or (looks.axis_name(plot.metric) if plot.scale == 1 else plot.metric)
    if plot.baseline and not plot.label:
        metric = f"ratio of {plot.metric}"
    cdf = plot.kind == "cdf"
    time = "due time (s)" if plot.metric in BY_DUE_TIME else "time of sending (s)"
    across = time if plot.kind == "timeline" else plot.x and looks.axis_name(plot.x)
    axes.set_xlabel(plot.x_label or across or metric)
    counted = plot.bins[0].partition(" ")[0] if plot.bins else "cumulative share"
    axes.set_ylabel(plot.y_label or (metric if across else counted))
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
            low, high = axis.get_view_interval()
            least, most = min(numbers, default=low) / _WIDEST_MARGIN, max(numbers, default=high) * _WIDEST_MARGIN
            if low < least or high > most:
                limit(max(low, least), min(high, most))
            if max(numbers, default=1) < _FEW_DECADES * min(numbers, default=1):
                axis.set_major_locator(LogLocator(subs=(1, 2, 5)))
            axis.set_minor_formatter(NullFormatter())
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
    elif plot.x and isinstance(xs[0], str):
        names = [textwrap.fill(looks.system_name(str(x), legend.names), _TICK_LETTERS) for x in xs]
        letters = len(names) * max(len(row) for name in names for row in name.splitlines() or [""])
        is_crowded = letters > _AXIS_LETTERS * axes.figure.get_figwidth() / _COLUMN_INCHES[0]
        axes.set_xticks(xs, names, **({"rotation": 30, "horizontalalignment": "right"} if is_crowded else {}))


def _picture(
    plot: Plot, lines: dict[str, list[Point]], marks: list[PlotMark], legend: Legend, summary: Summary
) -> Picture:
    uri = (
        "data:image/svg+xml;base64," + base64.b64encode(image(plot, lines, marks, "svg", legend, paper=False)).decode()
    )
    shown = [
        f"{legend.looks[label].text or 'measured'}: " + ", ".join(f"{point.x} → {point.y:.3g}" for point in line)
        for label, line in lines.items()
    ]
    shown += [f"{mark.label}, {mark.line or mark.answer}: {mark.x} → {mark.y:.3g}" for mark in marks]
    printed = tuple(dict.fromkeys(each.answer for each in marks if not each.is_ours))
    derived = tuple(dict.fromkeys(each.answer for each in marks if each.is_ours))
    seeds = tuple(sorted({point.seeds for line in lines.values() for point in line}))
    return Picture(plot.figure, plot.title, uri, "; ".join([*shown, *legend.notes]), printed, summary, seeds, derived)
