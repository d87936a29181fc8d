"""The short forms of a report, for a terminal."""

from typing import Final

from rich.table import Table
from rich.text import Text

from causalcast.audit.report.picture import draw_text, visible
from causalcast.audit.report.queue import queue_finding_lines
from causalcast.audit.report.words import clip, count, excuses, quantity, verdict
from causalcast.audit.result import EXCUSES, AuditResult, Finding, QueueFinding

ENTITLEMENTS_SHOWN: Final = 10
_STYLES: Final = {"pass": "bold green", "fail": "bold red"}


def summary_rows(result: AuditResult) -> list[tuple[str, str]]:
    """Return the table a person reads first as label and value; what was not measured is a dash."""
    return [
        ("processes", count(len(result.processes))),
        ("messages", count(result.messages)),
        ("deliveries", count(result.deliveries)),
        ("latency, median", quantity(result.latency.p50, "ms")),
        ("latency, 99th percentile", quantity(result.latency.p99, "ms")),
        ("metadata per message", quantity(result.overhead_bytes.mean, "B")),
        ("stability delay, median", quantity(result.stability_delay.p50, "ms")),
        ("events", count(result.events)),
        ("rows quarantined", count(result.quarantined)),
        ("findings", count(sum(result.counts.values()))),
        ("verdict", verdict(result)),
    ]


def summary_table(result: AuditResult, *, title: str) -> Table:
    """Return `summary_rows` as a table for a terminal."""
    table = Table(title=Text(visible(title)), show_header=False)
    table.add_column("figure")
    table.add_column("value", justify="right")
    for label, value in summary_rows(result):
        style = _STYLES.get(value, "bold yellow") if label == "verdict" else ""
        table.add_row(Text(label), Text(value, style=style), end_section=label == "findings")
    return table


def entitlement_table(result: AuditResult) -> Table:
    """Return what the first processes and topics were owed, delivered and excused, and the sum over all."""
    total = result.entitlement_total
    reasons = "\n".join(f"{reason}: {EXCUSES[reason]}" for reason in total.excused)
    table = Table(caption=Text(reasons) if reasons else None, caption_justify="left")
    for heading in ("process", "topic", "owed", "delivered", "missing", "excused"):
        table.add_column(
            heading, justify="right" if heading in ("owed", "delivered", "missing") else "left", overflow="fold"
        )
    shown = result.entitlements[:ENTITLEMENTS_SHOWN]
    for row in (*shown, total):
        names = (clip(row.process), clip(row.topic) or "-")
        if row is total:
            table.add_section()
            names = (
                f"all {count(result.entitlement_rows)} rows" if result.entitlement_rows > len(shown) else "all",
                "",
            )
        cells = (*names, count(row.owed), count(row.delivered), count(row.missing), excuses(row) or "0")
        table.add_row(*map(Text, cells), style="red" if row.missing else "yellow" if row.undecided else "")
    return table


def finding_lines(finding: Finding, *, width: int = 100, ascii_only: bool = False) -> list[str]:
    """Tell a finding in plain lines, its picture last; print them without markup, since traces chose the names."""
    if isinstance(finding, QueueFinding):
        return queue_finding_lines(finding)
    known = [("process", finding.process), ("message", finding.message), ("cause", finding.cause)]
    derived = "" if finding.root else ", explained by a root"
    lines = [
        f"{visible(finding.kind)} ({visible(finding.property)}){derived}: {clip(finding.detail)}",
        *(f"  {label:<8} {clip(value)}" for label, value in known if value is not None),
    ]
    if ascii_only:
        lines = [line.encode("ascii", "backslashreplace").decode("ascii") for line in lines]
    if finding.picture is not None:
        drawn = draw_text(finding.picture, width - 2, ascii_only=ascii_only)
        lines += ["", *(f"  {line}".rstrip() for line in drawn.splitlines())]
    return lines
