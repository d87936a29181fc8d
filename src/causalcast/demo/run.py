"""The demonstration from end to end: six runs, their audits and metrics on Spark, a large group, and the result."""

import functools
import time
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Final, NamedTuple

from pyspark.sql import DataFrame, SparkSession
from pyspark.sql import functions as sql
from rich.console import Console
from rich.table import Table
from rich.text import Text

from causalcast.audit.pipeline import run_audit
from causalcast.audit.report import finding_lines, write_report
from causalcast.audit.result import AuditResult
from causalcast.demo import large_group
from causalcast.demo.network import HIGH_SECONDS, LOW_SECONDS, SLOW, SLOW_FACTOR
from causalcast.demo.stage import CONTROL, SYSTEMS, DemoError, Performance, judges_prices, perform
from causalcast.demo.workload import MEMBERS, SCRIPT, TalkPlan
from causalcast.lab import events, frames, measure_page, measuring
from causalcast.lab.sockets.beside import OVERLOADED_SECONDS
from causalcast.spark.javas import find_java
from causalcast.spark.session import spark_session

READER: Final = "iris"
"""Who only reads in the example of Younes 2023. Another member's view is shown if his made sense."""
SHOWN: Final = ("latency_ns", "rmr", "metadata_bytes")
"""The metrics of the table and the page."""
TITLE: Final = "The same conversation, the same network"
ABOUT_ORDER: Final = (
    "Causal order means that nobody reads a reply before the message that it answers. The control delivers each "
    "message as it arrives."
)
ABOUT_CHARTS: Final = "The charts below show the conversation, and not this group."
ABOUT_PRICES: Final = (
    "The five members also publish option prices and derive theoretical prices from them, and a reader compares their "
    "tags to ignore a theoretical price whose option has changed meanwhile."
)
HEADINGS: Final = (
    "system",
    "verdict",
    "replies seen too early",
    "median latency (ms)",
    "mean redundancy",
    "mean metadata (bytes)",
)


class JudgedRun(NamedTuple):
    """A run, and what the audit says of it."""

    run: Performance
    audit: AuditResult

    @property
    def verdict(self) -> str:
        """The audit's verdict. A pass that leaves open whether messages were lost is none."""
        return "undecided" if self.audit.verdict == "pass" and self.audit.loss_undecided else self.audit.verdict

    def total(self, field: str) -> int:
        """The sum of one field of `Score` over all members."""
        return sum(getattr(score, field) for score in self.run.scores.values())

    @property
    def is_as_expected(self) -> bool:
        """Whether a system has passed, and its members agree; or the control has failed."""
        if self.run.system == CONTROL:
            return self.verdict == "fail"
        return self.verdict == "pass" and not any(
            map(self.total, ("replies_early", "prices_early", "prices_misjudged"))
        )


class SystemFigures(NamedTuple):
    """What the table says of one system."""

    title: str
    verdict: str
    replies_early: int
    median_ms: float
    redundancy: float
    """The copies that are sent for each delivery, less 1."""
    metadata_bytes: float
    was_overloaded: bool

    def cells(self) -> tuple[str, ...]:
        """Return the texts under `HEADINGS`. A star marks the latency of an overloaded machine."""
        return (
            self.title,
            self.verdict,
            f"{self.replies_early:,}",
            measure_page.figure(self.median_ms) + "*" * self.was_overloaded,
            measure_page.figure(self.redundancy),
            measure_page.figure(self.metadata_bytes),
        )


def demonstrate(out: Path, plan: TalkPlan, console: Console) -> bool:
    """Run it and show it. Return whether the five systems pass and the control fails.

    Raises `DemoError` and `AuditError`.
    """
    began = time.monotonic()
    find_java()

    def say(text: str = "", style: str = "") -> None:
        console.print(Text(text, style), soft_wrap=True)

    def step(text: str) -> None:
        say(f"{time.monotonic() - began:3.0f} s  {text}", "dim")

    delays = f"{LOW_SECONDS * 1e3:.0f} to {HIGH_SECONDS * 1e3:.0f} ms"
    setting = (
        f"{len(MEMBERS)} processes exchange {plan.messages:,} messages over TCP on each system. Links add {delays}, "
        f"and the one from {' to '.join(SLOW)} {SLOW_FACTOR:.0f} times as much."
    )
    say(setting)
    # Spark starts only after the runs, which it would slow down.
    runs = perform(SYSTEMS, out, plan, lambda system: step(f"talking on {system.title}"))
    step("starting Spark")
    with spark_session(None, name="demo") as spark:
        judged, found = judge_and_measure(runs, step)
        rows = [each.cells() for each in figures_of(judged, found)]
        console.print(_table(rows))
        notes = _overload(runs)
        for note in notes:
            say(note, "yellow")
        step("simulating a large group")
        large = large_group.measure(spark, out / "lab", SYSTEMS)
    unexpected = [each.run.system.title for each in judged if not each.is_as_expected]
    result = _result(unexpected)
    reader, conversation = _misordered(judged[-1])
    tables: dict[str, Sequence[Sequence[str]]] = {}
    if conversation:
        tables[_as_read_by(reader)] = [("who", "says"), *conversation]
    tables[TITLE] = [HEADINGS, *rows]
    tables[f"{large_group.TITLE}. {large_group.SETTING} {ABOUT_CHARTS}"] = [large_group.HEADINGS, *large]
    page = out / "demo.html"
    opening = [result, ABOUT_ORDER, setting, *notes]
    html = measure_page.to_html("Five systems, one conversation", found, opening, tables, failures={"fail"})
    page.write_text(html, encoding="utf-8")
    console.print(_table_of_large_group(large))
    say(f"\n{ABOUT_PRICES}\n")
    console.print(_table_of_tags([each for each in judged if judges_prices(each.run.system)]))
    _show_disorder(judged[-1], say, console.width)
    say(f"\nCharts: {page}\nThe audit's reports: {out / 'STACK' / 'audit' / 'report.html'}")
    say(result, "red" if unexpected else "green")
    say(f"{time.monotonic() - began:.0f} s in all")
    return not unexpected


def judge_and_measure(
    runs: Sequence[Performance], step: Callable[[str], None]
) -> tuple[list[JudgedRun], measuring.Measurement]:
    """Audit and measure the runs in one Spark session. `step` is told what begins."""
    judged = []
    with spark_session(None, name="demo") as spark:
        for run in runs:
            step(f"auditing {run.system.title}")
            # The members share a clock, so all that is sent between a member's join and its leave is owed to it.
            audit = run_audit([run.folder / "traces"], out=run.folder / "audit", grace=0)
            write_report(audit, run.folder / "audit" / "report.html")
            judged.append(JudgedRun(run, audit))
        step("measuring")
        rows = _events_of(spark, runs)
        metrics = [metric for metric in measuring.DISTRIBUTIONS if metric.name in SHOWN]
        found = measuring.distributions(rows, ["run"], metrics)
    for why in found.missing.values():
        raise DemoError(f"not measured: {why}")
    titles = [run.system.title for run in runs]
    for table in found.tables.values():
        table.sort(key=lambda row: titles.index(row["run"]))
    return judged, found


def _events_of(spark: SparkSession, runs: Sequence[Performance]) -> DataFrame:
    """Return the events of all runs, with each system's title as `run`."""
    parts = []
    for run in runs:
        part = events(spark, run.folder / "traces", run.folder / "links")
        for metric in SHOWN:
            frames.require(part, metric)
        parts.append(part.withColumn("run", sql.lit(run.system.title)))
    rows = functools.reduce(DataFrame.unionByName, parts).coalesce(1)
    # Each part knew its kinds of rows without a job. The union would need one for each kind.
    frames.remember_kinds(rows, ("broadcast", "deliver", "send"))
    return rows


def figures_of(judged: Sequence[JudgedRun], found: measuring.Measurement) -> list[SystemFigures]:
    """Return a row of the table for each run."""
    measured = {(metric.name, row["run"]): row for metric, rows in found.tables.items() for row in rows}
    return [
        SystemFigures(
            title := each.run.system.title,
            each.verdict,
            each.total("replies_early"),
            measured["latency_ns", title]["median"] / 1e6,
            measured["rmr", title]["mean"],
            measured["metadata_bytes", title]["mean"],
            _was_overloaded(each.run),
        )
        for each in judged
    ]


def _was_overloaded(run: Performance) -> bool:
    return run.late_seconds > OVERLOADED_SECONDS


def _overload(runs: Sequence[Performance]) -> list[str]:
    if not any(map(_was_overloaded, runs)):
        return []
    late_ms = 1000 * max(run.late_seconds for run in runs)
    return [f"* The machine was busy, and members waited up to {late_ms:.0f} ms for a core: this latency is too high."]


def _table(rows: Sequence[Sequence[str]]) -> Table:
    table = Table(title=TITLE)
    for position, heading in enumerate(HEADINGS):
        table.add_column(heading, justify="right" if position > 1 else "left", no_wrap=position < 2)
    for title, verdict, *figures in rows:
        table.add_row(title, Text(verdict, "green" if verdict == "pass" else "red"), *figures)
    return table


def _table_of_large_group(rows: Sequence[Sequence[str]]) -> Table:
    table = Table(title=large_group.TITLE, caption=large_group.SETTING)
    for position, heading in enumerate(large_group.HEADINGS):
        table.add_column(heading, justify="right" if position else "left", no_wrap=not position)
    for row in rows:
        table.add_row(*row)
    return table


def _table_of_tags(judged: Sequence[JudgedRun]) -> Table:
    table = Table("", title="What tags are for: obsolete prices (Younes 2023)")
    for each in judged:
        table.add_column(each.run.system.title, justify="right")
    for label, field in (
        ("theoretical prices before their option price", "prices_early"),
        ("theoretical prices shown", "prices_shown"),
        ("obsolete ones ignored, by their tags", "prices_ignored"),
        ("judged wrongly", "prices_misjudged"),
    ):
        table.add_row(label, *(f"{each.total(field):,}" for each in judged))
    return table


def _result(unexpected: Sequence[str]) -> str:
    """The sentence that sums up. `unexpected` has the titles of the runs that have not ended as they must."""
    if unexpected:
        return f"Not as it should be: {', '.join(unexpected)}. The systems must pass, and the control must fail."
    return "As it should be: all five systems keep causal order, and the audit catches the control."


def _misordered(control: JudgedRun) -> tuple[str, list[Sequence[str]]]:
    """A member that has read the conversation out of order, and each speaker and line as read. Empty if none has."""
    scores = control.run.scores
    for name in (READER, *MEMBERS):
        if scores[name].confused:
            return name, [SCRIPT[number] for number in scores[name].confused]
    return "", []


def _as_read_by(reader: str) -> str:
    return f"A conversation as {reader} read it without order"


def _show_disorder(control: JudgedRun, say: Callable[[str], None], width: int) -> None:
    """Show what a reader made of the conversation without order, and the audit's first finding."""
    reader, conversation = _misordered(control)
    if conversation:
        say(f"\n{_as_read_by(reader)}:\n")
        for speaker, text in conversation:
            say(f"  {speaker}: {text}")
    if root := next((finding for finding in control.audit.findings if finding.root), None):
        say("\nThe audit's first finding there:\n")
        for line in finding_lines(root, width=width):
            say(line)
