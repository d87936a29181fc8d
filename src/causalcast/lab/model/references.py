"""The reference values: what the five cited works report, one row for each, with where it stands.

Code and experiments know the rows by `id` only.
"""

import csv
import functools
import math
import re
from importlib.resources import files
from typing import Final, NamedTuple

from causalcast.lab.works import WORKS

MEASUREMENT: Final = "measurement"
FORMULA: Final = "formula"
"""The kind of formulas, definitions, worked examples, proved properties, and values that we calculate from a model."""

_NUMBER: Final = re.compile(r"(\d+(?:\.\d+)?) ?(?:(k|KB|MB|s|ms|us|%)(?![A-Za-z]))?")
_UNITS: Final = {
    "k": (1e3,),
    "KB": (1e3, 2**10),
    "MB": (1e6, 2**20),
    "s": (1e3, 1e6, 1e9),
    "ms": (1e-3, 1e3, 1e6),
    "us": (1e-3, 1e3),
    "%": (1e-2,),
}
"""By unit, the factors that turn a printed number into the units of metrics and axes."""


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

    def prints(self, number: float) -> bool:
        """Whether `number` stands in `expected`, in any unit. Otherwise we have calculated or chosen it."""
        return any(
            math.isclose(abs(number), float(digits) * factor)
            for digits, unit in _NUMBER.findall(self.expected)
            for factor in (1, *_UNITS.get(unit, ()))
        )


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
