"""The tables in which `lab run` and `lab show` print results. Only these commands import this module."""

import itertools
from collections.abc import Iterable, Mapping, Sequence
from statistics import fmean
from typing import Any, Final

from rich.table import Column, Table
from rich.text import Text

from causalcast.cli.common.console import stdout_console
from causalcast.lab.experiment import Experiment
from causalcast.lab.histogram import reading_order
from causalcast.lab.metrics import metrics_of
from causalcast.lab.metrics.timeline import is_of_timeline
from causalcast.lab.metrics.unsent import UNSENT_ROWS
from causalcast.lab.reports.overview_table import RATIO, TextTable, readable, table_of
from causalcast.lab.reports.page import number, span
from causalcast.lab.sweeps.summary import MAIN_FIGURES, Summary
from causalcast.lab.verdicts.engines import ENGINES, AcrossEngines
from causalcast.lab.verdicts.estimate import interval_of
from causalcast.lab.verdicts.overview import Overview

DIFFERS: Final = "!"
_FLUSH_LEFT: Final = frozenset({"protocol", "verdict", "metric", RATIO, ""})
_GAP: Final = "  "


def line(text: str, style: str = "") -> None:
    """Print a line as it is, however long."""
    stdout_console().print(Text(text, style), soft_wrap=True)


def show_overview(title: str, overview: Overview, names: Mapping[str, str]) -> None:
    """Print a row for each protocol in each setting, if the sweep has any main figure."""
    if overview.rows:
        _show(title, table_of(overview, names))


def show_engines(experiment: Experiment, rows: Sequence[AcrossEngines], *, is_full: bool) -> None:
    """Print the engines side by side: the main figures and all that differ, or with `is_full` every figure."""
    shown = [row for row in rows if is_full or row.differs or row.metric in {*MAIN_FIGURES, UNSENT_ROWS.name}]
    if not shown:
        return
    engines = [engine for engine in ENGINES if any(engine in row.means for row in shown)]
    telling = _telling(row.parameters for row in shown)
    metrics = metrics_of(experiment.probes, experiment.calculate)
    sections: dict[str, list[list[str]]] = {}
    for row in shown:
        unit = known.unit if (known := metrics.find(row.metric)) else ""
        means = (readable(row.means[engine], unit) if engine in row.means else "-" for engine in engines)
        heading = ", ".join(f"{name} {row.parameters[name]}" for name in telling)
        sections.setdefault(heading, []).append([row.metric, *means, DIFFERS * row.differs])
    differing = sum(row.differs for row in rows)
    marked = f"{DIFFERS} The engines differ by over a half in {differing} of {len(rows)} figures."
    notes = [
        "Means over the seeds that the engines share, or over all if they share none.",
        marked if differing else f"The engines differ by at most a half in all {len(rows)} figures.",
    ]
    _show("Engines side by side", TextTable(["metric", *engines, ""], sections, notes))


def show_all_figures(experiment: Experiment, found: Summary) -> None:
    """Print every statistic that the summary keeps of each cell, in the unit of its metric."""
    telling = _telling(cell.parameters for cell in found.cells)
    metrics = metrics_of(experiment.probes, experiment.calculate)
    # The parameters share one column, since a column for each would leave no room for names and figures.
    heads = *["parameters"] * bool(telling), "metric", "of", "unit", "mean", "95 % interval"
    table = Table(*(Column(head, overflow="fold") for head in heads), title=Text(experiment.title))
    for cell in found.cells:
        rows = [(metric, each) for metric, kept in cell.measured.items() for each in sorted(kept, key=reading_order)]
        figures = []
        for metric, statistic in (row for row in rows if not is_of_timeline(row[0])):
            measured = cell.measured[metric][statistic]
            numbers = [float(value) for value in measured if isinstance(value, int | float)]
            texts = sorted({value for value in measured if isinstance(value, str)})
            mean: float | str | None = fmean(numbers) if numbers else " or ".join(texts) or None
            known = metrics.find(metric)
            around = span(interval_of(metric, statistic, numbers))
            figures.append((metric, statistic, known.unit if known else "", number(mean), around))
        told = [f"{name} {cell.parameters[name]}" for name in telling]
        for parameter, figure in itertools.zip_longest(told, figures):
            table.add_row(*map(Text, (*[parameter or ""] * bool(telling), *(figure or ()))))
        table.add_section()
    stdout_console().print(table)
    if isinstance(stack := experiment.run.get("stack"), str) and "$" not in stack:
        line(f"Stack: {stack}")


def _telling(cells: Iterable[Mapping[str, Any]]) -> list[str]:
    """Return the stack and the parameters that vary."""
    values: dict[str, set[Any]] = {}
    for name, value in itertools.chain.from_iterable(cell.items() for cell in cells):
        values.setdefault(name, set()).add(value)
    return [name for name, different in values.items() if len(different) > 1 or name == "stack"]


def _show(title: str, table: TextTable) -> None:
    """Print a table whose sections share their columns. In a narrow terminal, intervals go below their ratios."""
    console = stdout_console()
    sections = table.sections
    if console.is_terminal and sum(width + len(_GAP) for width in _widths(table.heads, sections)) > console.width:
        sections = {heading: [part for row in rows for part in _folded(row)] for heading, rows in sections.items()}
    widths = _widths(table.heads, sections)

    def aligned(row: Sequence[str]) -> str:
        cells = zip(row, table.heads, widths, strict=True)
        padded = (cell.ljust(width) if head in _FLUSH_LEFT else cell.rjust(width) for cell, head, width in cells)
        return _GAP.join(padded).rstrip()

    line(f"\n{title}\n", "bold")
    line(aligned(table.heads), "bold")
    for heading, rows in sections.items():
        if heading:
            line(f"\n{heading}:", "italic")
        line("\n".join(map(aligned, rows)))
    line("\n".join(["", *table.notes]))


def _widths(heads: Sequence[str], sections: Mapping[str, Sequence[Sequence[str]]]) -> list[int]:
    return [max(map(len, column)) for column in zip(heads, *itertools.chain(*sections.values()), strict=True)]


def _folded(row: Sequence[str]) -> list[list[str]]:
    """Return a row, and a second one with its intervals if it has any."""
    parts = [cell.partition(" [") for cell in row]
    below = [f"[{rest}" if rest else "" for _, _, rest in parts]
    return [[above for above, _, _ in parts], *[below] * any(below)]
