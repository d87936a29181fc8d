"""The claims of the cited works, each judged by the reference values that bear on it."""

import tomllib
from importlib.resources import files
from typing import Final, NamedTuple

from msgspec.structs import replace

from causalcast.lab.model.references import MEASUREMENT
from causalcast.lab.verdicts.compare import MISTAKE, NOT_COMPARABLE, ComparedRow, PaperComparison
from causalcast.lab.works import WORKS, Work

HOLDS: Final = "holds"
OTHER_READING: Final = "holds under another reading"
CONTRADICTED: Final = "the work contradicts itself"
UNEXPLAINED: Final = "differs, cause unknown"


class PublishedClaim(NamedTuple):
    """One claim. Its verdict follows the results of its rows."""

    work: Work
    says: str
    where: str
    """The figure, table or section of the work."""
    rows: tuple[ComparedRow, ...]
    setting: str
    """The size and the setting of the runs or calculations that judge it."""
    reading: str = ""
    """How the work must be read for it to hold, if not as it stands."""
    found: str = ""
    """What the bundled results show, if it does not simply hold."""
    inference: str = ""
    """What we conclude about the authors' runs, and no run of ours can show."""

    @property
    def judged(self) -> tuple[ComparedRow, ...]:
        """The rows of this claim, each with only those of its checks that compare like with like."""
        rows = (replace(row, checks=tuple(check for check in row.checks if check.comparable)) for row in self.rows)
        return tuple(row for row in rows if row.is_judged)

    @property
    def differing(self) -> tuple[ComparedRow, ...]:
        """The judged rows of which a check fails."""
        return tuple(row for row in self.judged if not all(check.holds for check in row.checks))

    @property
    def is_measured(self) -> bool:
        """Whether a row of this claim is a measurement, and not a formula or a worked example."""
        return any(row.kind == MEASUREMENT for row in self.rows)

    @property
    def seeds(self) -> int:
        """The fewest seeds that any value of this claim rests on, with or without a cause."""
        return min(check.repetitions for row in self.rows for check in (*row.checks, *row.cause_checks))

    @property
    def verdict(self) -> str:
        """One of `HOLDS`, `OTHER_READING`, `CONTRADICTED`, `UNEXPLAINED` and `NOT_COMPARABLE`.

        One row that is not comparable, or one difference without a tested cause, decides for the whole claim. A claim
        whose rows all agree still needs another reading if they agree only on a setting that the work does not state.
        """
        if len(self.judged) < len(self.rows):
            return NOT_COMPARABLE
        if any(row.outcome != MISTAKE and not row.tested for row in self.differing):
            return UNEXPLAINED
        if any(row.outcome == MISTAKE for row in self.differing):
            return CONTRADICTED
        needs_other_setting = any(row.base_outcome not in {"", "agree"} for row in self.rows)
        return OTHER_READING if self.differing or needs_other_setting or self.reading else HOLDS

    @property
    def explanation(self) -> str:
        """The reading, what we found and what we infer. It is empty if the claim simply holds."""
        verdict = self.verdict
        if verdict == HOLDS:
            return ""
        reading = f"The reading: {self.reading}" if self.reading and verdict == OTHER_READING else ""
        inference = f"Our inference: {self.inference}" if self.inference else ""
        return " ".join(filter(None, (reading, self.found, inference)))


def claims(comparison: PaperComparison) -> list[PublishedClaim]:
    """The claims all of whose rows are checked in `comparison`, in the order of the works."""
    listed = tomllib.loads(files("causalcast.lab").joinpath("data/claims.toml").read_text(encoding="utf-8"))
    rows = {row.id: row for row in comparison.rows if row.checks}
    for row in list(rows.values()):
        rows |= {f"{row.id}#{n}": replace(row, checks=(check,)) for n, check in enumerate(row.checks, 1)}
    return [
        PublishedClaim(
            work,
            each["says"],
            each["where"],
            tuple(rows[name] for name in each["rows"]),
            each["setting"],
            each.get("reading", ""),
            each.get("found", ""),
            each.get("inference", ""),
        )
        for work in WORKS
        for each in listed[work.key]
        if rows.keys() >= set(each["rows"])
    ]
