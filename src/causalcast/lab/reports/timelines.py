"""What a plot of the kind `timeline` has beyond other plots: periods along x, and the faults behind its lines."""

import json
import math
from collections.abc import Iterable, Sequence
from itertools import pairwise
from typing import Any, Final, NamedTuple

from causalcast.lab.metrics.timeline import FAULT_SPANS, OVER_TIME
from causalcast.lab.sweeps.summary import SummaryCell

_SHADES: Final = ("#d9d9d9", "#f6e3b4", "#d5e5f3", "#e6d7ee")
_STROKES: Final = (":", "--", "-.")


class FaultSpan(NamedTuple):
    """A fault, in seconds of the run. One without a duration ends when it begins."""

    kind: str
    begin_s: float
    end_s: float


def periods_of(cell: SummaryCell, metric: str) -> dict[str, float]:
    """Return the metrics of a cell that have `metric` for one period, each with the second at which that begins."""
    parts = (name.partition(".") for name in cell.measured)
    return {f"{family}.{ms}": int(ms) / 1000 for family, _, ms in parts if family == OVER_TIME[metric]}


def faults_of(cells: Iterable[SummaryCell]) -> list[FaultSpan]:
    """Return the faults of each cell's first seed. Those of other seeds differ only if drawn, as churn is."""
    texts = {text for cell in cells for text in cell.measured.get(FAULT_SPANS, {}).get("value", ())[:1] if text}
    return sorted({FaultSpan(*span) for text in texts for span in json.loads(str(text))})


def period_s(begins: Iterable[float]) -> float:
    """Return the length of a period, given the beginnings of those that have values."""
    ordered = sorted(set(begins))
    return math.gcd(*(round(1000 * (later - earlier)) for earlier, later in pairwise(ordered))) / 1000


def centred(points: Sequence[tuple[float, ...]], length_s: float) -> list[tuple[float, ...]]:
    """Move points to the middles of their periods. Between periods that are not adjacent, NaN interrupts the line."""
    found: list[tuple[float, ...]] = []
    for begin_s, *values in points:
        if found and begin_s - found[-1][0] > length_s:
            found.append((math.nan,) * (1 + len(values)))
        found.append((begin_s + length_s / 2, *values))
    return found


def draw_faults(axes: Any, faults: Sequence[FaultSpan]) -> dict[str, Any]:
    """Shade each fault that lasts, and draw a vertical line for each other. Returns a handle for each kind."""
    handles: dict[str, Any] = {}
    kinds = list(dict.fromkeys(fault.kind for fault in faults))
    left, right = axes.get_xlim()
    for kind, begin_s, end_s in faults:
        number = kinds.index(kind)
        if end_s > begin_s:
            drawn = axes.axvspan(begin_s, end_s, color=_SHADES[number % len(_SHADES)], alpha=0.7, linewidth=0, zorder=0)
        else:
            drawn = axes.axvline(begin_s, color="#555555", linewidth=0.7, linestyle=_STROKES[number % len(_STROKES)])
        handles.setdefault(kind, drawn)
    axes.set_xlim(left, right)
    return handles
