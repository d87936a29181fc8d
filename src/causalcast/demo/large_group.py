"""The demonstration's second table: the five systems among 100 simulated members, swept and measured on Spark."""

from collections.abc import Sequence
from pathlib import Path
from typing import Final

from pyspark.sql import SparkSession

from causalcast.demo.stage import DemoError, System
from causalcast.lab import experiment, measure_page
from causalcast.lab.steps import SweepPlan
from causalcast.lab.sweeps import judge
from causalcast.lab.verdicts import delivery

EXPERIMENT: Final = str(Path(__file__).with_name("large-group.toml"))
SMALL_BYTES: Final = 100
LARGE_BYTES: Final = 100_000
_COLUMNS: Final = (
    ("reach (%)", None, "reach_percent", "min", 1.0),
    ("100 B: median latency (ms)", SMALL_BYTES, "latency_ns", "median", 1e-6),
    ("100 B: bytes for a delivery", SMALL_BYTES, "delivery_bytes", "value", 1.0),
    ("100 kB: median latency (ms)", LARGE_BYTES, "latency_ns", "median", 1e-6),
    ("100 kB: busiest member (MB a message)", LARGE_BYTES, "busiest_bytes", "value", 1e-6),
)
"""Each column's heading, payload, metric, statistic and scale. Without a payload, it has the least value of both."""
HEADINGS: Final = ("system", *(heading for heading, *_ in _COLUMNS))
TITLE: Final = "The same systems among 100 simulated members"
SETTING: Final = "Links of 10 to 30 ms, and 100 Mb/s for each member. All runs pass the audit."


def measure(spark: SparkSession, out: Path, systems: Sequence[System]) -> list[tuple[str, ...]]:
    """Sweep the experiment into `out`, and return a row under `HEADINGS` for each of `systems` that it has.

    Raises `DemoError` and `AuditError`.
    """
    outcome = SweepPlan(experiment.load(EXPERIMENT), EXPERIMENT, str(out), all_probes=False).carry_out(spark)
    for failure in outcome.swept.failures:
        raise DemoError(f"a simulated run has failed: {failure}")
    if any(verdict != judge.PASS for cell in outcome.summary.cells for verdict in cell.verdicts.values()):
        raise DemoError(
            f"the simulated group has not passed the audit. {' '.join(delivery.of_sweep(outcome.summary.cells))}"
        )
    rows = []
    for system in systems:
        cells = [cell for cell in outcome.summary.cells if cell.parameters["stack"] == system.stack]
        figures = []
        for _, payload, metric, statistic, scale in _COLUMNS if cells else ():
            chosen = (cell for cell in cells if payload in {None, cell.parameters["payload_bytes"]})
            least = min(float(cell.measured[metric][statistic][0] or 0) for cell in chosen)
            figures.append(measure_page.figure(least * scale))
        if figures:
            rows.append((system.title, *figures))
    return rows
