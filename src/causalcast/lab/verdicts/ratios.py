"""The ratio of a figure to that of a baseline, from runs that are paired by their seeds.

Two runs with one seed share their placement, roles and faults, so their ratio varies much less than either figure.
"""

from collections.abc import Mapping, Sequence
from math import exp, log
from statistics import fmean

import msgspec

from causalcast.lab.experiment import Scalar
from causalcast.lab.sweeps.summary import Number, SummaryCell, place_of
from causalcast.lab.verdicts.estimate import interval


class Ratio(msgspec.Struct, frozen=True):
    """The geometric mean of the seeds' ratios. Exchanging the two sides inverts it and its interval."""

    value: float
    interval: tuple[float, float] | None
    """At 95 %, by Student's t on the logarithms; `None` with one seed."""
    seeds: int
    is_significant: bool
    """Whether the seeds tell the two apart: there is an interval, and 1 lies outside it."""


def paired_ratio(values: Sequence[Number], bases: Sequence[Number]) -> Ratio | None:
    """Return the ratio over the seeds that have a number on both sides, if all these numbers are positive."""
    pairs = [
        (value, base)
        for value, base in zip(values, bases, strict=False)
        if isinstance(value, int | float) and isinstance(base, int | float)
    ]
    if not pairs or min(map(min, pairs)) <= 0:
        return None
    logarithms = [log(value / base) for value, base in pairs]
    around = interval(logarithms)
    ends = None if around is None else (exp(around[0]), exp(around[1]))
    return Ratio(exp(fmean(logarithms)), ends, len(pairs), ends is not None and not ends[0] <= 1 <= ends[1])


def settings_of(cells: Sequence[SummaryCell], compared: str) -> list[dict[str, Scalar]]:
    """Return for each cell what another must share to be compared with it along the parameter `compared`.

    That leaves out the parameters which only accompany `compared`, such as a label or an option of each protocol.
    """

    def count(*names: str) -> int:
        return len({repr([cell.parameters.get(name) for name in names]) for cell in cells})

    others = [name for name in (cells[0].parameters if cells else ()) if name != compared]
    shared = [name for name in others if count(compared, name) > max(count(compared), count(name))]
    names = shared if count(compared, *shared) == len(cells) else others
    return [{name: cell.parameters[name] for name in names} for cell in cells]


def bases_of(cells: Sequence[SummaryCell], baseline: Mapping[str, Scalar]) -> dict[bytes, SummaryCell]:
    """Return the baseline's cell for the place of each cell that has one. `baseline` is one parameter and its value."""
    ((compared, value),) = baseline.items()
    settings = list(zip(cells, map(place_of, settings_of(cells, compared)), strict=True))
    bases = {setting: cell for cell, setting in settings if cell.parameters.get(compared) == value}
    return {place_of(cell.parameters): bases[setting] for cell, setting in settings if setting in bases}
