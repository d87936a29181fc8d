"""A comparison for people and for other programs: an HTML page that opens from disk, and CSV."""

from __future__ import annotations

import csv
import io
import re
from collections.abc import Mapping, Sequence
from importlib.resources import files
from math import isfinite
from typing import TYPE_CHECKING, Final, NamedTuple

from causalcast.lab.experiment import Experiment
from causalcast.lab.model.aliases import current_name
from causalcast.lab.model.tolerance import band
from causalcast.lab.reports.plots import Picture
from causalcast.lab.sweeps.summary import Summary
from causalcast.lab.verdicts import figures
from causalcast.lab.verdicts.claims import claims
from causalcast.lab.verdicts.compare import Checked, ComparedRow, PaperComparison
from causalcast.lab.verdicts.figures import PrintedFigure
from causalcast.lab.works import WORKS

if TYPE_CHECKING:
    from markupsafe import Markup

CSV_COLUMNS: Final = (
    "id", "document", "where", "system", "metric", "expected", "measured", "low", "high", "tolerance", "verdict",
    "reason", "experiment", "outcome", "guess", "tested", "older", "kind", "timed", "base_outcome",
)  # fmt: skip
_NUMBER: Final = re.compile(
    r"((?:[A-Z]{3}-|[-+~]|[<>]=? ?)?\d+(?:(?:[.,-]|e[-+]|\.\.)\d+)*(?: ?(?:%|u\.t\.|(?:[mu]?s|[kKM]?B|x)\b))?)"
)


class _Section(NamedTuple):
    """One experiment on the page, with those of its rows and pictures that belong to no printed figure."""

    name: str
    experiment: Experiment | None
    summary: Summary | None
    rows: tuple[ComparedRow, ...]
    pictures: Sequence[Picture]


class _FigureSection(NamedTuple):
    """One printed figure on the page."""

    figure: PrintedFigure
    pictures: list[Picture]
    experiments: list[str]
    """The experiments that its rows and pictures come from."""


class _Strip(NamedTuple):
    """One check on an axis from 0 to 100: what is allowed, what was published, and our mean with its interval."""

    allowed_from: float
    allowed_to: float
    published: float | None
    measured: float
    low: float
    high: float


def number(value: float | str | None) -> str:
    """A measured value as a person reads it; a dash for none."""
    if value is None:
        return "-"
    if isinstance(value, str):
        return value
    if (float(value).is_integer() or abs(value) >= 1000) and abs(value) < 1e9:
        return f"{value:,.0f}"
    return f"{value:,.4g}" if abs(value) >= 1e-3 else f"{value:.3e}"


def span(interval: tuple[float, float] | None) -> str:
    """Return a confidence interval as text."""
    return "-" if interval is None else f"{number(interval[0])} … {number(interval[1])}"


def expectation(check: Checked) -> str:
    """What a check wants."""
    allowed = check.tolerance if check.spread is None else f"{check.tolerance}: {span(check.spread)}"
    return allowed if check.expected is None else f"{number(check.expected)} ({allowed})"


def strip(check: Checked) -> _Strip | None:
    """The drawing of a check of a number; `None` for a text."""
    if not isinstance(check.measured, int | float) or isinstance(check.expected, str):
        return None
    allowed = check.spread or band(check.tolerance, check.expected)
    ours = check.interval or (check.measured, check.measured)
    # The axis begins at 0, so that a small difference looks small.
    shown = [each for each in (0, *allowed, *ours, check.expected or 0) if isfinite(each)]
    low = min(shown)
    width = max(shown) - min(shown) or 1

    def position(value: float) -> float:
        return round(min(max(5 + 90 * (value - low) / width, 0), 100), 1)

    published = None if check.expected is None else position(check.expected)
    return _Strip(position(allowed[0]), position(allowed[1]), published, position(check.measured), *map(position, ours))


def _unbroken(text: str) -> Markup:
    """`text` as HTML in which no line ends inside a number, a range, or between a number and its unit."""
    from markupsafe import Markup  # noqa: PLC0415 - it comes with Jinja, an optional dependency

    whole = Markup('<span class="whole">{}</span>')
    parts: list[str] = []
    for position, piece in enumerate(re.split(r"`([^`]+)`", text)):
        if position % 2:
            parts.append(Markup("<code>{}</code>").format(piece))
        else:
            parts += [whole.format(part) if at % 2 else part for at, part in enumerate(_NUMBER.split(piece))]
    return Markup().join(parts)


def to_csv(comparison: PaperComparison) -> str:
    """Return a comparison as CSV, with one line for each row."""
    text = io.StringIO()
    writer = csv.writer(text, lineterminator="\n")
    writer.writerow(CSV_COLUMNS)
    for row in comparison.rows:
        low, high = row.interval or ("", "")
        writer.writerow(
            [
                row.id, row.document, row.where, row.system, row.metric, row.expected,
                "" if row.measured is None else row.measured,
                low, high, row.tolerance, row.verdict, row.reason, row.experiment or "",
                row.outcome, row.guess, row.tested, row.older, row.kind, row.timed, row.base_outcome,
            ]
        )  # fmt: skip
    return text.getvalue()


def _sections(
    comparison: PaperComparison, experiments: Mapping[str, Experiment], summaries: Mapping[str, Summary]
) -> tuple[list[_FigureSection], list[_Section]]:
    """Return the sections of the printed figures, and those of the experiments. Each row is in one of them."""
    from causalcast.lab.reports.plots import picture_of  # noqa: PLC0415 - Matplotlib is an optional dependency

    printed = [_FigureSection(each, [], []) for each in figures.figures(comparison)]
    placed = {row.id for each in printed for row in each.figure.rows}
    results = {current_name(name): summary for name, summary in summaries.items()}
    # The lines of an experiment that another one extends are in the other's pictures.
    extended = {each.extends for name, each in experiments.items() if name in summaries}
    sections = []
    for name, experiment in experiments.items():
        summary = summaries.get(name)
        rows = tuple(row for row in comparison.rows if row.experiment == name and row.id not in placed)
        own: list[Picture] = []
        for plot in () if current_name(name) in extended else experiment.plots:
            base = results.get(experiment.extends)
            picture = None if summary is None else picture_of(plot, experiment, summary, base)
            if picture is None:
                continue
            homes = [each for each in printed if each.figure.is_drawn_by(experiment, plot)]
            for home in homes:
                home.pictures.append(picture)
                home.experiments.append(name)
            if not homes:
                own.append(picture)
        sections.append(_Section(name, experiment, summary, rows, own))
    for each in printed:
        each.experiments.extend(row.experiment for row in each.figure.rows if row.experiment)
    rest = tuple(row for row in comparison.rows if row.experiment is None and row.id not in placed)
    if rest:
        sections.append(_Section("Not tried", None, None, rest, ()))
    return [each for each in printed if each.pictures or each.figure.rows], sections


def to_html(
    comparison: PaperComparison, experiments: Mapping[str, Experiment], summaries: Mapping[str, Summary]
) -> str:
    """The page: claims, a section for each printed figure, one for each experiment, then what nothing answers."""
    from jinja2 import Environment, PackageLoader, StrictUndefined  # noqa: PLC0415 - an optional dependency

    printed, sections = _sections(comparison, experiments, summaries)
    environment = Environment(
        loader=PackageLoader("causalcast.lab"),
        autoescape=True,
        undefined=StrictUndefined,
        trim_blocks=True,
        lstrip_blocks=True,
    )
    environment.filters |= {
        "number": number,
        "span": span,
        "expectation": expectation,
        "strip": strip,
        "whole": _unbroken,
    }
    style = files("causalcast.lab").joinpath("templates/compare.css").read_text(encoding="utf-8")
    return environment.get_template("compare.html").render(
        comparison=comparison,
        claims=claims(comparison),
        printed=printed,
        count=figures.count(each.figure for each in printed),
        questions=figures.QUESTIONS,
        sections=sections,
        works={work.number: work.cited_as for work in WORKS},
        style=style,
    )
