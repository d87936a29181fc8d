"""The printed figures and tables of the cited works, each judged by three questions.

1. Does the same system win?
2. By the same ratio? Growth from one size or load to another counts as a ratio too.
3. At the same values?

A figure counts once, however many of its points the work's text happens to mention.
"""

from __future__ import annotations

import re
import tomllib
from collections.abc import Iterable, Sequence
from importlib.resources import files
from typing import TYPE_CHECKING, Final, NamedTuple, override

from causalcast.lab.model.references import MEASUREMENT
from causalcast.lab.works import WORKS, Work

if TYPE_CHECKING:
    from causalcast.lab.experiment import Experiment, Plot
    from causalcast.lab.verdicts.compare import ComparedRow, PaperComparison

QUESTIONS: Final = ("Same winner", "Same ratio", "Same values")
_NUMBER: Final = r"(\d+(?:\.\d+)*)"
_IN_A_ROW: Final = re.compile(rf"(Fig|Table) {_NUMBER}")
"""Finds the figure in the `where` of a reference value, such as `5.6.2/Fig 5.6a`."""
_IN_A_PLOT: Final = re.compile(rf"(?:^| and )(table )?{_NUMBER}")
"""Finds the figures in the `figure` of a plot, such as `28a and 30a` or `table 4.1`."""


class FigureAnswer(NamedTuple):
    """The answer to one question: in how many of the checks that bear on it we find what the work found."""

    agreeing: int
    asked: int

    @property
    def word(self) -> str:
        """One of `yes`, `in part` and `no`, or `not stated` if no check bears on the question."""
        if not self.asked:
            return "not stated"
        return "yes" if self.agreeing == self.asked else "in part" if self.agreeing else "no"

    @override
    def __str__(self) -> str:
        return f"{self.word} ({self.agreeing} of {self.asked})" if self.asked else self.word


class PrintedFigure(NamedTuple):
    """One figure or table of a work, with our reference values for it."""

    work: Work
    name: str
    shows: str
    rows: tuple[ComparedRow, ...]

    @property
    def anchor(self) -> str:
        """The figure's name within a page."""
        return f"{self.work.key}-{self.name.lower().replace(' ', '-')}"

    @property
    def is_measured(self) -> bool:
        """Whether a measurement other than a CPU time bears on it. Only such figures are counted."""
        return any(row.is_judged and row.kind == MEASUREMENT and not row.timed for row in self.rows)

    @property
    def answers(self) -> tuple[FigureAnswer, ...]:
        """The answers to `QUESTIONS`. Formulas give them only where nothing is measured, and CPU times never."""
        rows = [row for row in self.rows if not row.timed]
        return _answers([row for row in rows if row.kind == MEASUREMENT] if self.is_measured else rows)

    @property
    def timed_answers(self) -> tuple[FigureAnswer, ...]:
        """The same for the CPU times alone, which set Python against the work's Erlang."""
        return _answers([row for row in self.rows if row.timed])

    def is_drawn_by(self, experiment: Experiment, plot: Plot) -> bool:
        """Return whether `plot` redraws this figure, or a part of it."""
        names = {f"{'Table' if table else 'Figure'} {number}" for table, number in _IN_A_PLOT.findall(plot.figure)}
        return experiment.source.startswith(self.work.cited_as) and self.name in names


def figures(comparison: PaperComparison) -> list[PrintedFigure]:
    """Return all figures and tables in the order of the works, each with its rows of `comparison`."""
    listed = tomllib.loads(files("causalcast.lab").joinpath("data/figures.toml").read_text(encoding="utf-8"))
    found = []
    for work in WORKS:
        own = [row for row in comparison.rows if row.document == work.number]
        for each in listed[work.key]:
            rows = [row for row in own if _named_by(row) == each["name"] or row.id in each.get("rows", ())]
            found.append(PrintedFigure(work, each["name"], each["shows"], tuple(rows)))
    return found


def count(printed: Iterable[PrintedFigure]) -> str:
    """Return two sentences that count the figures in which all checks of a question agree."""
    answers = [each.answers for each in printed if each.is_measured]
    counts = []
    for position in range(len(QUESTIONS)):
        words = [each[position].word for each in answers if each[position].asked]
        counts.append(f"{words.count('yes')} of {len(words)}")
    return (
        f"The same system wins in {counts[0]} published figures and tables. "
        f"The ratios match in {counts[1]}, and the values in {counts[2]}."
    )


def _named_by(row: ComparedRow) -> str:
    found = _IN_A_ROW.search(row.where)
    return "" if found is None else f"{'Figure' if found[1] == 'Fig' else 'Table'} {found[2]}"


def _answers(rows: Sequence[ComparedRow]) -> tuple[FigureAnswer, ...]:
    checks = [check for row in rows if row.is_judged for check in row.checks]
    winners = [check.same_winner for check in checks if check.same_winner is not None]
    ratios = [bool(check.holds) for check in checks if check.asks == "ratio"]
    values = [bool(check.holds) for check in checks if check.asks == "value"]
    return tuple(FigureAnswer(sum(each), len(each)) for each in (winners, ratios, values))
