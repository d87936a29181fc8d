"""An experiment's results for a paper: tables, figures, and a manifest of what made them. `load` reads them back."""

from __future__ import annotations

import csv
import io
import os
import re
from collections.abc import Iterable, Iterator, Sequence
from importlib.metadata import version
from pathlib import Path
from statistics import fmean
from typing import TYPE_CHECKING, Any, Final, NamedTuple

import msgspec

from causalcast.lab.errors import ResultsUnusableError
from causalcast.lab.experiment import Experiment, Plot
from causalcast.lab.metrics import metrics_of
from causalcast.lab.metrics.timeline import is_of_timeline
from causalcast.lab.reports import captions, latex, page, plots
from causalcast.lab.sweeps.code import UserModule, write_sources
from causalcast.lab.sweeps.judge import column_beside
from causalcast.lab.sweeps.summary import Summary
from causalcast.lab.verdicts.compare import compare
from causalcast.lab.verdicts.estimate import interval_of
from causalcast.lab.verdicts.overview import Overview, overview_of
from causalcast.support.extras import require

if TYPE_CHECKING:
    import pandas as pd

    from causalcast.lab.sweeps.gather import RunDistribution

__all__ = ["Results", "load"]

SCHEMA: Final = 1
MANIFEST: Final = "manifest.json"
COLUMNS: Final = {
    "seed": ("int64", "the seed of the run"),
    "metric": ("string", "what was measured; the manifest describes each"),
    "statistic": ("string", "the statistic of a distribution within one run, or `value`"),
    "unit": ("string", "the unit of the numbers in this row"),
    "value": ("float64", "the number; empty if the metric is a text or did not occur"),
    "text": ("string", "the text, of a metric that is one"),
    "seeds": ("int64", "how many runs gave a number"),
    "mean": ("float64", "the mean over those runs"),
    "low": ("float64", "the lower end of the mean's 95 % confidence interval (Student); empty with one run"),
    "high": ("float64", "the upper end of that interval"),
    "count": ("int64", "how often the value occurred in the run"),
    "verdict": ("string", "the audit's verdict on the run; empty if it was not judged"),
}
TABLES: Final = {
    "runs": ("seed", "metric", "statistic", "unit", "value", "text", "verdict"),
    "summary": ("metric", "statistic", "unit", "seeds", "mean", "low", "high"),
    "distributions": ("seed", "metric", "unit", "value", "count"),
}
"""The columns of each table, which follow one column for each parameter."""


class Results(NamedTuple):
    """An exported experiment. Each table has a column for each parameter, then those that the manifest describes.

    A parameter that is named like a column gets the prefix `parameter_`. A distribution of more than 2,000 distinct
    values is rounded to three significant digits, except for its count, mean and extremes. `distributions` is empty if
    only a summary was exported, as with the bundled results.
    """

    runs: pd.DataFrame
    summary: pd.DataFrame
    distributions: pd.DataFrame
    manifest: dict[str, Any]


def load(folder: str | os.PathLike[str]) -> Results:
    """The results that `causalcast lab export` wrote to `folder`. Raises `ResultsUnusableError`."""
    require("loading results", "lab", "pyarrow", "pandas")
    import pandas as pd  # noqa: PLC0415 - an optional dependency

    try:
        manifest = msgspec.json.decode(Path(folder, MANIFEST).read_bytes(), type=dict[str, Any])
        if manifest.get("schema") != SCHEMA:
            raise ValueError(f"its schema is {manifest.get('schema')}, and this version reads {SCHEMA}")
        return Results(**{name: pd.read_parquet(Path(folder, f"{name}.parquet")) for name in TABLES}, manifest=manifest)
    except (OSError, ValueError, msgspec.DecodeError) as error:
        raise ResultsUnusableError(f"{folder} holds no usable export: {error}") from error


def export(
    experiment: Experiment,
    content: bytes | None,
    summary: Summary,
    distributions: Iterable[RunDistribution],
    own: Iterable[UserModule],
    to: Path,
) -> list[str]:
    """Write everything to the directory `to`; returns the names of the files.

    `content` is the experiment's file, if that is at hand. Raises `ResultsUnusableError`, before anything is written,
    if a figure has no data.
    """
    made = f"causalcast {captions.version_to_cite(summary)}, experiment {summary.digest or summary.experiment}"
    made = f"Mean and 95 % interval over {'up to ' * bool(experiment.fewer)}{len(summary.seeds)} seeds; {made}"
    files: dict[str, bytes] = {}
    stems = figure_stems(experiment)
    for stem, plot in stems.items():
        files |= _figure(stem, plot, experiment, summary, made)
    if stems:
        files["figures.tex"] = captions.figures(stems, summary, made).encode()
    if any(plot.column for plot in experiment.plots):
        files["table.tex"] = captions.table(experiment, summary, made).encode()
    names = list(summary.cells[0].parameters)
    tables = _tables(experiment, summary, distributions, names)
    for name, rows in tables.items():
        heads = [f"parameter_{each}" if each in COLUMNS.keys() - {"verdict"} else each for each in names]
        heads += [column_beside(names) if each == "verdict" else each for each in TABLES[name]]
        files |= {f"{name}.csv": _csv(heads, rows), f"{name}.parquet": _parquet(heads, TABLES[name], rows, made)}
    files["summary.tex"] = _means(names, tables["summary"], made).encode()
    if (overview := overview_of(experiment, summary)).baseline and overview.rows:
        files |= {
            "ratios.csv": _ratios(names, overview),
            "ratios.tex": captions.ratios(experiment, summary, overview, made).encode(),
        }
    if experiment.answers:
        comparison = compare({summary.experiment: experiment}, {summary.experiment: summary}, everything=False)
        files["compare.csv"] = page.to_csv(comparison).encode()
    files[MANIFEST] = _manifest(experiment, summary, sorted(files))
    (to / "source").mkdir(parents=True, exist_ok=True)
    if content is not None:
        (to / "source" / f"{summary.experiment}.toml").write_bytes(content)
    write_sources(own, to / "source")
    for name, each in files.items():
        (to / name).write_bytes(each)
    return sorted(files)


def figure_stems(experiment: Experiment) -> dict[str, Plot]:
    """Return the plots by the names of their files, without a suffix."""
    found: dict[str, Plot] = {}
    for position, plot in enumerate(experiment.plots, 1):
        stem = "figure-" + re.sub(r"[^\w-]+", "-", plot.figure).strip("-")
        found[f"{stem}-{position}" if stem in found else stem] = plot
    return found


def _figure(stem: str, plot: Plot, experiment: Experiment, summary: Summary, made: str) -> Iterator[tuple[str, bytes]]:
    lines = plots.lines_of(plot, summary)
    marks = list(plots.marks_of(plot, experiment, summary))
    if not lines:
        raise ResultsUnusableError(
            f"figure {plot.figure}: the results hold no number for {plot.metric}; run the experiment again if the "
            "figure is new, and see that the metric occurs after the warm-up"
        )
    legend = plots.legend_of(plot, summary, lines)
    for form in ("svg", "pdf"):
        yield f"{stem}.{form}", plots.image(plot, lines, marks, form, legend, paper=True)
    yield captions.bare_file(stem), plots.image(plot, lines, marks, "pdf", legend, paper=True, has_notes=False)
    across = plot.x or {"histogram": "bin", "timeline": "time_s"}.get(plot.kind, "share")
    points = [
        (label, x, seeds, y, *((y - below, y + above) if seeds > 1 else (None, None)))
        for label, line in lines.items()
        for x, y, below, above, seeds in line
    ]
    yield f"{stem}.csv", _csv(("series", across, "seeds", "mean", "low", "high"), points)
    columns = [
        {point.x: latex.estimate(point.y, point.below, point.above) for point in line} for line in lines.values()
    ]
    xs = dict.fromkeys(x for column in columns for x in column) if plot.kind != "cdf" else (0.5, 0.9, 0.99, 1.0)
    rows = [[latex.text(x), *(column.get(x, "--") for column in columns)] for x in xs]
    heads = [
        (plot.x and plot.x_label) or across,
        *(legend.looks[label].text or plot.y_label or plot.label or plot.metric for label in lines),
    ]
    comment = " ".join([f"{plot.title}: {plot.label or plot.metric}.", *legend.notes, made])
    yield f"{stem}.tex", latex.tabular(comment, heads, rows, math=plot.math).encode()


def _tables(
    experiment: Experiment, summary: Summary, distributions: Iterable[RunDistribution], names: Sequence[str]
) -> dict[str, list[tuple[Any, ...]]]:
    metrics = metrics_of(experiment.probes, experiment.calculate)

    def unit(metric: str, statistic: str = "") -> str:
        known = metrics.find(metric)
        return {"count": "", "percent": "%"}.get(statistic.partition(" ")[0], known.unit if known else "")

    tables: dict[str, list[tuple[Any, ...]]] = {name: [] for name in TABLES}
    for cell in summary.cells:
        where = [cell.parameters[name] for name in names]
        for metric, statistics in cell.measured.items():
            for statistic, values in statistics.items():
                what = (metric, statistic, unit(metric, statistic))
                for seed, value in zip(summary.seeds, values, strict=False):
                    number_and_text = (None, value) if isinstance(value, str) else (value, None)
                    tables["runs"].append((*where, seed, *what, *number_and_text, cell.verdicts.get(seed)))
                if numbers := [value for value in values if isinstance(value, int | float)]:
                    around = interval_of(metric, statistic, numbers) or (None, None)
                    tables["summary"].append((*where, *what, len(numbers), fmean(numbers), *around))
    for each in distributions:
        first = (*(each.run.parameters[name] for name in names), each.run.seed, each.metric, unit(each.metric))
        tables["distributions"] += [(*first, *pair) for pair in zip(each.values, each.counts, strict=True)]
    return tables


def _means(names: Sequence[str], summary: Iterable[tuple[Any, ...]], made: str) -> str:
    """The summary as LaTeX, without the percentiles that distributions are drawn from."""
    rows = [
        [
            *map(latex.text, (*where, metric, statistic, unit)),
            latex.estimate(mean, 0) if low is None else latex.estimate(mean, mean - low, high - mean),
        ]
        for *where, metric, statistic, unit, _, mean, low, high in summary
        if (statistic in {"p90", "p99"} or not re.fullmatch(r"p[\d.]+", statistic)) and not is_of_timeline(metric)
    ]
    return latex.tabular(made, [*names, "metric", "statistic", "unit", "mean"], rows, len(names) + 3)


def _ratios(names: Sequence[str], overview: Overview) -> bytes:
    """A row for each main figure of each cell, with its ratio to the baseline if it has one."""
    columns = ("metric", "statistic", "mean", "is_baseline", "ratio", "low", "high", "seeds", "is_significant")
    rows = []
    for row in overview.rows:
        for metric, figure in row.figures.items():
            ratio = figure.ratio
            compared = (
                (ratio.value, *(ratio.interval or ("", "")), ratio.seeds, ratio.is_significant) if ratio else [""] * 5
            )
            rows.append(
                (*map(row.parameters.get, names), metric, figure.statistic, figure.mean, row.is_baseline, *compared)
            )
    return _csv([*(f"parameter_{name}" if name in columns else name for name in names), *columns], rows)


def _csv(heads: Sequence[str], rows: Iterable[Sequence[Any]]) -> bytes:
    text = io.StringIO()
    csv.writer(text, lineterminator="\n").writerows((heads, *rows))
    return text.getvalue().encode()


def _parquet(heads: Sequence[str], columns: Sequence[str], rows: Sequence[Sequence[Any]], made: str) -> bytes:
    import pyarrow as pa  # noqa: PLC0415 - an optional dependency
    import pyarrow.parquet as pq  # noqa: PLC0415

    arrays = []
    fields = []
    described: list[tuple[str | None, str]] = [(None, "a parameter of the experiment")] * (len(heads) - len(columns))
    described += [COLUMNS[name] for name in columns]
    for position, name in enumerate(heads):
        kind, meaning = described[position]
        values = [row[position] for row in rows]
        kinds = set(map(type, values))
        if kind is None and len(kinds) > 1 and kinds != {int, float}:
            values = list(map(str, values))
        arrays.append(pa.array(values, kind))
        fields.append(pa.field(name, arrays[-1].type, metadata={"description": meaning}))
    schema = pa.schema(fields, metadata={"causalcast.export": str(SCHEMA), "description": made})
    content = io.BytesIO()
    pq.write_table(pa.table(arrays, schema=schema), content, compression="zstd")
    return content.getvalue()


def _manifest(experiment: Experiment, summary: Summary, files: Sequence[str]) -> bytes:
    metrics = metrics_of(experiment.probes, experiment.calculate)
    manifest = {
        "schema": SCHEMA,
        "title": experiment.title,
        **{name: value for name, value in msgspec.structs.asdict(summary).items() if name != "cells"},
        "version_to_cite": captions.version_to_cite(summary),
        "exported_with": {name: version(name) for name in ("causalcast", "matplotlib", "pyarrow")},
        "metrics": {name: metrics.find(name) for cell in summary.cells for name in cell.measured},
        "tables": {
            table: {name: {"type": COLUMNS[name][0], "description": COLUMNS[name][1]} for name in columns}
            for table, columns in TABLES.items()
        },
        "files": files,
    }
    return msgspec.json.format(msgspec.json.encode(manifest)) + b"\n"
