"""The figures of a sweep on sockets beside those of the simulator."""

from statistics import fmean
from typing import Final

import msgspec

from causalcast.lab.experiment import QUANTILES, Scalar
from causalcast.lab.histogram import reading_order
from causalcast.lab.metrics import LATENESS
from causalcast.lab.metrics.timeline import is_of_timeline
from causalcast.lab.sweeps.summary import USUAL, Summary, SummaryCell, place_of

OVERLOADED_SECONDS: Final = 0.005
"""If more than a tenth of the members' timers came later than this, the machine was too busy to measure latency."""


class Beside(msgspec.Struct, frozen=True):
    """One statistic of one cell, as the mean over the seeds, by the simulator and on sockets."""

    parameters: dict[str, Scalar]
    metric: str
    statistic: str
    simulator: float | None
    sockets: float | None


def overload(real: Summary) -> str:
    """Return a warning if a machine was too busy in some runs on sockets, and otherwise nothing."""
    found = (each for cell in real.cells for each in cell.measured.get(LATENESS.name, {}).get("value", ()))
    late_ns = [each for each in found if isinstance(each, int | float) and each > OVERLOADED_SECONDS * 1e9]
    if not late_ns:
        return ""
    return (
        f"A machine was busy in {len(late_ns)} of the runs, and members waited {max(late_ns) / 1e6:.0f} ms or more for "
        "a core: the latency on sockets is too high. Repeat them with another --out, on more or idle cores."
    )


def beside(simulated: Summary, real: Summary) -> list[Beside]:
    """The numbers of two summaries of the same runs, without the percentiles that distributions are drawn from."""

    def mean(cell: SummaryCell, metric: str, statistic: str) -> float | None:
        found = [each for each in cell.measured.get(metric, {}).get(statistic, ()) if isinstance(each, int | float)]
        return fmean(found) if found else None

    # A cell whose runs have all failed is missing from its summary.
    on_sockets = {place_of(cell.parameters): cell for cell in real.cells}
    rows = (
        Beside(one.parameters, metric, statistic, mean(one, metric, statistic), mean(other, metric, statistic))
        for one in simulated.cells
        if (other := on_sockets.get(place_of(one.parameters)))
        for metric in sorted(one.measured | other.measured)
        if not is_of_timeline(metric)
        for statistic in sorted((one.measured | other.measured)[metric], key=reading_order)
        if statistic in USUAL or statistic not in QUANTILES
    )
    return [row for row in rows if row.simulator or row.sockets]
