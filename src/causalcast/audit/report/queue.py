"""The report on a queue. The terminal and the page take their words and numbers from the same functions."""

from collections.abc import Iterator, Mapping
from datetime import UTC, datetime, timedelta
from typing import Final

from rich.table import Table
from rich.text import Text

from causalcast.audit.report.charts import Chart, ChartLine
from causalcast.audit.report.words import clip, count, plural, quantity, verdict
from causalcast.audit.result import (
    AuditResult,
    Finding,
    GroupTotals,
    LoggedPeriod,
    LogLine,
    QueueFinding,
    QueueReport,
    QueueScene,
)

GROUPS_SHOWN: Final = 20
FINDINGS_SHOWN: Final = 2
"""The most findings of each kind on a terminal."""
LOST_SHOWN: Final = 20
MEANINGS: Final = {
    "lost": "A group never handled a message that it had to handle.",
    "overdue": "A message was not handled within the grace.",
    "aborted": "A group handled a message whose publishing was aborted.",
    "duplicate": "A group handled a message more often than the guarantee allows.",
    "overlap": "Two consumers of one group worked on one message at the same time.",
    "concurrent": "A group worked on two messages of one key, partition or topic at the same time.",
    "out-of-order": "A group handled a message after the next one of its key, partition or topic.",
    "unreadable": "Lines or files could not be used. They may have held anything.",
}
HEADINGS: Final = ("group", "published", "handled", "redelivered", "dead-lettered", "lost", "not judged", "worst lag")
LAG: Final = Chart("Lag", "", "ms", (ChartLine("mean", "mean_ms"), ChartLine("worst", "max_ms")), "")
_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)


def sentence(result: AuditResult, queue: QueueReport) -> str:
    """Return what was judged, against which promise, and what was found."""
    order = "" if queue.order == "none" else f", in order by {queue.order}"
    scope = f"{plural(result.messages, 'message')} and {plural(queue.group_count, 'group')}"
    said = f"{scope}, promised {queue.delivery.replace('-', ' ')}{order}. Findings: {_kinds(result.counts) or 'none'}."
    undecided = f" Undecided: {_kinds(queue.undecided_counts)}." if queue.undecided_counts else ""
    return f"{said}{undecided}{_remarks(queue)}"


def _remarks(queue: QueueReport) -> str:
    """Return sentences to append to the verdict, on what only the reader can tell to be harmless or not."""
    remarks = ""
    if queue.ran_again:
        example = f"{'such as' if queue.ran_again > 1 else 'namely'} {clip(queue.ran_again_example)}"
        remarks += f" {plural(queue.ran_again, 'id')} ran more than once, {example}."
    if queue.open_tasks:
        verb = "were" if queue.open_tasks > 1 else "was"
        remarks += f" {plural(queue.open_tasks, 'task')} {verb} still open at the end of the logs."
    if queue.silent_logs:
        remarks += f" Logs without events: {clip(', '.join(queue.silent_logs))}."
    return remarks


def headlines(result: AuditResult, queue: QueueReport) -> list[str]:
    """Return what a report begins with: the incidents, the doubts, or how much a pass covers."""
    doubts = [
        f"{'Inconclusive' if result.verdict == 'inconclusive' else 'Undecided'}: {each}." for each in queue.doubts
    ]
    if result.verdict == "inconclusive":
        return [*doubts, *(f"If the guess is right: {each}" for each in queue.incidents)]
    if result.verdict == "fail":
        return [*queue.incidents, *doubts]
    compared = queue.compared
    loss = 0 if result.loss_undecided else compared["loss"]
    checks = (("order", "order"), ("one_at_a_time", "one at a time"))
    more = "".join(f", and {count(compared[name])} for {words}" for name, words in checks if name in compared)
    judged = f"{count(loss)} of {count(compared['deliveries'])} deliveries were judged for loss{more}"
    return [f"Pass: {judged}.{_remarks(queue)}"]


def scenes_of(queue: QueueReport, group: str) -> dict[int, QueueScene]:
    """Return a group's scenes that have a time, by their numbers among all scenes."""
    return {number: each for number, each in enumerate(queue.scenes, start=1) if each.group == group and each.first_ns}


def log_cells(period: LoggedPeriod) -> tuple[str, ...]:
    """Return the process, the file and the first and last time of a log."""
    times = (_EPOCH + timedelta(microseconds=each // 1000) for each in (period.first_ns, period.last_ns))
    return period.process, period.file, *(f"{time:%Y-%m-%d %H:%M:%S}" if period.last_ns else "-" for time in times)


def _kinds(counts: Mapping[str, int]) -> str:
    return ", ".join(f"{count(number)} {kind}" for kind, number in counts.items())


def group_cells(group: GroupTotals, queue: QueueReport) -> tuple[str, ...]:
    """Return a group's row under `HEADINGS`."""
    lags = [] if group.lag is None else [value for value in group.lag.columns["max_ms"] if value is not None]
    numbers = (group.handled, group.redelivered, group.dead_lettered, group.lost, group.not_judged)
    published = count(group.published) if queue.has_publisher else "-"
    return (clip(group.group), published, *map(count, numbers), quantity(max(lags, default=None), "ms"))


def location(line: LogLine) -> str:
    """Return `file:line`, or only the file if the line has no number."""
    return line.file if line.line is None else f"{line.file}:{line.line}"


def quote(line: LogLine) -> str:
    """Return the text of a line, or its fields where the text is not at hand."""
    if line.text is not None:
        return line.text
    fields = f"{line.process} {line.event} {line.message}"
    if line.time_ns is None:
        return fields
    return f"{(_EPOCH + timedelta(microseconds=line.time_ns // 1000)).isoformat()} {fields}"


def queue_finding_lines(finding: Finding) -> list[str]:
    """Tell a finding and the lines that prove it. Print them without markup, since the logs chose the text."""
    evidence = finding.evidence if isinstance(finding, QueueFinding) else ()
    return [f"{finding.kind}: {clip(finding.detail)}", *(f"  {clip(location(e))}: {clip(quote(e))}" for e in evidence)]


def group_table(queue: QueueReport) -> Table:
    """Return the first groups as a table for a terminal."""
    more = queue.group_count - GROUPS_SHOWN
    table = Table(caption=f"and {plural(more, 'more group')}" if more > 0 else None, box=None, pad_edge=False)
    for heading in HEADINGS:
        table.add_column(
            heading.replace(" ", "\n").replace("-", "-\n"),
            justify="left" if heading == "group" else "right",
            overflow="fold",
        )
    for group in queue.groups[:GROUPS_SHOWN]:
        table.add_row(*map(Text, group_cells(group, queue)), style="red" if group.lost else "")
    return table


def terminal_lines(result: AuditResult, queue: QueueReport) -> Iterator[str]:
    """Yield what a terminal shows below the table: the first findings of each kind, the lost messages, the verdict."""
    for kind in result.counts:
        for finding in [each for each in result.findings if each.kind == kind][:FINDINGS_SHOWN]:
            yield ""
            yield from queue_finding_lines(finding)
    if result.lost:
        shown = result.lost[:LOST_SHOWN]
        more = sum(group.lost for group in queue.groups) - sum(each.count for each in shown)
        yield ""
        yield f"Lost: {', '.join(clip(each.message) for each in shown)}{f' and {count(more)} more' if more > 0 else ''}"
    yield ""
    yield f"{verdict(result)}: {sentence(result, queue)}"
