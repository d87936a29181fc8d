"""`causalcast watch`: follow the traces of running members and say what is wrong while it happens."""

from __future__ import annotations

import contextlib
import signal
import time
from collections.abc import Iterator
from dataclasses import asdict, replace
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import msgspec
import typer
from rich.console import Console
from rich.live import Live
from rich.table import Table

from causalcast.cli.auditing.audit import (
    NEEDED,
    AcrossOption,
    EngineOption,
    GraceOption,
    KafkaOption,
    MappingOption,
    ProcessesOption,
    ThroughoutOption,
    WildcardsOption,
    default_engine,
    exit_status,
    expected,
    kafka_options,
    names_in,
    showing_progress,
)
from causalcast.cli.auditing.privacy import as_private_as
from causalcast.cli.auditing.watch_queue import QueueOptions, conclude_queue, follow_queue
from causalcast.cli.common.console import stderr_console, stdout_console
from causalcast.cli.common.errors import CommandError
from causalcast.support.extras import require
from causalcast.support.version import __version__

if TYPE_CHECKING:
    from causalcast.audit.broadcasts.live.watcher import WatchProgress
    from causalcast.audit.watching import WatchResult


@as_private_as("folder")
def watch(  # noqa: PLR0913, PLR0917 - the options of the command
    folder: Annotated[
        str,
        typer.Argument(
            metavar="TRACE_DIR",
            help="The directory that the members write to; for a queue also kafka://HOST:PORT/TOPIC.",
        ),
    ],
    until_quiet: Annotated[
        float | None,
        typer.Option(metavar="SECONDS", min=1.0, help="Exit after this long without a new line. Default: at Ctrl-C."),
    ] = None,
    state: Annotated[
        Path | None, typer.Option(metavar="DIR", help="Where to keep the state. Default: in the directory itself.")
    ] = None,
    crashed: Annotated[
        list[str] | None,
        typer.Option(metavar="NAMES", help="Crashed processes, which may lack messages. Repeatable."),
    ] = None,
    json: Annotated[bool, typer.Option("--json", help="At the end print one JSON object and nothing else.")] = False,
    processes: ProcessesOption = None,
    engine: EngineOption = None,
    members_throughout: ThroughoutOption = False,
    grace: GraceOption = None,
    across_topics: AcrossOption = None,
    wildcards: WildcardsOption = "auto",
    mapping: MappingOption = None,
    lateness: Annotated[
        float | None,
        typer.Option(metavar="SECONDS", help="For a queue: how late a new pod's log may begin. Default: --grace."),
    ] = None,
    silence: Annotated[
        float | None,
        typer.Option(
            metavar="SECONDS",
            help="For a queue: how long to wait for a log without new lines. Default: 5 times --grace, at least 300.",
        ),
    ] = None,
    metrics: Annotated[
        str | None, typer.Option(metavar="[HOST:]PORT", help="For a queue: serve Prometheus's metrics there.")
    ] = None,
    findings_topic: Annotated[
        str | None, typer.Option(metavar="TOPIC", help="For logs in Kafka: send the findings to this topic too.")
    ] = None,
    kafka_option: KafkaOption = None,
) -> None:
    """Audit the traces of running members, or the logs of a queue, while they are written.

    Findings are shown within seconds. On Ctrl-C or --until-quiet, it prints the same verdict as `causalcast audit`
    and exits. After a restart, it resumes where it stopped.

    The exit status is that of `causalcast audit`.

    Examples:

    - `causalcast watch build/traces`

    - `causalcast watch build/traces --until-quiet 10 --json`

    - `causalcast watch kafka://localhost:9092/logs --mapping mapping.toml --grace 60 --state state --metrics 9464`
    """
    require("watch", "audit-local", *NEEDED)
    engine = engine or default_engine()
    from causalcast.audit.broadcasts.live.watcher import FolderWatcher  # noqa: PLC0415
    from causalcast.audit.errors import AuditError  # noqa: PLC0415 - the other commands work without Spark
    from causalcast.audit.mapping.file import load_mapping  # noqa: PLC0415
    from causalcast.audit.pipeline import named_errors, refuse_options_of_a_broadcast  # noqa: PLC0415
    from causalcast.audit.rules import AuditRules  # noqa: PLC0415
    from causalcast.audit.watching import conclude  # noqa: PLC0415
    from causalcast.spark.session import spark_session  # noqa: PLC0415

    screen = _Screen(console := stderr_console())

    try:
        rules = AuditRules(members_throughout, grace, across_topics, wildcards)
        loaded = None if mapping is None else load_mapping(mapping)
        of_queue = QueueOptions(lateness, silence, metrics, findings_topic, kafka_options(kafka_option))
        if loaded is not None and loaded.promise is not None:
            refuse_options_of_a_broadcast(crashed or (), processes, None, rules)
            with _collecting_interrupts() as stopped:
                watched = follow_queue(folder, loaded, grace, state, of_queue, partial(_ends, stopped, until_quiet))
            raise typer.Exit(conclude_queue(watched, engine, json=json))
        of_queue.refuse_for_a_broadcast(folder)
        require("watch", "audit", *(("pyspark", "pandas") if engine == "spark" else ()))
        watcher = FolderWatcher(
            Path(folder),
            state,
            names_in(crashed),
            engine=engine,
            processes=expected(processes),
            rules=rules,
            mapping=loaded,
            say=screen.say,
        )
        with named_errors(watcher.state), contextlib.ExitStack() as stack:
            with _collecting_interrupts() as stopped, screen:
                if engine == "spark":  # one session, for the audit at the end too
                    stack.enter_context(spark_session(None))
                watcher.run(screen.show, partial(_ends, stopped, until_quiet))
            with showing_progress(console) as say:
                result = conclude(watcher, say)
    except AuditError as error:
        raise CommandError(str(error), error.exit_code, error.offer) from error
    _print(result, json=json)
    raise typer.Exit(exit_status(result))


def _ends(stopped: list[int], until_quiet: float | None, quiet: float) -> bool:
    return bool(stopped) or (until_quiet is not None and quiet > until_quiet)


def _print(result: WatchResult, *, json: bool) -> None:
    from causalcast.audit.broadcasts.findings.outputs import entitlements_json  # noqa: PLC0415 - see watch
    from causalcast.audit.report import entitlement_table, words  # noqa: PLC0415

    audit = result.audit
    console = stdout_console()
    if json:
        answer = asdict(replace(result, audit=None)) | ({} if audit is None else entitlements_json(audit))
        del answer["audit"]
        print(msgspec.json.encode(answer | {"version": __version__}).decode(), flush=True)
        return
    verdict = words.verdict(audit) if audit is not None and result.verdict == "pass" else result.verdict
    counts = ", ".join(f"{number} {kind}" for kind, number in result.counts.items())
    text = f"{verdict}: {result.events} events{', findings: ' + counts if counts else ''}"
    console.print(text, markup=False, highlight=False, soft_wrap=True)
    if audit is not None and (audit.entitlement_total.missing or audit.entitlement_total.excused):
        console.print(entitlement_table(audit))
    for note in result.notes:
        console.print(f"Note: {note}", markup=False, highlight=False, soft_wrap=True)


@contextlib.contextmanager
def _collecting_interrupts() -> Iterator[list[int]]:
    """Collect the signals that ask to end, instead of ending at once; what comes after ends as usual."""
    seen: list[int] = []
    numbers = (signal.SIGINT, signal.SIGTERM)
    before = [signal.signal(number, lambda received, _: seen.append(received)) for number in numbers]
    try:
        yield seen
    finally:
        for number, handler in zip(numbers, before, strict=True):
            signal.signal(number, handler)


class _Screen:
    """Rates, lag and findings: in place on a terminal, findings as lines elsewhere."""

    def __init__(self, console: Console) -> None:
        self._console = console
        self._live = Live(console=console, auto_refresh=False) if console.is_terminal else None
        self._last = (time.monotonic(), 0)

    def __enter__(self) -> _Screen:
        if self._live is not None:
            self._live.start()
        return self

    def __exit__(self, *_: object) -> None:
        if self._live is not None:
            self._live.stop()

    def say(self, text: str) -> None:
        self._console.print(text, markup=False, highlight=False)

    def show(self, progress: WatchProgress) -> None:
        now = time.monotonic()
        for finding in progress.fresh:
            self.say(f"{finding.property} {finding.kind}: {finding.detail}")
        if self._live is not None:
            self._live.update(self._table(progress, now), refresh=True)
        self._last = now, progress.events

    def _table(self, progress: WatchProgress, now: float) -> Table:
        since, before = self._last
        table = Table.grid(padding=(0, 2))
        found = ", ".join(f"{number} {kind}" for kind, number in progress.window.total.items())
        for name, value in (
            ("events", f"{progress.events:,}"),
            ("rate", f"{(progress.events - before) / max(now - since, 1e-3):,.0f} a second"),
            ("lag", f"{progress.seconds:.1f} s"),
            ("rows held", f"{progress.window.rows:,}"),
            ("open or wrong", found or "nothing"),
        ):
            table.add_row(name, value)
        return table
