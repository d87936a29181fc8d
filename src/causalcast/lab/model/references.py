"""The reference values: what the five cited works report, one row for each, with where it stands.

Code and experiments know the rows by `id` only.
"""

from __future__ import annotations

import csv
import functools
from importlib.resources import files
from typing import Final, NamedTuple

from causalcast.lab.works import WORKS

MEASUREMENT: Final = "measurement"
FORMULA: Final = "formula"
"""The kind of formulas, definitions, worked examples, proved properties, and values that we calculate from a model."""


class Reference(NamedTuple):
    """One value, ordering or statement of a cited work."""

    id: str
    document: str
    """The `number` of its work; empty for a value of the user's own."""
    where: str
    """Section, table or figure."""
    system: str
    parameters: str
    metric: str
    expected: str
    tolerance: str
    notes: str
    kind: str = MEASUREMENT
    """`MEASUREMENT` if both the work and we measure it, or else `FORMULA`."""


@functools.cache
def references() -> dict[str, Reference]:
    """All rows by `id`, in the order of the file."""
    text = files("causalcast.lab").joinpath("data/reference_values.csv").read_text(encoding="utf-8")
    rows = csv.DictReader(text.splitlines())
    numbers = {work.key: work.number for work in WORKS}
    return {
        row["id"]: Reference(
            row["id"],
            numbers[row["work"]],
            row["where"],
            row["system"],
            row["parameters"],
            row["metric"],
            row["expected"],
            row["tolerance_suggestion"],
            row["notes"],
            row["kind"],
        )
        for row in rows
    }
