"""Write the charts of docs/research/benchmark.md from kept results; `--check` says whether they are current."""

import json
import sys
from pathlib import Path
from typing import Any, NamedTuple

from marked import bar_chart, keep_current

RESULTS = Path(__file__).resolve().parents[2] / "src" / "causalcast" / "lab" / "results" / "choosing.json"

MEMBERS = 100
"""The largest group in which every stack was run."""


class Chart(NamedTuple):
    """One bar for each stack: a statistic of a metric in one workload, divided by `unit`."""

    title: str
    axis: str
    payload_bytes: int
    senders: int
    metric: str
    statistic: str
    unit: float


CHARTS = (
    Chart("Latency: 100 B, 10 senders", "mean latency (ms)", 100, 10, "latency_ns", "mean", 1e6),
    Chart("Traffic: 100 B, 10 senders", "bytes on the wire per delivery", 100, 10, "delivery_bytes", "value", 1),
    Chart("Latency: 100 kB, 1 sender", "mean latency (ms)", 100_000, 1, "latency_ns", "mean", 1e6),
    Chart("Busiest member: 100 kB, 1 sender", "copies that it sends", 100_000, 1, "busiest_bytes", "value", 100_000),
)


def mermaid(chart: Chart, cells: list[dict[str, Any]]) -> str:
    """The chart as a block of Mermaid, the best stack first."""
    where = {"nodes": MEMBERS, "payload_bytes": chart.payload_bytes, "senders": chart.senders}
    bars = sorted(
        (round(cell["measured"][chart.metric][chart.statistic][0] / chart.unit), cell["parameters"]["stack"])
        for cell in cells
        if where.items() <= cell["parameters"].items()
    )
    return bar_chart(chart.title, chart.axis, {stack: value for value, stack in bars})


def generated() -> str:
    """The charts, and what they are of."""
    kept = json.loads(RESULTS.read_text(encoding="utf-8"))
    origin = f"The charts show one simulated run with {MEMBERS} members. Shorter bars are better.\n"
    if older := kept.get("older"):
        origin += f"**They were made by an older model:** {older}.\n"
    return "\n".join([origin, *(mermaid(chart, kept["cells"]) for chart in CHARTS)])


if __name__ == "__main__":
    source = "`causalcast lab run choosing`"
    sys.exit(keep_current("research/benchmark.md", source, "choosing_charts.py", generated()))
