"""The claims of the cited works, each judged by the reference values that bear on it."""

from __future__ import annotations

import tomllib
from importlib.resources import files
from typing import TYPE_CHECKING, NamedTuple

from msgspec.structs import replace

from causalcast.lab.model.references import MEASUREMENT
from causalcast.lab.verdicts.compare import NOT_COMPARABLE
from causalcast.lab.works import WORKS, Work

if TYPE_CHECKING:
    from causalcast.lab.verdicts.compare import ComparedRow, PaperComparison


class PublishedClaim(NamedTuple):
    """One claim. Its rows alone decide its verdict, which therefore follows the results."""

    work: Work
    says: str
    where: str
    """The figure, table or section of the work."""
    rows: tuple[ComparedRow, ...]
    cause: str = ""
    """Why it does not simply hold in the bundled results, as far as we know."""

    @property
    def judged(self) -> tuple[ComparedRow, ...]:
        """The rows of this claim that compare like with like, which CPU times of Python and Erlang do not."""
        return tuple(row for row in self.rows if row.is_judged and not row.timed)

    @property
    def agreeing(self) -> int:
        """The number of this claim's judged rows that agree."""
        return sum(all(check.holds for check in row.checks) for row in self.judged)

    @property
    def measurements(self) -> int:
        """The number of this claim's judged rows that are measurements, and not formulas or worked examples."""
        return sum(row.kind == MEASUREMENT for row in self.judged)

    @property
    def verdict(self) -> str:
        """It `holds` if all rows agree, `does not hold` if none does, and otherwise `holds in part`.

        A claim none of whose rows is judged is `not comparable`.
        """
        if not self.judged:
            return NOT_COMPARABLE
        return "holds" if self.agreeing == len(self.judged) else "holds in part" if self.agreeing else "does not hold"


def claims(comparison: PaperComparison) -> list[PublishedClaim]:
    """The claims all of whose rows are checked in `comparison`, in the order of the works."""
    listed = tomllib.loads(files("causalcast.lab").joinpath("data/claims.toml").read_text(encoding="utf-8"))
    rows = {row.id: row for row in comparison.rows if row.checks}
    for row in list(rows.values()):
        rows |= {f"{row.id}#{n}": replace(row, checks=(check,)) for n, check in enumerate(row.checks, 1)}
    return [
        PublishedClaim(
            work, each["says"], each["where"], tuple(rows[name] for name in each["rows"]), each.get("cause", "")
        )
        for work in WORKS
        for each in listed[work.key]
        if rows.keys() >= set(each["rows"])
    ]
