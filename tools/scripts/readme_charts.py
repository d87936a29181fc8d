"""Draw the README's chart into docs/assets, from the results of the README's `causalcast lab run`.

It is a figure of that run without the notes under it, since the README has its own caption.
"""

from pathlib import Path

from causalcast.lab.experiment import load
from causalcast.lab.export import figure_stems
from causalcast.lab.reports import plots
from causalcast.lab.sweeps import summary

ASSETS = Path(__file__).resolve().parents[2] / "docs" / "assets"
RESULTS = "build/lab/quick"
EXPERIMENT = "five-systems"
STEMS = ("figure-members-latency",)


def draw(folder: Path) -> None:
    """Write the chart into `folder`. The run must have been made in the working directory."""
    found = summary.read(RESULTS, EXPERIMENT)
    if found is None:
        raise SystemExit(f"{RESULTS} has no result of {EXPERIMENT}: run the README's `causalcast lab run` first")
    by_stem = figure_stems(load(EXPERIMENT))
    for stem in STEMS:
        plot = by_stem[stem]
        lines = plots.lines_of(plot, found)
        legend = plots.legend_of(plot, found, lines)
        (folder / f"{stem}.svg").write_bytes(plots.image(plot, lines, (), "svg", legend, paper=True, has_notes=False))


if __name__ == "__main__":
    draw(ASSETS)
