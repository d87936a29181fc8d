"""The rows of a recorded workload that a run never sends. The other probes see only what was sent."""

from collections.abc import Mapping
from typing import ClassVar, Final, override

from causalcast.lab.metrics.base import Measured, Metric, Probe
from causalcast.model import ProcessId, Tag

UNSENT_ROWS: Final = Metric("unsent_rows", "rows", "rows of a recorded workload that were never sent")
UNSENT_PERCENT: Final = Metric("unsent_percent", "%", "share of a recorded workload's rows that were never sent")


class Unsent(Probe):
    """Counts the unsent rows among all `rows`. Each run of a recording has this probe, whichever others it names."""

    metrics: ClassVar = (UNSENT_ROWS, UNSENT_PERCENT)
    tallies = ()

    def __init__(self, rows: int) -> None:
        self._rows = rows
        self._unsent = rows

    @override
    def row_sent(self, process: ProcessId, tag: Tag, topic: str, row: int, due_ns: int) -> None:
        self._unsent -= 1

    @override
    def result(self) -> Mapping[str, Measured]:
        return {UNSENT_ROWS.name: float(self._unsent), UNSENT_PERCENT.name: 100 * self._unsent / self._rows}
