"""The floats of a paper: each figure with its caption, and one table with a row for each line of the figures."""

from collections.abc import Iterable, Mapping
from importlib.resources import files
from typing import Final

from causalcast.lab.experiment import Experiment, Plot
from causalcast.lab.reports import latex, overview_table, plots
from causalcast.lab.sweeps import code
from causalcast.lab.sweeps.summary import Summary, read
from causalcast.lab.verdicts import delivery
from causalcast.lab.verdicts.overview import Overview

_MEANINGS: Final = {
    delivery.WRONG: "misordered messages, shared state, or failed the audit in a run without faults",
    delivery.FRAGILE: "failed the audit only under faults",
    plots.NO_JOINER: "admits no joiner in the simulator",
}


def bare_file(stem: str) -> str:
    """Return the name of the PDF that leaves the figure's notes to its caption."""
    return f"bare-{stem}.pdf"


def figures(stems: Mapping[str, Plot], summary: Summary, made: str) -> str:
    """Return a `figure` for each plot. Its caption has the title, the setting, the verdicts and the version."""
    floats = []
    version = _version_sentence(summary)
    for stem, plot in stems.items():
        lines = plots.lines_of(plot, summary)
        notes = plots.notes_of(lines, plots.legend_of(plot, summary, lines))
        seeds = _over_seeds(point for line in lines.values() for point in line)
        caption = latex.text(" ".join([f"{plot.title.removesuffix('.')}.", seeds, *notes, version]), math=plot.math)
        content = f"\\includegraphics[width=\\linewidth]{{{bare_file(stem)}}}"
        floats.append(latex.floating("figure", f"fig:{stem.removeprefix('figure-')}", content, caption))
    return "\n".join([f"% {made}", *floats])


def table(experiment: Experiment, summary: Summary, made: str) -> str:
    """Return a `table*` with the `column` of each plot that has one. A row has its marks from all plots."""
    columns: list[dict[str, plots.Point]] = []
    heads = [""]
    settings = []
    names: dict[str, str] = {}
    marks: dict[str, set[str]] = {}
    for plot in experiment.plots:
        lines = plots.lines_of(plot, summary)
        looks = plots.legend_of(plot, summary, lines).looks
        for label, look in looks.items():
            marks.setdefault(label, set()).update(look.text.split())
        if plot.column is None:
            continue
        wanted = {plot.column.x, str(plot.column.x)}
        columns.append({label: point for label, line in lines.items() for point in line if point.x in wanted})
        heads.append(plot.column.head)
        settings.append(f"{plot.column.head}: {plot.x_label or plot.x} = {plot.column.x}.")
        for label, look in looks.items():
            names.setdefault(label, " ".join(word for word in look.text.split() if word not in _MEANINGS))
    rows = [
        [
            latex.text(" ".join([name, *(mark for mark in _MEANINGS if mark in marks[label])])),
            *(_entry(column.get(label)) for column in columns),
        ]
        for label, name in names.items()
    ]
    used = set().union(*(marks[label] for label in names))
    meanings = [f"{mark} {meaning}." for mark, meaning in _MEANINGS.items() if mark in used]
    seeds = _over_seeds(point for column in columns for point in column.values())
    title = f"{experiment.title.removesuffix('.')}."
    caption = latex.text(" ".join([title, seeds, *settings, *meanings, _version_sentence(summary)]))
    content = latex.tabular(made, heads, rows).rstrip()
    return latex.floating("table*", f"tab:{summary.experiment}", f"\\small\n{latex.fitted(content)}", caption)


def ratios(experiment: Experiment, summary: Summary, overview: Overview, made: str) -> str:
    """Return a `table*` with the rows that `lab show` prints."""

    def typeset(text: str) -> str:
        return latex.text(text).replace(overview_table.ALIKE, "$\\approx$").replace("µ", "$\\mu$")

    heads, sections, notes = overview_table.table_of(overview, summary.names)
    has_settings = len(sections) > 1
    rows = [
        list(map(typeset, [*["" if position else setting] * has_settings, *row]))
        for setting, section in sections.items()
        for position, row in enumerate(section)
    ]
    content = latex.tabular(made, [*["setting"] * has_settings, *heads], rows, 2 + has_settings).rstrip()
    caption = typeset(" ".join([f"{experiment.title.removesuffix('.')}.", *notes, _version_sentence(summary)]))
    return latex.floating("table*", f"tab:{summary.experiment}-ratios", f"\\small\n{latex.fitted(content)}", caption)


def version_to_cite(summary: Summary) -> str:
    """Return the version of causalcast that a reader installs to repeat these results.

    The bundled results are made shortly before a release, by a development version. So such a version is replaced by
    the running one, if that has the same code or ships these very results. Results of an older model keep their
    version.
    """
    made, _, digest = summary.version.partition("+")
    if ".dev" not in made or summary.older:
        return made
    running, _, own_digest = code.code_version().partition("+")
    bundled = read(str(files("causalcast.lab") / "results"), summary.experiment)
    is_bundled = bundled is not None and (bundled.version, bundled.cells) == (summary.version, summary.cells)
    return running if is_bundled or digest == own_digest else made


def _version_sentence(summary: Summary) -> str:
    version = version_to_cite(summary)
    return f"Results of causalcast {version}{', which is not a release' if '.dev' in version else ''}."


def _entry(point: plots.Point | None) -> str:
    return "--" if point is None else latex.estimate(point.y, point.below, point.above)


def _over_seeds(points: Iterable[plots.Point]) -> str:
    counts = sorted({point.seeds for point in points}) or [1]
    if counts == [1]:
        return "Each value is of one run."
    span = f"{counts[0]} to {counts[-1]}" if len(counts) > 1 else str(counts[0])
    return f"Means and 95 % intervals over {span} seeds."
